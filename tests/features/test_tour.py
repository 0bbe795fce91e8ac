"""Every feature works once and refuses once, on one broker that has all of them switched on.

The features' own tests are slow, so this is what `make test` sees of them through `rivven server`. A new
feature adds one short test. Commands run in this process, because a new one for each would double the time.
"""

import json
import shlex
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, Producer, ShareConsumer
from confluent_kafka.schema_registry import Schema, SchemaRegistryError
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import SerializationContext

from rivven_cli.exits import Exit
from rivven_cli.main import run
from rivven_client import TEXT, TLS, NotAllowed, Reject, sync
from rivven_client.client_thread import in_thread
from tests.conformance.web import web_of
from tests.connect.changes import Changes, brief
from tests.connect.postgres import Postgres
from tests.connect.shop import Shop
from tests.console.visitor import Visitor
from tests.features.bridges.sites import Site
from tests.features.caches.web import web
from tests.features.data_rules import samples
from tests.features.data_rules.masks import CARD, mask
from tests.features.tenants import clients, exchanging
from tests.features.tiered_storage import backups, tiered
from tests.features.transforms import guests
from tests.features.transforms.runners import Runner, transform_runner
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.kms import ACCESS_KEY, REGION, MotoServer
from tests.shipped.registry import confluent_client
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.timeout(300)

QUICK_LOGINS = {"auth": {"scram": {"iterations": 4096}}}
SETTINGS = backups.FEW_PARTITIONS | exchanging.SETTINGS
SETTINGS |= {"num.partitions": 1, "delete.topic.grace.ms": 3_600_000, "log.retention.check.interval.ms": 500}
ORDER, MASKED = json.dumps({"card": CARD}), json.dumps({"card": "****-1234"})


@pytest.fixture(scope="module")
def remote(tmp_path_factory):
    """The section `storage.remote` for moto's S3, which needs no download as SeaweedFS does."""
    folder = tmp_path_factory.mktemp("bucket")
    section = {"bucket": "logs", "prefix": "tour/", "region": REGION, "backup": True, "backup_interval": 3600}
    for name, text in zip(("access_key_id", "secret_access_key"), ACCESS_KEY, strict=True):
        (folder / name).touch(0o600)
        (folder / name).write_text(text)
        section[name] = f"file:{folder / name}"
    with MotoServer(folder) as moto, closing(moto.client("s3")) as s3:
        s3.create_bucket(Bucket="logs", CreateBucketConfiguration={"LocationConstraint": REGION})
        yield section | {"endpoint_url": moto.url}


@pytest.fixture(scope="module")
def broker(tmp_path_factory, remote):
    extra = backups.backed_up(remote) | exchanging.EXTRA | QUICK_LOGINS
    extra["shutdown_timeout_secs"] = 75  # A third of it is for the last uploads, also on a slow host.
    with ShippedBroker(tmp_path_factory.mktemp("tour"), settings=SETTINGS, extra=extra).unharmed() as running:
        yield running


@pytest.fixture
def kafka(broker):
    """librdkafka, as the operator."""
    return Site(broker)


@pytest.fixture(scope="module")
def guest(broker):
    """A user who may only read the topics `public-*`."""
    api = api_of(broker)
    account = Account("guest", api.post("/v1/users", {"name": "guest"})["password"])
    exchanging.give(api, "guests", "user:guest", ("topic:public-*", "consume"), ("group:reader", "join"))
    return account


@pytest.fixture
def rivven(broker, tmp_path, monkeypatch, capsys):
    """Types a command in an empty directory, and returns what it has printed."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    def typed(line, code=Exit.OK, account=None):
        login = broker.connection(account=account).librdkafka_file(tmp_path / "login.properties")
        where = ["--command-config", str(login), "--admin-url", broker.admin_url(), "--timeout", "60"]
        ended, printed = run([*where, *shlex.split(line)]), "".join(capsys.readouterr())
        assert ended == code, printed
        return printed

    return typed


def write(name, content):
    Path(name).write_text(content if isinstance(content, str) else json.dumps(content))


def values(site, topic, count=1):
    return [value for _, value in site.read(topic, count)]


def refusals(site, topic, value):
    return [error.code() for error in site.produce(topic, [value])]


@pytest.mark.medium
def test_demo_needs_force_on_a_production_broker_and_masks_cards_for_the_analyst(rivven):
    assert "is not a development broker" in rivven("demo", Exit.REFUSED)
    rivven("demo --force")
    read = "consume demo-orders --from-beginning -n 1 --command-config rivven-demo"
    assert "4111-1111-1111-1234" in rivven(f"{read}/billing.properties")
    assert "****-****-****-1234" in rivven(f"{read}/analyst.properties")


def test_pytest_fixture_broker_stores_records_and_refuses_an_unknown_client_name(rivven_broker_module):
    rivven_broker = rivven_broker_module  # The usual fixture would keep its process until the last file.
    with sync.Producer(**rivven_broker.settings_for("rivven")) as producer:
        producer.send("orders", b"two teas")
    assert [record.value for record in rivven_broker.records("orders")] == [b"two teas"]
    with pytest.raises(ValueError, match="confluent"):
        rivven_broker.settings_for("unknown")


def test_new_consumer_protocol_and_share_groups_deliver_records_with_all_features_on(
    broker, kafka, guest, rivven
):
    kafka.create("news")
    assert not kafka.produce("news", ["tea"])
    with clients.subscribed(broker.connection(), "readers", "news", "consumer") as consumer:
        assert clients.first(consumer) == ("news", b"tea")
    with clients.subscribed(broker.connection(account=guest), "readers", "news", "consumer") as consumer:
        [refusal] = broker.until(lambda: consumer.consume(1, 0.1))
        assert "AUTHORIZATION_FAILED" in refusal.error().name()
    rivven("group alter sharers --set share.auto.offset.reset=earliest")
    with ShareConsumer(kafka.settings(group_id="sharers")) as consumer:
        consumer.subscribe(["news"])
        assert broker.until(lambda: [message.value() for message in consumer.poll(0.1)]) == [b"tea"]


def test_tenants_are_isolated_and_erasable_with_all_features_on(broker, rivven):
    acme, zeta = (make_tenant(broker, name).account() for name in ("acme", "zeta"))
    for account in acme, zeta:
        Site(broker, account).create("orders")
        assert not Site(broker, account).produce("orders", [account.user])
    assert values(Site(broker, acme), "orders") == [acme.user]
    rivven("topic import acme/prod/orders --as theirs", Exit.NOT_FOUND, zeta)
    rivven("topic export orders --to zeta/prod", account=acme)
    rivven("topic import acme/prod/orders --as theirs", account=zeta)
    assert values(Site(broker, zeta), "theirs") == [acme.user]

    rivven("tenant alter acme --quota topics=1")
    assert "quota" in rivven("topic create second", Exit.REFUSED, acme)
    assert "topics" in rivven("tenant usage acme")
    broker.until(lambda: "topic:orders" in rivven("audit tail --limit 100", account=acme))
    rivven("tenant suspend zeta")
    rivven("whoami", Exit.AUTHENTICATION, zeta)

    rivven("tenant erase acme --yes")
    write("erasure.pub", rivven("keys export-public-key"))
    rivven("keys verify-certificate erasure-acme.json --public-key erasure.pub")
    rivven("tenant describe acme", Exit.NOT_FOUND)


def test_tenant_identity_provider_login_works_with_all_features_on(broker, issuer, rivven):
    tenant = make_tenant(broker, "nova", idp_issuers=[exchanging.issuer_body(issuer)])
    rivven("topic create orders", account=tenant.account())
    rivven("rbac create role:shipping stream.publish stream:nova/prod/orders", account=tenant.account())
    rivven("rbac grant role:shipping user:bob", account=tenant.account())
    token = exchanging.exchanged(broker, issuer.token("bob"), "nova")
    settings = replace(broker.connection(), account=None).librdkafka(sasl_mechanism="OAUTHBEARER")
    settings |= {"security.protocol": "SASL_SSL", "oauth_cb": lambda _: (token, time.time() + 600)}
    with Producer(settings) as producer:
        producer.produce("orders", b"tea")
        assert producer.flush(60) == 0
    assert values(Site(broker, tenant.account()), "orders") == ["tea"]
    assert exchanging.exchange(broker, issuer.token("eve"), "nova").status_code == 403


@pytest.mark.parametrize("ending", samples.TEXTS)
@pytest.mark.medium
def test_schema_encoded_records_are_decoded_and_queried_with_all_features_on(rivven, ending):
    topic = f"typed-{ending}"
    write(f"order.{ending}", samples.TEXTS[ending])
    write(
        f"other.{ending}", samples.TEXTS[ending].replace("string", "boolean").replace("boolean i", "bool i")
    )
    rivven(f"topic create {topic}")
    rivven(f"schema create {topic}-value order.{ending}")
    rivven(f"schema check {topic}-value other.{ending}", Exit.REFUSED)
    rivven(f"produce {topic} --encode '{json.dumps(samples.TEA)}'")
    assert json.loads(rivven(f"consume {topic} --from-beginning -n 1 --decode")) == samples.TEA
    assert rivven(f"""query 'SELECT id + 1 AS n, item FROM "{topic}"' -o csv""").split() == [
        "n,item",
        "8,tea",
    ]


def test_validate_rule_accepts_confluent_avro_and_refuses_truncated_records(broker, kafka, rivven):
    kafka.create("purchases")
    write("rules.yaml", {"rules": [{"name": "valid", "topics": ["purchases"], "type": "Validate"}]})
    with confluent_client(broker) as registry:
        serialize = AvroSerializer(registry, samples.TEXTS["avsc"])
        value = serialize(samples.TEA, SerializationContext("purchases", "value"))
        with pytest.raises(SchemaRegistryError, match="409"):
            registry.register_schema("purchases-value", Schema(json.dumps(samples.ORDER_WITH_PRICE), "AVRO"))
    rivven("rules create -f rules.yaml")
    assert refusals(kafka, "purchases", value) == []
    assert refusals(kafka, "purchases", value[:-2]) == [KafkaError.INVALID_RECORD]


def test_masks_apply_to_consumers_and_queries_with_all_features_on(broker, kafka, guest, rivven):
    kafka.create("public-cards")
    assert not kafka.produce("public-cards", [ORDER])
    write("rules.yaml", {"rules": [mask("public-cards")]})
    assert MASKED in rivven("rules test -f rules.yaml --topic public-cards --as user:guest")
    rivven("rules create -f rules.yaml")
    assert values(Site(broker, guest), "public-cards") == [MASKED]
    assert "****-1234" in rivven("""query 'SELECT card FROM "public-cards"'""", account=guest)
    rivven("query 'FROM secrets'", Exit.DENIED, guest)
    rivven("role create auditors --permission rule:cards:unmask --grant user:guest")
    assert values(Site(broker, guest), "public-cards") == [ORDER]


@pytest.mark.medium
def test_pii_is_detected_and_rejected_with_all_features_on(kafka, rivven):
    kafka.create("support")
    card = '{"note":"4111 1111 1111 1111"}'
    assert not kafka.produce("support", [card])
    assert "credit_card" in rivven("rules scan support")
    config = {"actions": [{"type": "reject", "severity": "high"}]}
    config["patterns"] = [{"name": "credit_card", "severity": "high"}]
    write(
        "rules.yaml",
        {"rules": [{"name": "pii", "topics": ["support"], "type": "DetectPii", "config": config}]},
    )
    rivven("rules create -f rules.yaml")
    assert refusals(kafka, "support", card) == [KafkaError.INVALID_RECORD]


def test_failed_job_is_dead_lettered_and_redriven_with_all_features_on(broker, kafka, guest, rivven):
    kafka.create("jobs")
    kafka.create("dlq.jobs", errors_deadletterqueue_group_enable="true")
    letters = "--set errors.deadletterqueue"
    rivven(f"group alter workers {letters}.topic.name=dlq.jobs {letters}.copy.record.enable=true")
    assert not kafka.produce("jobs", ["bad", "good"])
    done = []

    def handle(job):
        if job.value == "bad":
            raise Reject("not an address")
        done.append(job.value)

    def worker(account):
        login = {"servers": broker.connection().bootstrap, "auth": (account.user, account.password)}
        return sync.Worker(
            "jobs", group="workers", handler=handle, values=TEXT, tls=TLS(broker.pki.ca), **login
        )

    with pytest.raises(NotAllowed):
        worker(guest).run()
    ended = in_thread((working := worker(broker.admin)).run)
    try:
        assert values(kafka, "dlq.jobs") == ["bad"]
        assert broker.until(lambda: done) == ["good"]
    finally:
        working.stop()
        ended.result(60)
    rivven("group redrive workers --topic jobs --yes")
    assert values(kafka, "jobs", 3) == ["bad", "good", "bad"]


def test_cache_serves_its_owner_and_denies_a_stranger_with_all_features_on(broker, guest, rivven):
    rivven("cache create logins --ttl 1h")
    with web(broker) as http, web(broker, guest) as stranger:
        assert http.put("/v1/caches/logins/ann", content=b"dark").status_code == 204
        assert rivven("cache get logins ann").strip() == "dark"
        assert stranger.get("/v1/caches/logins/ann").status_code == 403
        rivven("cache remove logins ann")
        assert http.get("/v1/caches/logins/ann").status_code == 404


def test_http_stores_and_reads_a_record_and_denies_a_stranger_with_all_features_on(broker, kafka, guest):
    kafka.create("hooks")
    route = "/rest/topics/hooks/records"
    with web(broker) as http, web(broker, guest) as stranger:
        assert stranger.post(route, content=b"forged").json()["error_code"] == 40301
        assert http.post(route, content=b"paid").status_code == 200
        assert [each["value"] for each in http.get(f"{route}?from=earliest").json()["records"]] == ["paid"]
    assert values(kafka, "hooks") == ["paid"]


def test_trusted_transform_filters_records_with_all_features_on(broker, kafka, rivven, tmp_path):
    (tmp_path / "clean.wasm").write_bytes(guests.drop(b"spam"))
    rivven("wasm keygen vendor")
    rivven("wasm sign clean.wasm --key vendor.key --name clean --version 1")
    assert "trust" in rivven("wasm import clean.wasm", Exit.REFUSED)
    rivven("wasm trust vendor.pub")
    rivven("wasm import clean.wasm")
    rivven("topic create raw cleaned")
    rivven("transform create clean --input-topic raw --output-topic cleaned --start earliest")
    assert not kafka.produce("raw", ["one", "spam", "two"])
    with transform_runner(broker, tmp_path / "runner") as runner:
        assert values(kafka, "cleaned", 2) == ["one", "two"]
        assert runner.stop() == 0
    rivven("transform delete clean --yes")


def test_postgres_source_delivers_snapshot_and_changes_with_all_features_on(broker, rivven, tmp_path):
    with Postgres() as postgres:
        shop = Shop(postgres, broker)
        shop.sql("insert into orders values (1, 'old')")

        def sources(table):
            return {
                "shop": {"connector": "postgres-cdc", "config": postgres.source_config(shop.name, [table])}
            }

        write("wrong.yaml", {"sources": sources("absent")})
        assert "absent" in rivven("connect --config wrong.yaml --check", Exit.FAILED)
        with (
            Runner(broker, tmp_path / "runner", sources=sources("orders")) as runner,
            Changes(broker, "shop.public.orders") as changes,
        ):
            changes.until(1, runner.logged)
            shop.sql("insert into orders values (2, 'new')")
            records = changes.until(2, runner.logged)
            assert runner.stop() == 0
    assert brief(records) == [("r", {"id": 1, "note": "old"}), ("c", {"id": 2, "note": "new"})]


def test_bridge_mirrors_a_topic_and_is_promoted_with_all_features_on(kafka, rivven, tmp_path):
    other = ShippedBroker(tmp_path / "source", settings=SETTINGS, extra=QUICK_LOGINS)
    other.init()  # Otherwise its administrator would not have the quick login.
    with other.unharmed():
        source = Site(other)
        source.create("far")
        assert not source.produce("far", "ab")
        source.commit("billing", "far", 1)
        source.allow("west", ["far"]).librdkafka_file(tmp_path / "source.properties")
        rivven("bridge create west --from source.properties --topics far --groups billing")
        kafka.caught_up("west")
        assert kafka.read("far", 2) == [(0, "a"), (1, "b")]
        assert refusals(kafka, "far", "c") == [KafkaError.POLICY_VIOLATION]
        rivven("bridge promote west")
        assert kafka.committed("billing") == {("far", 0): 1}
        assert refusals(kafka, "far", "c") == []
        rivven("bridge delete west --yes")


def test_deleted_topic_is_restorable_until_purged_with_all_features_on(kafka, rivven):
    kafka.create("sales")
    assert not kafka.produce("sales", ["tea"])
    kafka.admin_call("delete_topics", ["sales"])
    assert "sales" in rivven("topic list --deleted")
    rivven("topic restore sales")
    assert values(kafka, "sales") == ["tea"]
    rivven("topic delete sales --yes")
    rivven("topic purge sales --yes")
    rivven("topic restore sales", Exit.NOT_FOUND)


@pytest.mark.medium
def test_apply_command_export_and_guarded_prune_work_with_all_features_on(rivven):
    write(
        "shop.yaml",
        {
            "topics": [{"name": "refunds", "partitions": 2}],
            "users": [{"name": "clerk"}],
            "roles": [
                {"name": "clerks", "permissions": ["topic:refunds:consume"], "members": ["user:clerk"]}
            ],
            "acls": [{"principal": "user:clerk", "resource": "group:clerks", "actions": ["READ"]}],
            "quotas": [{"entity": {"user": "clerk"}, "values": {"consumer_byte_rate": "1MiB"}}],
            "schemas": [{"subject": "refunds-value", "file": "order.avsc"}],
            "tenants": [{"name": "applied"}],
        },
    )
    write("order.avsc", samples.TEXTS["avsc"])
    assert "8 created" in rivven("apply -f shop.yaml --name shop")
    assert "no changes" in rivven("apply -f shop.yaml --name shop --prune")
    assert "clerks" in rivven("export")
    write("shop.yaml", {"topics": []})
    assert "--allow-delete topics" in rivven("apply -f shop.yaml --name shop --prune", Exit.REFUSED)


def test_erasure_order_needs_its_right_and_can_be_cancelled_with_all_features_on(broker, kafka, rivven):
    rivven("topic create members --set erasure.enable=true --set cleanup.policy=compact")
    rivven("produce members tea --key ann")
    assert "topic:members:erase" in rivven("erase members --key ann --yes", Exit.DENIED)
    rivven("role create erasers --permission topic:members:erase --grant user:admin")
    order = rivven("erase members --key ann --yes").split(" erase cancel ")[1].split()[0]
    assert "wait is not over" in rivven(f"erase tombstones {order} --yes", Exit.REFUSED)
    assert "is cancelled" in rivven(f"erase cancel {order}")
    assert values(kafka, "members") == ["tea"]


def test_console_search_finds_records_and_denies_a_guest_with_all_features_on(broker, kafka, guest):
    kafka.create("shown")
    assert not kafka.produce("shown", ["tea"])
    assert Visitor(web_of(broker)).found("shown") == [(0, 0)]
    assert Visitor(web_of(broker).as_user(guest)).ask("POST", "/topics/shown/search").status == 403


def test_encrypted_records_are_read_back_from_the_bucket_with_all_features_on(broker, rivven, tmp_path):
    connection, rows = broker.connection(), {0: list(enumerate(backups.ORDERS))}
    Site(broker).create("readings", **tiered.TIERED)
    tiered.produce(connection, "readings", backups.ORDERS)
    topic_id = backups.topic_id(broker, "readings")
    broker.until(lambda: tiered.segments(broker, topic_id)[0] > 0)
    assert tiered.consume(connection, "readings") == rows
    [*_, segment] = sorted(broker.data.glob(f"partitions/{topic_id}-0/*.log"))
    assert segment.stat().st_size and b"order 199" not in segment.read_bytes()
    compacted = "topic create stock --set cleanup.policy=compact --set remote.storage.enable=true"
    assert "compact" in rivven(compacted, Exit.REFUSED)
    rivven("remote verify --topic readings")

    assert broker.stop() == 0
    keyring = backups.lose_disks(broker, tmp_path / "keyring")
    assert "KEKs are missing" in backups.refused(backups.restore(broker), Exit.KEYS)
    assert backups.restore(broker, "--keyring", keyring).facts["restored"]
    broker.start()
    assert tiered.consume(connection, "readings") == rows
