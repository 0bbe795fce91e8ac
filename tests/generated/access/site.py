"""A broker with every way to log in and every engine, its files, and the things that requests are about."""

from __future__ import annotations

import json
import os
from contextlib import closing, contextmanager
from hashlib import sha256

import yaml

from rivven.protocol.api import ApiKey
from tests.cli.in_process import Terminal
from tests.conformance.answers import Names
from tests.conformance.calls import CALLS
from tests.conformance.file_directory import Folder
from tests.conformance.transactional import Transactional
from tests.features.tenants.isolation.modules import VENDOR_PEM, module
from tests.generated.access.sessions import NAMESPACE, SCRAM, TENANT, Secret, Session
from tests.shipped.broker import TLS_ENGINE, ShippedBroker
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.issuer import AUDIENCE, ScriptedIssuer
from tests.shipped.tenants import make_tenant

NAMES = ("orders", "payroll")
"""Each is the name of a topic, a group, a transactional id, a token's owner, and one of each other thing."""

OF_PROVIDER, OF_CERTIFICATES, OF_DIRECTORY = "idp-", "cert-", "dir-"
"""The prefixes of external names."""

_SETTINGS = {
    "connection.failed.authentication.delay.ms": 0,
    "delete.topic.grace.ms": 86_400_000,
    # A check would remove the empty groups that listings must show, if a history took ten minutes.
    "offsets.retention.check.interval.ms": 86_400_000,
}
_FILES = {
    "users.yaml": "users: {}\n",
    "roles.yaml": "roles: {}\n",
    "denied": "# certificates\n",
    # A directory needs one policy at least.
    "policies/base.cedar": '@id("base") forbid (principal == User::"orders", action, resource);\n',
}


class Site:
    def __init__(self, directory, in_tenant):
        self.in_tenant = in_tenant
        self.broker = ShippedBroker(directory, settings=_SETTINGS)
        self.authority = ClientAuthority(directory / "clients")
        self.issuer = ScriptedIssuer(self.broker.pki)
        self.folder = Folder(directory / "directory")
        self.has_directory_users = not in_tenant
        self.ids: dict[str, dict[str, object]] = {}
        self.admin: Session

    def configure(self):
        broker, directory = self.broker, self.broker.directory
        (directory / "policies").mkdir()
        for name, text in _FILES.items():
            self.write(name, text)
        tls, local = self.authority.required_by(directory), {"bind": "127.0.0.1:0"}
        policies = {"policy_dir": str(directory / "policies")}
        engines = {} if self.in_tenant else {"authorizers": ["acl", "rbac", "cedar"], "cedar": policies}
        issuer = self.issuer.settings(prefix=OF_PROVIDER, groups_claim="groups")
        broker.change(
            listeners=[
                local
                | {"name": "sasl_ssl", "protocol": "sasl_ssl", "sasl": [*SCRAM, "PLAIN", "OAUTHBEARER"]},
                local | {"name": "ssl", "protocol": "ssl", "tls": tls},
            ],
            admin=local | {"tls": tls | {"client_auth": "optional"}},
            auth={
                "password_provider": self._install_provider(),
                "removal_grace_secs": 3600,  # No suspension may run out during a history.
                "scram": {"iterations": 4096, "decoy_shapes": [{"iterations": 4096, "salt_bytes": 32}]},
                "users_file": str(directory / "users.yaml"),
                "oidc": {"issuers": [issuer]},
                "mtls": {"denied_file": str(directory / "denied")},
                "mtls_mapping": {"type": "common_name", "prefix": OF_CERTIFICATES},
            },
            authorization={
                **engines,
                "super_users": ["User:admin", "User:sue"],
                "rbac": {"file": str(directory / "roles.yaml")},
            },
            tenants={"issuer_networks": ["127.0.0.0/8", "::1/128"], **(policies if self.in_tenant else {})},
        )

    def _install_provider(self):
        self.broker.patch(self.folder.installation)
        if engine := os.environ.get(TLS_ENGINE):  # A patched broker does not inherit the run's choice.
            self.broker.choose_tls_engine(engine)
        return self.folder.section | {"prefix": OF_DIRECTORY, "recheck_secs": 1}

    def write(self, name, content):
        path = self.broker.directory / name
        draft = self.broker.directory / "draft"
        draft.touch(0o600)
        draft.write_text(content if isinstance(content, str) else yaml.safe_dump(content))
        draft.replace(path)
        return path

    def terminal(self, account=None):
        return Terminal(self.broker, account or self.admin.secret.account)

    def command(self, line):
        """Runs a command as the administrator, and returns its JSON. It must succeed."""
        return self.terminal().json(line)

    def restart(self):
        self.broker.restart()
        assert self.admin.connect(SCRAM[0])
        for name in NAMES:
            self._report_source(name)
        for listing in ("groups", "transactions"):  # Their coordinators load after the start.
            self.broker.until(lambda path=f"/v1/{listing}": self.admin.ask("GET", path).status == 200)

    def _report_source(self, name):
        self.admin.must("POST", f"/v1/sources/{name}/reports", {"runner": "runner", "state": "ended"})

    def furnish(self):
        must = self.admin.must
        assert self.admin.connect(SCRAM[0])
        must("POST", "/v1/wasm/vendors", {"pem": VENDOR_PEM})
        erasing = [{"resource": "topic:*", "actions": ["erase"]}]
        must("POST", "/v1/roles", {"name": "erasers", "permissions": erasing})
        must("POST", "/v1/roles/erasers/members", {"members": ["user:admin"]})
        for name in NAMES:
            self._furnish_data(name)
            self._furnish_features(name)
        if self.in_tenant:
            issuer = {"issuer": self.issuer.url, "audiences": [AUDIENCE], "prefix": OF_PROVIDER}
            issuer |= {"groups_claim": "groups", "ca_pem": self.broker.pki.ca.read_text()}
            must("POST", f"/v1/tenants/{TENANT}/idp-issuers", issuer)
            self.command(f"rbac create role:managers tenant.manage tenant:{TENANT}")
            self.command(f"rbac create role:unused stream.subscribe stream:{NAMESPACE}/unused")

    def _furnish_data(self, name):
        kafka = self.admin.kafka
        kafka.create_topic(name, erasure_enable="true", cleanup_policy="compact,delete")
        kafka.produced(name, b"value")
        kafka.create_topic(f"{name}-out")
        assert kafka.delete_topic(kafka.create_topic(f"{name}-old")) == 0
        assert kafka.commit(name, name, 1) == 0
        assert Transactional(kafka, name).init() == 0
        kafka.create_user(name)
        self.ids[name] = {"name": name, "topic_id": kafka.topic_id(name)}
        key = ApiKey.STREAMS_GROUP_HEARTBEAT
        joining = CALLS[key].request(0, Names(name, kafka.topic_id(name), name, name))
        assert kafka.call(key, 0, joining).error_code == 0

    def _furnish_features(self, name):
        must, ids = self.admin.must, self.ids[name]
        ids["token"] = must("POST", "/v1/tokens", {"name": name, "owner": f"User:{name}"})["info"]["id"]
        ids["revoked"] = must("POST", "/v1/tokens", {"name": "revoked", "owner": f"User:{name}"})["info"][
            "id"
        ]
        must("DELETE", f"/v1/tokens/{ids['revoked']}")
        schema = {"schema": json.dumps({"type": "record", "name": name, "fields": []})}
        must("POST", f"/registry/subjects/:.{name}:{name}-value/versions", schema)
        must("POST", f"/registry/subjects/{name}-value/versions", schema)
        registered = must("GET", f"/registry/subjects/{name}-value/versions/1")
        ids |= {"schema": registered["id"], "guid": registered["guid"]}
        must("POST", "/v1/wasm/modules", module(name, 1))
        must("PUT", f"/v1/transforms/{name}", {"module": name, "input": name, "outputs": [f"{name}-out"]})
        self._report_source(name)
        ids["order"] = sha256(name.encode()).hexdigest()[:32]
        must("POST", "/v1/erasures", erasure_order(ids["order"], name, str(ids["topic_id"])))


def erasure_order(order, topic, topic_id):
    searched = {"partition": 0, "start": 0, "end": 1, "offsets": [0], "timestamps": [0]}
    return {"id": order, "topics": [{"topic": topic, "topic_id": topic_id, "partitions": [searched]}]}


@contextmanager
def running_site(directory, in_tenant=False):
    site = Site(directory, in_tenant)
    site.configure()
    with site.issuer, site.broker.unharmed() as broker:
        account = make_tenant(broker, TENANT, admin="admin").account() if in_tenant else broker.admin
        site.admin = Session(broker, Secret(SCRAM, account))
        with closing(site.admin):
            site.furnish()
            yield site
