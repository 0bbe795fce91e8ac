"""A busy user reads and writes in each way of `data_rules/ways.py`, and the report has each of its topics.

Before each way, the user has used up its lines of the minute with many client ids, both for metadata and for
reads and writes. The broker's limit is lowered, so that a hundred client ids are enough for that.
"""

import json
from itertools import count

import pytest
from confluent_kafka import Producer, ShareConsumer

from rivven.records.batch import Record, build_batch
from rivven.types import Operation, ResourceType
from rivven_client import sync
from rivven_client.client_thread import in_thread
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.conformance import sharing, wire
from tests.conformance.client import Client, now_ms
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.caches.web import web
from tests.features.data_rules.ways import WAYS
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.features.transforms.runners import CommittedReader, transform_runner
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.records_http import RecordsHttp, records_of
from tests.shipped.tenants import admin_of, api_of, make_tenant
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

ROOM_LINES = 60
SMALL_ROOM = (
    f"from rivven.audit import decision_counts as d\nd.ALLOWED_BYTES_MAX = {ROOM_LINES} * d.LINE_BYTES"
)
VALUE = b'{"card":"4111-1111-1111-1111"}'
READ, WROTE = "read", "wrote"


class Busy:
    """A user with all rights in the root or a namespace. `owner` is the administrator there."""

    def __init__(self, broker, owner, monkeypatch):
        self.broker, self.owner, self._monkeypatch, self._pods = broker, owner, monkeypatch, count()
        with admin_of(broker, owner) as admin, self.client(owner) as client:
            password = admin.api.post("/v1/users", {"name": "busy"})["password"]
            admin.create_role("busy", {f"{kind}:*": ["*"] for kind in ("topic", "group", "transactional-id")})
            admin.grant("busy", "user:busy")
            client.allow("busy", Operation.ALL, ResourceType.CLUSTER, "kafka-cluster")
            client.create_topic("daily")
        self.account = Account("busy" + "".join(owner.user.partition("@")[1:]), password)

    def client(self, account=None):
        return Client(self.broker.connection(account=account or self.account))

    def settings(self, **more):
        return self.broker.connection(account=self.account).librdkafka(**more)

    def admin(self):
        return admin_of(self.broker, self.account)

    def visitor(self):
        return Visitor(web_of(self.broker).as_user(self.account))

    def topic(self, name, *values, headers=(), **settings):
        """The owner makes a topic, and fills it."""
        with self.client(self.owner) as client:
            client.create_topic(name, **settings)
            for value in values:
                records = [Record(0, now_ms(), b"key", value, list(headers))]
                assert not client.produce(name, bytes(build_batch(records))).error_code
        return name

    def use_up_its_lines(self):
        with self.client() as client, self._monkeypatch.context() as patch:
            for _ in range(ROOM_LINES + 1):
                patch.setattr(wire, "CLIENT_ID", f"pod-{next(self._pods)}")
                assert not client.describe_topic("daily").error_code
                assert not client.fetch("daily", 0, max_wait_ms=0).error_code


def produce(u):
    producer = Producer(u.settings())
    producer.produce(topic := u.topic("produce"), VALUE)
    assert not producer.flush(60)
    return {topic: WROTE}


def transaction(u):
    producer = Producer(u.settings(transactional_id="busy"))
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic := u.topic("transaction"), VALUE)
    producer.commit_transaction(60)
    return {topic: WROTE}


def console_produce(u):
    u.visitor().do("POST", f"/topics/{(topic := u.topic('console-produce'))}/messages", value={"text": "x"})
    return {topic: WROTE}


def cache_put(u):
    topic = u.topic("cache.put", cleanup_policy="compact,delete")
    with web(u.broker, u.account) as http:
        assert http.put("/v1/caches/put/key?ttl=1h", content=VALUE).status_code == 204
    return {topic: WROTE}


def http_batch(u):
    with RecordsHttp(u.broker, u.account) as http:
        topic = u.topic("http-batch")
        assert http.post_batch(topic, b"key", VALUE).status == 200
    return {topic: WROTE}


def http_value(u):
    with RecordsHttp(u.broker, u.account) as http:
        topic = u.topic("http-value")
        assert http.post_value(topic, VALUE).status == 200
    return {topic: WROTE}


def transform(u):
    source, target = u.topic("transform-input", VALUE), u.topic("transform-output")
    with admin_of(u.broker, u.owner) as admin, u.admin() as deployer:
        import_module(admin, guests.copy(), "copy")
        deployer.deploy_transform("copy", input=source, outputs=[target], module="copy", start="earliest")
    directory = u.broker.directory / f"runner-{u.account.user.replace('/', '-')}"
    with transform_runner(u.broker, directory, account=u.owner) as runner, u.client(u.owner) as client:
        runner.until(lambda: client.values(target))
    return {source: READ, target: WROTE}


def dead_letters(u):
    """The letter's writer is whoever has set the group's dead-letter topic."""
    source, target = u.topic("rejected", VALUE), u.topic("dlq.rejected", **sharing.TAKES_LETTERS)
    with u.client() as client, u.client(u.owner) as owner:
        assert sharing.send_dead_letters(client, source, target) == 0
        member = sharing.Sharer(client, source)
        assert member.acknowledge((0, len(member.wait()) - 1, sharing.REJECT)) == 0
        until(lambda: owner.values(target))
    return {source: READ, target: WROTE}


def console_forced_redrive(u):
    topic = u.topic("forced")
    facts = {"group": topic, "topic": topic, "partition": "0", "offset": "0"}
    headers = [(f"__dlq.errors.{name}", text.encode()) for name, text in facts.items()]
    source = u.topic("dlq.forced", VALUE, headers=headers)
    u.visitor().do("POST", "/group/redrive", group=topic, topic=topic, source=source, force=True)
    return {source: READ, topic: WROTE}


def fetch(u):
    with CommittedReader(u.broker.connection(account=u.account), topic := u.topic("fetch", VALUE)) as reader:
        until(reader.values)
    return {topic: READ}


def share_group(u):
    topic = u.topic("share", VALUE)
    with u.client(u.owner) as client:
        assert sharing.configure(client, "sharers", auto_offset_reset="earliest") == 0
    with ShareConsumer(u.settings(group_id="sharers")) as consumer:
        consumer.subscribe([topic])
        until(lambda: len(consumer.poll(0.2)))
    return {topic: READ}


def job(u):
    """It is delayed, and fails once."""
    topic, deliveries = u.topic("jobs", VALUE, headers=[(NOT_BEFORE_HEADER, b"%d" % (now_ms() + 200))]), []

    def handle(job):
        deliveries.append(job.deliveries)
        if job.deliveries == 1:
            raise RuntimeError("the first attempt fails")

    with u.client(u.owner) as client:
        assert sharing.configure(client, topic, jobs_enable="true") == 0
    with u.admin() as admin:
        worker = sync.Worker(
            topic, group=topic, handler=handle, given=admin.connection.profile, retry_after_s=1
        )
    try:
        in_thread(lambda: worker.run(until_empty=True)).result(120)
    finally:
        worker.stop()
    assert max(deliveries) > 1
    return {topic: READ}


def console_search(u):
    topic = u.topic("console-search", VALUE)
    assert u.visitor().found(topic)
    return {topic: READ}


def console_view_as(u):
    member = f"user:{u.owner.user.partition('@')[0]}"
    topic = u.topic("console-as", VALUE)
    assert u.visitor().found(topic, member=member)
    return {topic: READ}


def cache_get(u):
    topic = u.topic("cache.get", VALUE, cleanup_policy="compact,delete")
    with web(u.broker, u.account) as http:
        assert http.get("/v1/caches/get/key").content == VALUE
    return {topic: READ}


def http_read(u):
    with RecordsHttp(u.broker, u.account) as http:
        topic = u.topic("http-read", VALUE)
        assert records_of(next(http.pages(topic)))
    return {topic: READ}


def rules_test(u):
    with u.admin() as admin:
        topic = u.topic("trial", VALUE)
        assert "4111" in json.dumps(admin.try_data_rules(topic, []))
    return {topic: READ}


def rules_scan(u):
    topic = u.topic("scan", VALUE)
    assert api_of(u.broker, u.account).get(f"/v1/rules/scan/{topic}")["findings"]
    return {topic: READ}


def import_(u):
    if "@" not in u.account.user:
        return {}  # Only namespaces share topics.
    exporter = make_tenant(u.broker, "zeta")
    with Client(exporter.connection()) as client:
        client.produced(client.create_topic("exported"), VALUE)
    with exporter.admin() as giver, admin_of(u.broker, u.owner) as taker, u.client() as client:
        giver.export_topic("exported", to="acme/prod")
        taker.import_topic("zeta/prod/exported", alias="imported")
        assert client.values("imported") == [VALUE]
    return {"imported": READ}


def bridge_out(u):
    """A consent is a token of the user who gave it."""
    if "@" in u.account.user:
        return {}
    topic = u.topic("bridge-out", VALUE)
    with (
        u.admin() as giver,
        ShippedBroker(u.broker.directory / "target") as target,
        admin_of(target) as admin,
    ):
        consent = giver.allow_bridge("out", topics=[topic])
        login = u.broker.connection(
            account=Account(f"rivven-token:{consent['token_id']}", consent["kafka_password"])
        )
        file = login.with_mechanism("SCRAM-SHA-256").librdkafka_file(target.directory / "source.properties")
        admin.create_bridge("out", file, topics=[topic])
        with Client(target.connection()) as client:
            target.until(lambda: client.fetch(topic, 0).high_watermark > 0)  # -1 until the partition exists
        target.stop()  # A bridge is no principal. Its copies are recorded each minute, and at a stop.
        rows = json.loads(trail.rivven_audit("report", trail.log_of(target), "--json"))["topics"]
        assert [(row["topic"], row["principal"]) for row in rows if row[WROTE]] == [(topic, "bridge:out")]
    return {topic: READ}


DRIVERS = {
    "produce": produce,
    "transaction": transaction,
    "console produce": console_produce,
    "cache put": cache_put,
    "http batch": http_batch,
    "http value": http_value,
    "transform input": transform,
    "transform output": transform,
    "dead letter in": dead_letters,
    "dead letter out": dead_letters,
    "console forced redrive": console_forced_redrive,
    "fetch": fetch,
    "share group": share_group,
    "delayed job": job,
    "retried job": job,
    "console search": console_search,
    "console view as": console_view_as,
    "cache get": cache_get,
    "http read": http_read,
    "rules test": rules_test,
    "rules scan": rules_scan,
    "import": import_,
    "bridge out": bridge_out,
    "bridge in": bridge_out,
    "bridge in, with the same rule at the source": bridge_out,
}

NOT_DRIVEN = {
    "source": "It is a Kafka producer with transactions, like the runner of a transform.",
    "fetch from the bucket": "It is a Fetch, which is authorized before the log is read.",
    "log dump": "It reads files, without a broker or a principal.",
    "objects in the bucket": "They are read at the bucket, without a broker or a principal.",
    "restore": "No principal reads or writes: it is a change, with its own lines.",
    "undone deletion": "No principal reads or writes: it is a change, with its own lines.",
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with (
        ShippedBroker(tmp_path_factory.mktemp("busy"))
        .patch(SMALL_ROOM, after_imports=True)
        .unharmed() as running
    ):
        yield running


@pytest.mark.parametrize("in_tenant", [False, True])
def test_report_names_each_topic_that_a_busy_user_has_read_or_written_in_any_way(
    broker, monkeypatch, in_tenant
):
    assert sorted([*DRIVERS, *NOT_DRIVEN]) == sorted(WAYS), "a new way needs a driver here"
    user = Busy(broker, make_tenant(broker, "acme").account() if in_tenant else broker.admin, monkeypatch)
    wanted = {}
    for drive in dict.fromkeys(DRIVERS.values()):
        user.use_up_its_lines()
        wanted |= drive(user)
    with admin_of(broker, user.owner) as admin:
        report = admin.audit_report()
    rows = [row for row in report["topics"] if row["principal"] == "user:busy"]
    found = {(row["topic"], use) for row in rows for use in (READ, WROTE) if row[use]}
    assert set(wanted.items()) - found == set()
    assert report["verdict"] == "intact"

    def is_unnamed(event):
        return event["resource"] == "topic:*" and bool(event["tenant"]) == in_tenant

    for action in "describe", "consume":  # The user was really beyond its limits.
        trail.wait_for(broker, lambda event, action=action: is_unnamed(event) and event["action"] == action)


def test_first_write_has_room_in_a_tenants_queue_that_other_events_have_filled(tmp_path):
    full = "from rivven.features.tenants.audit import writer\n"
    full += "writer.TENANT_EVENTS_MAX, writer.LINGER_SECONDS = 20, 3600"
    with ShippedBroker(tmp_path).patch(full, after_imports=True) as broker:
        acme = make_tenant(broker, "acme")
        with Client(acme.connection()) as client, acme.admin() as admin:
            client.create_topic("salaries")
            client.metadata(*(f"made-up-{number}" for number in range(50)))
            client.produced("salaries", VALUE)
            report = admin.audit_report()
    assert [row["topic"] for row in report["topics"] if row[WROTE]] == ["salaries"]
    assert "events were dropped" in [gap["reason"] for gap in report["gaps"]]
