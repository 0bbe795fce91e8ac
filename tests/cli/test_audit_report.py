"""`rivven audit report` and `Admin.audit_report`, on what librdkafka has really done."""

import json
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from rivven.protocol.api import ApiKey
from rivven_client.admin.security import Rule
from tests.conformance.client import Client, fetch_request
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as
from tests.shipped.waiting import until

PASSWORD = "Pass-word 42!"
WITH_PLAIN = {"auth": {"mechanism": ["SCRAM-SHA-256", "PLAIN"]}}
MASK = {
    "name": "cards",
    "topics": ["orders"],
    "type": "MaskField",
    "config": {"when": "read", "fields": ["card"]},
}


def written(connection):
    outcomes, producer = [], Producer(connection.librdkafka())
    producer.produce("orders", b'{"card": "4111"}', on_delivery=lambda error, _: outcomes.append(error))
    producer.flush(60)
    return outcomes[0]


def read(connection):
    with closing(
        Consumer(connection.librdkafka() | {"group.id": "rivven-cli-no-group", "enable.auto.commit": False})
    ) as consumer:
        consumer.assign([TopicPartition("orders", 0, 0)])
        return consumer.poll(60).value()


def topics(report):
    return {
        row["principal"]: (row["wrote"] > 0, row["read"] > 0, row["unmasked"], row["refused"] > 0)
        for row in report["topics"]
        if row["topic"] == "orders"
    }


def not_used(report, section):
    return {
        f"{row['holder']} {row['name']}".strip(): row["state"]
        for row in report[section]
        if row["state"] != "used"
    }


def reported(broker, account, *words, code=0):
    done = rivven_as(broker, account, "audit", "report", "--json", *words)
    assert done.returncode == code, done.stderr
    return json.loads(done.stdout)


def use(broker, admin, suffix=""):
    """Writes with a token, reads with and without a mask, and is refused. Returns the idle token's row."""
    admin.create_topic("orders", partitions=1)
    admin.add_data_rules([MASK])
    for name in "writer", "billing", "analyst", "eve":
        admin.put_user(name, PASSWORD)  # With few iterations, which librdkafka computes slowly.
    admin.api.post("/v1/users", {"name": "idle"})
    admin.create_role(
        "billing", {"topic:ord*": ["consume"], "rule:cards": ["unmask"], "topic:bills": ["consume"]}
    )
    admin.grant("billing", "user:billing", "user:idle")
    rights = ("writer", "write"), ("writer", "read"), ("analyst", "read")
    admin.add_rules(
        *(Rule(f"User:{who}", "*", "topic", "orders", "literal", what, "allow") for who, what in rights)
    )
    busy, idle = (admin.create_token(name, owner="User:writer") for name in ("busy", "spare"))

    def connection(name, password=PASSWORD):
        return broker.connection(account=Account(name + suffix, password))

    assert written(connection("writer", busy["token"]).with_mechanism("PLAIN")) is None
    assert written(connection("eve")).code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert b"4111" in read(connection("billing"))
    assert b"4111" not in read(connection("analyst"))
    return f"user:writer spare ({idle['info']['id']})"


def assert_use(report, spare, state="unused"):
    assert topics(report) == {
        "user:writer": (True, False, [], False),
        "user:billing": (False, True, ["cards"], False),
        "user:analyst": (False, True, [], False),
        "user:eve": (False, False, [], True),
    }
    assert not any(row["maybe_unmasked"] for row in report["topics"])
    assert not_used(report, "grants") == {
        "user:writer ALLOW READ on TOPIC 'orders' for User:writer from *": state,
        "role:billing consume on topic:bills": state,
        "user:idle role:billing": state,
    }
    assert (not_used(report, "tokens"), not_used(report, "users")) == ({spare: state}, {"user:idle": state})


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("report"), extra=WITH_PLAIN).unharmed() as broker:
        yield broker


@pytest.mark.slow
def test_tenant_gets_its_own_audit_report_and_only_the_operator_sets_its_limits(broker, tmp_path):
    acme, zeta = make_tenant(broker, "acme", audit_days=90), make_tenant(broker, "zeta")
    with Client(zeta.connection()) as client:
        client.produced(client.create_topic("secret"), b"one")
    with acme.admin() as admin:
        spare = use(broker, admin, "@acme/prod")
        report = admin.audit_report()
    assert_use(report, spare)
    assert (report["tenant"], report["verdict"], report["covered"]) == ("acme", "intact", True)
    assert not any(word in json.dumps(report) for word in ("zeta", "secret"))
    assert (report["cluster_id"], report["author"]) == (None, "User:alice in acme/prod")
    assert report["source"].startswith("https://")
    assert rivven_as(broker, Account("billing@acme/prod", PASSWORD), "audit", "report").returncode == 12

    def limits():
        with acme.admin("default") as own:
            settings = own.topic("__rivven_audit").settings
        return int(settings["retention.ms"]) // 86_400_000, int(settings["retention.bytes"]) >> 20

    assert limits() == (90, 256)
    (file := tmp_path / "set.yaml").write_text("tenants: [{name: acme, audit_days: 62, audit_bytes: 1GiB}]")
    assert rivven_as(broker, None, "apply", "-f", file).returncode == 0
    assert rivven_as(broker, None, "tenant", "alter", "acme", "--audit-days", "400d").returncode == 0
    for words in (
        ("apply", "-f", file),
        ("tenant", "alter", "acme", "--audit-days", "1"),
        ("topic", "alter", "__rivven_audit", "--set", "retention.bytes=64MiB"),
    ):
        assert acme.rivven(*words, namespace="default").returncode
    assert limits() == (400, 1024)


@pytest.mark.slow
def test_operator_audit_report_reflects_what_clients_really_did(broker, tmp_path):
    with Client(make_tenant(broker, "hidden").connection()) as client:
        client.produced(client.create_topic("secret"), b"one")
    with admin_of(broker) as admin:
        spare = use(broker, admin)
        page, sheet = tmp_path / "report.html", tmp_path / "report.csv"
        report = reported(broker, None, "--html", page, "--csv", sheet)
        assert "secret" in {row["topic"] for row in report["topics"]}
        assert_use(report | {"topics": [row for row in report["topics"] if not row["namespace"]]}, spare)
        assert (report["verdict"], report["covered"], report["left_out"]) == ("intact", True, [])
        assert all(b"user:idle" in file.read_bytes() for file in (page, sheet))
        cluster_id = json.loads((broker.data / "identity.json").read_text())["cluster_id"]
        for fact in cluster_id, "User:admin", report["since"], report["until"]:
            assert fact in page.read_text() and fact in sheet.read_text()
        assert reported(broker, None, broker.data / "audit")["cluster_id"] == cluster_id
        assert "exists" in rivven_as(broker, None, "audit", "report", "--html", page).stderr
        assert set(not_used(admin.audit_report(month="2020-01"), "users").values()) == {"cannot tell"}
        admin.put_user("auditor", PASSWORD)
        admin.add_rules(Rule("User:auditor", "*", "cluster", "kafka-cluster", "literal", "describe", "allow"))
    least = reported(broker, Account("auditor", PASSWORD), "--since", "1h")
    assert {each["name"] for each in least["left_out"]} == {"topics of tenants", "tokens of others"}
    assert (least["verdict"], not_used(least, "users")) == ("intact", {"user:idle": "unused"})
    assert not any(word in json.dumps(least) for word in ("hidden", "secret"))
    assert rivven_as(broker, Account("eve", PASSWORD), "audit", "report").returncode == 12

    lines = (broker.data / "audit" / "audit.log").read_bytes()
    (tmp_path / "audit.log").write_bytes(lines[: lines.rfind(b"\n") + 1].replace(b"user:eve", b"user:ada", 1))
    forged = reported(broker, None, tmp_path, "--key", broker.data / "audit" / "signing.pub", code=7)
    assert (forged["verdict"], forged["users"], "user:writer" in topics(forged)) == ("broken", None, True)


@pytest.mark.slow
def test_audit_report_counts_each_request_once_whatever_records_it_carries(broker):
    with Client(broker.connection()) as client, admin_of(broker) as admin:
        topic = client.create_topic()
        for _ in range(7):
            client.call(ApiKey.FETCH, 12, fetch_request(topic, 0, max_wait_ms=1))
        for _ in range(2):
            client.produced(topic, b"one", b"two", b"three")

        def counted():
            return [
                (row["read"], row["wrote"]) for row in admin.audit_report()["topics"] if row["topic"] == topic
            ]

        # A report that follows another one at once ends where that one ended.
        until(lambda: counted() == [(7, 2)], 60)


@pytest.mark.nightly
def test_audit_report_distinguishes_restarts_from_periods_with_auditing_disabled(tmp_path):
    def hiding():
        with admin_of(broker) as admin:
            return [(gap["reason"], bool(gap["hides"])) for gap in admin.audit_report()["gaps"]]

    with ShippedBroker(tmp_path) as broker:
        for enabled in True, False, True, True:
            broker.stop()
            broker.change(audit={"enabled": enabled})
            broker.start()
        stopped = "the node was stopped", False
        assert hiding() == [stopped, ("the node has run without its trail", True), stopped]
        broker.kill()
        broker.start()
        assert ("the node did not stop in order", True) in hiding()


@pytest.mark.nightly
@pytest.mark.cluster
def test_cluster_audit_report_is_inconclusive_when_a_node_is_offline_or_crashed(tmp_path):
    with ShippedCluster(tmp_path, extra=WITH_PLAIN) as cluster:
        acme = make_tenant(cluster[1], "acme")
        with admin_of(cluster[1]) as operator, acme.admin() as admin:
            spares = {operator: use(cluster[2], operator), admin: use(cluster[3], admin, "@acme/prod")}
            api_of(cluster[2]).patch("/v1/tenants/acme", {"audit_days": 62})

            def check(state):
                for who, spare in spares.items():
                    report = who.audit_report()
                    own = [row for row in report["topics"] if bool(row["namespace"]) == (who is admin)]
                    assert_use(report | {"topics": own}, spare, state)
                    assert [each["verdict"] for each in report["trails"]] == ["intact"] * 3

            check("unused")
            cluster[3].kill()
            until(lambda: len(cluster.metadata(1).brokers) == 2, 60)
            away = reported(cluster[1], None, code=10)
            assert [each["verdict"] for each in away["trails"]] == ["intact", "intact", "missing"]
            for report in away, admin.audit_report():
                assert not_used(report, "users")["user:idle"] == "cannot tell"
            cluster.start(3)
            cluster.wait_whole()
            check("cannot tell")
