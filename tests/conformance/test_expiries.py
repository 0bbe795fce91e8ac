"""Tokens, keys and the certificates of sources and tenants reach the list of what ends, and its readers."""

import time

import pytest

from tests.architecture.source import ROOT
from tests.cli.in_process import Terminal, run_command
from tests.conformance.encrypted import encryption
from tests.conformance.web import web_of
from tests.dev.runbook import blocks
from tests.features.bridges.sites import Site
from tests.health.stage import findings_of
from tests.interop.key_services import kms_section
from tests.shipped.authority import DAY_S, Authority
from tests.shipped.broker import ShippedBroker
from tests.shipped.gcp_kms import KEY, RING, FakeCloudKms, moment
from tests.shipped.kms import ScriptedKms
from tests.shipped.openbao import OpenBao, openbao_program
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

DUE_AT_ONCE = "from rivven_shared import expiry_notice\nexpiry_notice.NOTICE_SHARE = 1"
"""Whatever lasts up to 30 days is then due for all of its life."""


@pytest.fixture(scope="module")
def kms():
    with ScriptedKms() as server:
        yield server


@pytest.fixture(scope="module")
def broker(kms, tmp_path_factory):
    directory = tmp_path_factory.mktemp("expiries")
    extra = {"storage": kms_section(kms.url, directory), "tenants": {"issuer_networks": ["127.0.0.1/32"]}}
    with ShippedBroker(directory / "one", extra=extra).patch(DUE_AT_ONCE).unharmed() as started:
        yield started


def listed(broker, kind, account=None):
    answer = web_of(broker).as_user(account or broker.admin).get("/v1/expiries")
    return [item for item in answer.json["items"] if item["kind"] == kind]


def watcher_of(broker):
    return user_with(broker, {"cluster": ["describe"]})


def used_token(broker, account, name):
    """Makes a token that is due, and logs in with it."""
    web = web_of(broker).as_user(account)
    made = web.post("/v1/tokens", {"name": name, "ttl_ms": int(2 * DAY_S * 1000)}).json
    assert web.with_token(made["token"]).get("/v1/whoami").status == 200
    return made


def expiry_checks(broker, account):
    return [row for row in Terminal(broker, account).json("doctor") if row["check"] == "expiry"]


def test_api_token_is_due_only_if_it_is_in_use_and_not_short_lived(broker):
    web = web_of(broker)
    for name, days in (("used", 2), ("idle", 2), ("short", 0.5), ("long", 90)):
        token = web.post("/v1/tokens", {"name": name, "ttl_ms": int(days * DAY_S * 1000)}).json["token"]
        assert name == "idle" or web.with_token(token).get("/v1/cluster").status == 200
    broker.until(lambda: len(listed(broker, "api_token")) == 3)
    states = {item["subject"].split()[0]: item["state"] for item in listed(broker, "api_token")}
    assert states == {"used": "due", "short": "ok", "long": "ok"}
    assert broker.metric('rivven_expiry_due{kind="api_token"') == 1
    assert "API token used (" in Terminal(broker)("doctor").out


def test_certificate_of_a_source_connector_is_due_by_its_reported_lifetime(broker):
    def states():
        return [item["state"] for item in listed(broker, "certificate") if item["subject"] == "source brief"]

    report = {
        "runner": "r",
        "state": "streaming",
        "tls_ends_at_ms": {"cert_path": int(time.time() + DAY_S) * 1000},
    }
    with admin_of(broker) as admin:
        admin.report_source("brief", report)
        broker.until(lambda: states() == ["due"])
        admin.report_source("brief", report | {"tls_lifetimes_ms": {"cert_path": 3_600_000}})
        broker.until(lambda: states() == ["ok"])


def test_key_in_use_is_due_while_it_awaits_deletion(broker, kms):
    key = kms.keys[kms.aliases[kms.ALIAS]]
    key.state, key.deletion = "PendingDeletion", float(int(time.time() + 20 * DAY_S))
    (item,) = broker.until(lambda: listed(broker, "kek"))
    assert (item["subject"], item["state"], item["ends_at_ms"]) == (key.arn, "due", key.deletion * 1000)
    assert broker.metric('rivven_expiry_due{kind="kek"') == 1
    key.state, key.deletion = "Enabled", None
    broker.until(lambda: not listed(broker, "kek"))
    assert 'kind="kek"' not in broker.metrics()


def test_only_a_thorough_health_check_asks_the_key_provider(broker, kms):
    def is_due(thorough):
        return any(key.arn in each.subject for each in findings_of(broker, thorough=thorough))

    key = kms.keys[kms.aliases[kms.ALIAS]]
    key.state, key.deletion = "PendingDeletion", float(int(time.time() + 20 * DAY_S))
    assert not any(is_due(thorough=False) for _ in range(5))
    broker.until(lambda: is_due(thorough=True))
    key.state, key.deletion = "Enabled", None
    broker.until(lambda: not listed(broker, "kek"))


def test_certificates_of_sources_and_tenants_are_listed_without_tenants_names_in_metrics(broker, kms):
    tenant = make_tenant(broker, "wombat", key=kms.make().arn)
    report = {
        "runner": "r",
        "state": "streaming",
        "tls_ends_at_ms": {"ca_path": int(time.time() + 99) * 1000},
    }
    with admin_of(broker) as admin:
        admin.report_source("shop", report)
    issuer = {"issuer": "https://127.0.0.1:1", "audiences": ["x"], "ca_pem": broker.pki.ca.read_text()}
    answer = web_of(broker).as_user(tenant.account()).post("/v1/tenants/wombat/idp-issuers", issuer)
    assert answer.status < 300, answer.json
    broker.until(lambda: [item["subject"] for item in listed(broker, "authority")] == ["source shop"])
    (item,) = broker.until(lambda: listed(broker, "tenant_certificate"))
    assert (item["tenant"], item["subject"], item["state"]) == ("wombat", "", "due")
    assert not [line for line in broker.metrics().splitlines() if "expiry" in line and "wombat" in line]


@pytest.mark.nightly  # The use of a tenant's token is stored only within a minute.
def test_names_of_tokens_and_tenants_are_hidden_from_those_who_may_not_see_them(broker, kms):
    tenant, watcher = make_tenant(broker, "numbat", key=kms.make().arn), watcher_of(broker)
    used_token(broker, broker.admin, "payroll")
    used_token(broker, tenant.account(), "quokka")
    (item,) = until(lambda: listed(broker, "tenant_token"), 90)
    assert (item["tenant"], item["subject"], item["token_id"], item["state"]) == ("numbat", "", None, "due")
    (own,) = broker.until(
        lambda: [each for each in listed(broker, "api_token") if "payroll" in each["subject"]]
    )
    assert [item["tenant"] for item in listed(broker, "tenant_token", watcher)] == [None]
    assert len(listed(broker, "api_token", watcher)) == len(listed(broker, "api_token"))

    seen = str(web_of(broker).as_user(watcher).get("/v1/expiries").json)
    seen += "".join(line for line in broker.metrics().splitlines() if "expiry" in line)
    assert not [word for word in ("payroll", own["token_id"], "numbat", "quokka") if word in seen]
    assert web_of(broker).as_user(tenant.account()).get("/v1/expiries").status in (403, 404)
    assert not expiry_checks(broker, tenant.account())


def test_doctor_checks_expiries_and_restarts_for_a_token_that_may_only_describe_the_cluster(broker):
    rights = {"cluster": ["describe"], "topic:*": ["*"]}
    token = used_token(broker, user_with(broker, rights), "monitoring")
    login = broker.connection().librdkafka_file(broker.directory / "token.properties")
    login.write_text(f"{login.read_text()}\nadmin.token={token['token']}\n")
    printed = run_command(["--command-config", str(login), "--admin-url", broker.admin_url(), "doctor"]).out
    assert "server.tls.cert_path on node 1" in printed
    assert "would start again" in printed


@pytest.mark.nightly
def test_version_in_cloud_kms_is_due_while_it_awaits_destruction_and_hides_its_tenant(tmp_path):
    with FakeCloudKms() as google:
        storage = encryption(key_source="kms", kms=google.section(tmp_path))
        of_tenant, at_s = google.make(f"{RING}/cryptoKeys/tenant-numbat"), int(time.time() + 20 * DAY_S)
        with ShippedBroker(tmp_path / "one", extra={"storage": storage}).unharmed() as broker:
            Site(broker, make_tenant(broker, "numbat", key="tenant-numbat").account()).create("orders")
            watcher, unused = watcher_of(broker), google.make(KEY)
            for version in (of_tenant, unused):
                google.versions[version] |= {"state": "DESTROY_SCHEDULED", "destroyTime": moment(at_s)}
            (item,) = broker.until(lambda: listed(broker, "kek"))
            assert (item["subject"], item["state"], item["ends_at_ms"]) == (of_tenant, "due", at_s * 1000)
            assert [item["subject"] for item in listed(broker, "kek", watcher)] == [""]
            google.versions[of_tenant]["state"] = "ENABLED"
            broker.until(lambda: not listed(broker, "kek"))


@pytest.mark.nightly
def test_authority_of_a_bridge_is_listed_also_after_a_restart_until_it_is_replaced(broker, tmp_path):
    def authorities():
        return [(item["name"], item["subject"]) for item in listed(target, "authority")]

    login = Site(broker).allow("east", ["orders"]).librdkafka_file(tmp_path / "east.properties")
    bundle = tmp_path / "bundle.crt"
    bundle.write_bytes(broker.pki.ca.read_bytes() + Authority("retiring", seconds=3600).pem)
    login.write_text(login.read_text().replace(str(broker.pki.ca), str(bundle)))
    with ShippedBroker(tmp_path / "target").unharmed() as target:
        Site(target).rivven("bridge", "create", "east", "--from", login, "--topics", "orders")
        expected = [("bridges.east.ssl.ca.pem", "CN=retiring")]
        target.until(lambda: authorities() == expected)
        target.restart()
        target.until(lambda: 0 < target.metric('rivven_tls_expiry_days{file="bridges.east.ssl.ca.pem"}') < 1)
        bundle.write_bytes(broker.pki.ca.read_bytes())
        Site(target).rivven("bridge", "alter", "east", "--from", login)
        target.until(lambda: authorities() not in ([], expected))


@pytest.mark.nightly
@pytest.mark.interop
def test_runbook_replaces_a_vault_token_that_has_ended_and_a_restart_reads_old_records(tmp_path):
    def states():
        return [item["state"] for item in listed(broker, "vault_token")]

    program, reason = openbao_program()
    if program is None:
        pytest.skip(reason)
    [(_, runbook)] = blocks(ROOT / "docs/operate/expiry.md", "Replace the Vault token")
    with OpenBao(program, tmp_path) as bao:
        file, old = tmp_path / "vault-token", bao.token(ttl="1h", renewable=False)
        file.touch(0o600)
        file.write_text(old)
        storage = encryption(
            key_source="vault", vault={"address": bao.url, "auth": {"token": f"file:{file}"}}
        )
        with ShippedBroker(tmp_path / "one", extra={"storage": storage}).patch(DUE_AT_ONCE) as broker:
            site = Site(broker)
            site.create("orders")
            assert not site.produce("orders", ["old"])
            broker.until(lambda: states() == ["due"])
            bao.client().auth.token.revoke(old)
            broker.until(lambda: states() == ["ended"])
            bao.types(runbook.replace("/etc/rivven", str(tmp_path)))
            broker.until(lambda: not states())
            assert "Vault token" not in Terminal(broker)("doctor").out
            broker.restart()
            assert site.read("orders", 1) == [(0, "old")]
