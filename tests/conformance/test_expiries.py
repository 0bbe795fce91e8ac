"""Tokens, keys and the certificates of sources and tenants reach the list of what ends, and its readers."""

import time

import pytest

from tests.cli.in_process import Terminal
from tests.conformance.web import web_of
from tests.interop.key_services import kms_section
from tests.shipped.authority import DAY_S
from tests.shipped.broker import ShippedBroker
from tests.shipped.kms import ScriptedKms
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def kms():
    with ScriptedKms() as server:
        yield server


@pytest.fixture(scope="module")
def broker(kms, tmp_path_factory):
    directory = tmp_path_factory.mktemp("expiries")
    extra = {"storage": kms_section(kms.url, directory), "tenants": {"issuer_networks": ["127.0.0.1/32"]}}
    with ShippedBroker(directory / "one", extra=extra).unharmed() as started:
        yield started


def listed(broker, kind):
    return [item for item in web_of(broker).get("/v1/expiries").json["items"] if item["kind"] == kind]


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


def test_key_in_use_is_due_while_it_awaits_deletion(broker, kms):
    key = kms.keys[kms.aliases[kms.ALIAS]]
    key.state, key.deletion = "PendingDeletion", float(int(time.time() + 20 * DAY_S))
    (item,) = broker.until(lambda: listed(broker, "kek"))
    assert (item["subject"], item["state"], item["ends_at_ms"]) == (key.arn, "due", key.deletion * 1000)
    assert broker.metric('rivven_expiry_due{kind="kek"') == 1
    key.state, key.deletion = "Enabled", None
    broker.until(lambda: not listed(broker, "kek"))
    assert 'kind="kek"' not in broker.metrics()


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
