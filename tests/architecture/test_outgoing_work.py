"""Every way out of a broker has a decision about what a rehearsal does with it: see `app.outgoing_work`."""

from dataclasses import replace

from rivven.app.rehearsal_routes import LOCAL, OUTGOING, lies_under, refusal_of_route
from rivven.config.node_consistency import OWN, table_keys
from rivven.http.admin.routes import UNSAFE
from tests.architecture.source import select
from tests.features.tenants.isolation.routes import catalogue

LIBRARIES = {"boto3", "botocore", "confluent_kafka", "google.auth", "http.client", "httpx", "hvac", "pkcs11"}
LIBRARIES |= {"opentelemetry.exporter", "psycopg2", "requests", "smtplib", "urllib.request", "urllib3"}
LIBRARIES |= {"ldap"}
CALLS = r".*\.(create_connection|open_connection|sock_connect|create_datagram_endpoint)"

CONNECTING = {
    "rivven.app.processes": "not started: a rehearsal is one process",
    "rivven.app.reload_result": "a socket of this process's own",
    "rivven.app.systemd": "a socket of this process's own",
    "rivven.audit.stream_sink": "taken out of the configuration",
    "rivven.audit.syslog_sink": "taken out of the configuration",
    "rivven.config.development": "it only tries whether the machine has IPv6",
    "rivven.features.bridges.connection": "Work.BRIDGES",
    "rivven.http.base_listener": "it only listens",
    "rivven.identity.oidc.oidc_fetch": "kept: it only reads, and logins need it",
    "rivven.ldap": "kept: it only reads, and logins need it",
    "rivven.peers.outgoing_connections": "taken out of the configuration",
    "rivven.remote.folder.worker": "Work.BUCKET_WRITES",
    "rivven.remote.s3_worker": "Work.BUCKET_WRITES",
    "rivven.server.listener": "it only listens",
    "rivven.telemetry.client_metrics_export": "taken out of the configuration",
    "rivven.telemetry.spans": "taken out of the configuration",
    "rivven.testing": "no part of a broker",
    "rivven_keys": "Work.KEY_CHANGES",
}

ISOLATED = {
    "admin": "advertised_url bind console public_url sso",
    "audit": "log_path",
    "audit.output": "address bootstrap_servers ca_path facility mechanism options password path"
    " security_protocol transport username",
    "cluster": "accepted_secret found join listener lost_disk secret tls",
    "listeners.*": "advertised bind",
    "": "client_metrics metrics node processes rest schema_registry tracing",
    "storage.encryption": "file key_directory previous",
}
"""The keys about one machine that `config.rehearsal` changes or removes."""

KEPT = {
    "": "data_dir logging restart_check_interval_secs shutdown_timeout_secs",
    "admin": "allowed_cidrs enabled forwarded_header names tls_ends_at_proxy trusted_proxies",
    "audit": "fsync_interval_ms queue_events retention.max_bytes retention.max_files rotation",
    "auth": "mechanism_settings",
    "auth.oidc.issuers": "ca_path discovery_url jwks_refresh_secs jwks_url token_path",
    "auth.oidc.kubernetes": "api_server ca_path token_path",
    "auth.password_provider": "cache_secs settings threads timeout_secs",
    "authorization": "authorizer_settings shadow",
    "cluster": "former_region",
    "listeners.*": "trusted_proxies",
    "rate_limiting": "global",
    "server": "tls_engine tls.enabled",
    **dict.fromkeys(
        ("admin.tls", "listeners.*.tls", "server.tls"), "cert_path certificates key_password key_path sni"
    ),
    "storage": "check_bytes_per_second check_interval_secs erasure_bytes_per_second",
    "storage.encryption": "data_key_lifetime_secs data_keys_max hot_tail_bytes key_names key_source kms"
    " options pkcs11 provider_timeout_secs reencrypt_bytes_per_second vault",
    "storage.remote": "access_key_id allow_http ca_path cache_bytes endpoint_url external_id region role_arn"
    " folder secret_access_key timeout_secs",
}
"""Those that name only capacities, and things that a rehearsal reads."""


def connects(module):
    imported = any(f"{name}.".startswith(f"{each}.") for name in module.imports() for each in LIBRARIES)
    opens = "socket.socket(" in module.text
    return imported or opens or bool(module.uses_of(CALLS))


def test_every_module_that_can_connect_has_a_decision():
    found = {name for name, module in select("rivven", "rivven_keys").items() if connects(module)}
    assert found - select(*CONNECTING).keys() == set()
    assert [entry for entry in CONNECTING if not found & select(entry).keys()] == []


def test_every_key_about_one_machine_has_a_decision():
    own = {key for key in table_keys(OWN) if not key.startswith(("broker.", "limits."))}
    assert own == {*table_keys(ISOLATED), *table_keys(KEPT)}


def test_every_changing_route_has_a_decision():
    changing = [
        each.row for each in catalogue() if each.row.method in UNSAFE and each.row.path.startswith("/v1/")
    ]
    folders = [*OUTGOING, *LOCAL]
    assert [row.path for row in changing if not any(lies_under(row.path, each) for each in folders)] == []
    assert [each for each in folders if not any(lies_under(row.path, each) for row in changing)] == []


def test_changing_route_without_a_decision_is_refused():
    [row] = [each.row for each in catalogue() if (each.row.method, each.row.path) == ("POST", "/v1/topics")][
        :1
    ]
    assert refusal_of_route(row) is None
    assert "rehearsal" in refusal_of_route(replace(row, path="/v1/webhooks"))
