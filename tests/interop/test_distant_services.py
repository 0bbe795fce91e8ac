"""One broker in a network namespace, 20 ms away from each service that it calls, with default time-outs.

Loopback hides whatever depends on a connection being made at once, or on round trips costing nothing.
"""

import time
from contextlib import ExitStack
from dataclasses import replace
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from confluent_kafka import Producer

from tests.cli.in_process import Terminal
from tests.connect.changes import Changes, brief
from tests.connect.postgres import Postgres
from tests.connect.shop import Shop
from tests.deployment.programs import program
from tests.features.bridges.sites import Site
from tests.features.tiered_storage import backups, tiered
from tests.features.tiered_storage.seaweed import Seaweed
from tests.features.transforms.runners import Runner
from tests.shipped.broker import ShippedBroker
from tests.shipped.delayed_link import NEAR_ADDRESS, delayed_link
from tests.shipped.issuer import ScriptedIssuer, SigningKey
from tests.shipped.openbao import KEY, OpenBao, openbao_program
from tests.shipped.pki import make_pki
from tests.shipped.rsyslog import rsyslog
from tests.shipped.slapd import Slapd, account
from tests.shipped.trail import log_of

pytestmark = [pytest.mark.nightly, pytest.mark.no_fork, pytest.mark.timeout(600)]

MAY_PRODUCE = "--action produce --allow"


@pytest.fixture(scope="module")
def link():
    program("weed")  # Nothing can be fetched from inside.
    with delayed_link() as made:
        yield made


@pytest.fixture(scope="module")
def far(link, tmp_path_factory):
    """The services that the broker's configuration names. It can reach them only over the link."""
    folder = tmp_path_factory.mktemp("far")
    bao, reason = openbao_program()
    with ExitStack() as running:
        with link.far_away():
            services = SimpleNamespace(
                folder=folder,
                slapd=running.enter_context(Slapd(folder / "slapd")),
                issuer=running.enter_context(ScriptedIssuer(make_pki(folder / "issuer"))),
                vault=running.enter_context(OpenBao(bao or pytest.skip(reason), folder)),
                s3=running.enter_context(Seaweed(folder / "s3")),
                syslog=running.enter_context(rsyslog("tls", folder)),
            )
            (folder / "vault-token").touch(0o600)
            (folder / "vault-token").write_text(services.vault.token())
        (folder / "s3-ca.pem").write_bytes(services.s3.authority.pem)
        urls = services.slapd.ldaps, services.issuer.url, services.vault.url, services.s3.tls_url
        link.leads_to(services.syslog.port, *(urlsplit(url).port for url in urls))
        yield services


@pytest.fixture(scope="module")
def broker(far, tmp_path_factory):
    login = {"method": "token", "token": f"file:{far.folder / 'vault-token'}"}
    vault = {"address": far.vault.url, "key": KEY, "auth": login}
    remote = far.s3.settings(endpoint_url=far.s3.tls_url, ca_path=str(far.folder / "s3-ca.pem"), backup=True)
    syslog = {"type": "syslog", "address": f"localhost:{far.syslog.port}", "transport": "tls"}
    directory = far.slapd.settings(server_timeout_secs=None)
    extra = {
        "auth": {
            "mechanism": ["SCRAM-SHA-256", "PLAIN", "OAUTHBEARER"],
            "password_provider": {"name": "ldap", "prefix": "ldap-", "settings": directory},
            "oidc": {"issuers": [far.issuer.settings(prefix="idp-")]},
        },
        "storage": {"encryption": {"enabled": True, "key_source": "vault", "vault": vault}, "remote": remote},
        "audit": {"output": [{"type": "file"}, syslog | {"ca_path": str(far.folder / "pki/ca.crt")}]},
    }
    settings = backups.FEW_PARTITIONS | tiered.QUICK | {"num.partitions": 1}
    with ShippedBroker(tmp_path_factory.mktemp("near"), settings=settings, extra=extra).unharmed() as running:
        yield running


def errors_of_producing(settings, topic):
    errors = []
    with Producer(settings) as producer:
        producer.produce(topic, b"tea", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0
    return [error.name() for error in errors if error]


def test_ldap_user_logs_in_and_has_the_rights_of_a_nested_group(broker):
    Site(broker).create("for-staff")
    Terminal(broker)(f"acl create --principal group:ldap-staff --resource topic:for-staff {MAY_PRODUCE}")
    for name, errors in (("ann", []), ("bob", ["TOPIC_AUTHORIZATION_FAILED"])):
        settings = broker.connection(account=account(name)).with_mechanism("PLAIN").librdkafka()
        assert errors_of_producing(settings, "for-staff") == errors


def test_token_of_the_identity_provider_logs_in_also_after_a_new_key(broker, far):
    Site(broker).create("for-alice")
    Terminal(broker)(f"acl create --principal user:idp-alice --resource topic:for-alice {MAY_PRODUCE}")
    settings = replace(broker.connection(), account=None).librdkafka(sasl_mechanism="OAUTHBEARER")
    settings["security.protocol"] = "SASL_SSL"
    settings["oauth_cb"] = lambda _: (far.issuer.token("alice"), time.time() + 300)
    assert errors_of_producing(settings, "for-alice") == []
    far.issuer.keys = [SigningKey(kid="key-2")]
    assert errors_of_producing(settings, "for-alice") == []


def test_records_that_vault_has_sealed_are_read_after_a_restart(broker):
    Site(broker).create("sealed")
    assert not Site(broker).produce("sealed", ["two teas"])
    assert f"{KEY}:v1" in Terminal(broker)("keys list").out
    broker.restart()
    assert Site(broker).read("sealed", 1) == [(0, "two teas")]


def test_records_go_to_the_bucket_and_are_read_from_there(broker):
    Site(broker).create("readings", **tiered.TIERED)
    tiered.produce(broker.connection(), "readings", backups.ORDERS)
    topic_id = backups.topic_id(broker, "readings")
    broker.until(lambda: tiered.segments(broker, topic_id)[0] > 0)
    assert tiered.consume(broker.connection(), "readings") == {0: list(enumerate(backups.ORDERS))}
    Terminal(broker)("remote verify --topic readings")


def test_syslog_receives_every_audit_line_also_those_of_a_stop(broker, far):
    Site(broker).create("seen-by-syslog")
    broker.restart()
    written = log_of(broker).read_bytes().splitlines()
    received = [line.partition(b":")[2].strip() for line in far.syslog.lines(len(written))]
    assert received[: len(written)] == written


def test_postgres_source_delivers_its_snapshot_and_changes(broker, link, tmp_path):
    with ExitStack() as running:
        with link.far_away():
            postgres = running.enter_context(Postgres(tls=True))
            with (postgres.data / "pg_hba.conf").open("a") as clients:
                clients.write(f"hostssl all all {NEAR_ADDRESS}/32 scram-sha-256\n")
            postgres.execute("select pg_reload_conf()")
            shop = Shop(postgres, broker)
            shop.sql("insert into orders values (1, 'old')")
        link.leads_to(postgres.port)
        source = {"connector": "postgres-cdc", "config": postgres.source_config(shop.name, ["orders"])}
        runner = running.enter_context(Runner(broker, tmp_path / "runner", sources={"shop": source}))
        changes = running.enter_context(Changes(broker, "shop.public.orders"))
        changes.until(1, runner.logged)
        with link.far_away():
            shop.sql("insert into orders values (2, 'new')")
        records = changes.until(2, runner.logged)
        assert runner.stop() == 0
    assert brief(records) == [("r", {"id": 1, "note": "old"}), ("c", {"id": 2, "note": "new"})]


def test_bridge_mirrors_records_and_offsets_and_is_promoted(broker, link, tmp_path):
    target, values = Site(broker), [f"order {number}" for number in range(1000)]
    with ExitStack() as running:
        with link.far_away():
            source = Site(running.enter_context(ShippedBroker(tmp_path / "source").unharmed()))
            source.create("mirrored")
            assert not source.produce("mirrored", values)
            source.commit("billing", "mirrored", 7)
            login = source.allow("west", ["mirrored"])
        link.leads_to(int(login.bootstrap.rpartition(":")[2]))
        file = login.librdkafka_file(tmp_path / "source.properties")
        Terminal(broker)(f"bridge create west --from {file} --topics mirrored --groups billing")
        target.caught_up("west")
        assert target.read("mirrored", len(values)) == list(enumerate(values))
        Terminal(broker)("bridge promote west")
        assert target.committed("billing") == {("mirrored", 0): 7}
        Terminal(broker)("bridge delete west --yes")
