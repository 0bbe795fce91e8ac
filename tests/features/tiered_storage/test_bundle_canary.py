"""A node uses secrets of every kind at debug level. Its support bundle has none of them, and no record."""

import json
from datetime import timedelta

import pytest
from confluent_kafka import Producer

from rivven.testing.canary import leaks
from rivven_client.failures import ClientFailed
from tests.conformance.wire import Refused, Wire
from tests.features.bridges.sites import Site
from tests.features.tiered_storage.tiered import QUICK, TIERED
from tests.shipped.broker import ShippedBroker
from tests.shipped.bundle import bundle_of
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.tenants import admin_of, api_of
from tests.shipped.transit import ROLE, TransitServer

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

KINDS = (
    "environment",
    "url",
    "password",
    "wrong",
    "swapped",
    "key",
    "value",
    "header-name",
    "header",
    "cached",
)
CANARY = {kind: f"Canary-{kind}-5821" for kind in KINDS}
CARD = "4111111111111111"


def test_support_bundle_contains_no_secret_and_no_record(tmp_path, seaweed, monkeypatch):
    pytest.importorskip("hvac")
    monkeypatch.setenv("UNRELATED", CANARY["environment"])
    monkeypatch.setenv("VAULT_LOGIN", ROLE[1])
    source = ShippedBroker(tmp_path / "source")
    with source, TransitServer() as vault, ScriptedIssuer(source.pki) as issuer:
        login = {"method": "approle", "role_id": ROLE[0], "secret_id": "env:VAULT_LOGIN"}
        keys = {"enabled": True, "key_source": "vault", "vault": {"address": vault.url, "auth": login}}
        trusted = issuer.settings()
        trusted["jwks_url"] = f"{trusted['issuer']}/keys?k={CANARY['url']}"
        extra = {
            "logging": {"level": "debug"},
            "storage": {"remote": (bucket := seaweed.settings()), "encryption": keys},
            "auth": {"oidc": {"issuers": [trusted]}, "scram": {"iterations": 4096}},
        }
        settings = QUICK | {"connection.failed.authentication.delay.ms": 0}
        with ShippedCluster(tmp_path / "cluster", 1, settings=settings, extra=extra) as cluster:
            node = cluster[1]
            secrets = [*CANARY.values(), CARD, *ROLE, seaweed.secret, cluster.secret_path.read_text()]
            secrets += [node.admin.password, *node.pki.key.read_text().splitlines()[2:-1]]
            secrets += log_in(node, issuer) + mirror(Site(source), Site(node))
            store_records(Site(node))
            node.until(lambda: seaweed.keys(bucket["prefix"]))
            files, problems = bundle_of(node)
        secrets += list(vault.tokens)

    assert problems == {1: ""}
    assert leaks(secrets, files) == []
    assert leaks(secrets, {"log": node.logged()}) == []
    assert leaks(secrets, {"log": node.logged() + CANARY["swapped"]})  # The search finds what is there.
    lines = [json.loads(line) for line in files["node-1/log.txt"].splitlines()]
    assert {line["logger"].partition(".")[0] for line in lines if line["level"] == "debug"} == {"rivven"}
    assert "(unknown user #" in files["node-1/log.txt"]
    assert "env:VAULT_LOGIN" in files["node-1/configuration.json"]


def log_in(node, issuer):
    """Good and bad logins. Returns their tokens."""
    api_of(node).post("/v1/users", {"name": "carol", "password": CANARY["password"]})
    api_of(node, Account("carol", CANARY["password"])).get("/v1/whoami")
    for account in (Account("carol", CANARY["wrong"]), Account(CANARY["swapped"], "carol")):
        with pytest.raises(Refused), Wire(node.connection(account=account)):
            pass
        with pytest.raises(ClientFailed):
            api_of(node, account).get("/v1/whoami")
    made = api_of(node).post("/v1/tokens", {"name": "canary", "ttl_ms": 3_600_000})
    api_of(node, token=made["token"]).get("/v1/whoami")
    expired = issuer.token(exp=1)
    with pytest.raises(ClientFailed):
        api_of(node, token=expired).get("/v1/whoami")
    return [made["token"][20:63], made["kafka_password"], expired.rpartition(".")[2]]


def mirror(source, target):
    """Returns the password of a bridge that has copied a record."""
    source.create("mirrored")
    assert not source.produce("mirrored", [CANARY["value"]])
    login = source.allow("in", ["mirrored"])
    with admin_of(target.node) as admin:
        admin.create_bridge("in", login.librdkafka_file(target.node.directory / "in"), topics=["mirrored"])
    target.caught_up("in")
    return [login.account.password]


def store_records(site):
    """One record is stored and read, a data rule refuses one, and one is a cache's entry."""
    site.create("stored", **TIERED)
    site.create("guarded")
    config = {"patterns": ["credit_card"], "actions": [{"type": "reject", "severity": "high"}]}
    with admin_of(site.node) as admin:
        admin.apply_data_rules(
            [{"name": "cards", "topics": ["guarded"], "type": "DetectPii", "config": config}]
        )
        admin.create_cache("seen", timedelta(hours=1), partitions=1)
        admin.api.put_bytes(f"/v1/caches/seen/{CANARY['key']}", CANARY["cached"].encode(), {"ttl": "1h"})
    value, refused = json.dumps({CANARY["value"]: CARD}), {}
    producer = Producer(
        site.settings() | {"on_delivery": lambda error, sent: refused.update({sent.topic(): bool(error)})}
    )
    for topic in ("stored", "guarded"):
        producer.produce(topic, value, CANARY["key"], headers={CANARY["header-name"]: CANARY["header"]})
    assert not producer.flush(60)
    assert refused == {"stored": False, "guarded": True}
    assert site.read("stored", 1) == [(0, value)]
