"""`rivven group` for share and streams groups, their settings, and their dead letters."""

import json
import signal
from contextlib import closing

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer, TopicPartition

from rivven.records.batch import Record, build_batch
from rivven.types import Operation, ResourceType
from rivven_client.failures import ClientFailed, NotAllowed, Unavailable
from rivven_client.jobs.redrive import Redrive, Stuck
from tests.conformance.client import Client, fresh, now_ms, read_all
from tests.conformance.fetch_promises import delete_records
from tests.conformance.sharing import ACCEPT, REJECT, Sharer, configure, send_dead_letters
from tests.conformance.streaming import Thread, part
from tests.conformance.transactional import Transactional
from tests.features.dead_letters.queues import copies, reject_all
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, spawn
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of, make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

SETTINGS = {
    "group.share.heartbeat.interval.ms": 500,
    "group.streams.initial.rebalance.delay.ms": 0,
    "log.retention.check.interval.ms": 100,
}


class Queue:
    """A topic, a group of the same name, and a dead-letter topic."""

    def __init__(self, broker, kafka, admin, account=None):
        self.broker, self.kafka, self.admin, self.account = broker, kafka, admin, account
        self.name = kafka.create_topic()
        self.dead = kafka.create_topic(f"dlq.{self.name}", errors_deadletterqueue_group_enable="true")

    def run(self, *words, code=0):
        done = rivven_as(self.broker, self.account, *words, "-o", "json")
        assert done.returncode == code, done.stderr
        self.said = done.stderr
        return json.loads(done.stdout or "{}")

    def group(self, verb, *words, code=0):
        return self.run("group", verb, self.name, *words, code=code)

    def redrive(self, *words, code=0):
        shown = self.group("redrive", "--topic", self.name, "--from", self.dead, "-y", *words, code=code)
        return {key: count for key, count in shown.items() if type(count) is int and count}

    def begin(self):
        return Redrive(self.admin.connection, self.name, self.name, self.dead)

    def letters(self, *offsets, copy=None, age_ms=0, into=0, **forged):
        def headers(offset):
            facts = {"topic": self.name, "partition": 0, "offset": offset, "group": self.name} | forged
            return [(f"__dlq.errors.{key}", str(value).encode()) for key, value in facts.items()]

        made = [
            Record(n, now_ms() - age_ms, copy and b"k", copy, headers(at)) for n, at in enumerate(offsets)
        ]
        assert self.kafka.produce(self.dead, bytes(build_batch(made)), partition=into).error_code == 0

    def values(self, offset):
        return self.kafka.values(self.name, offset)

    def mask(self, topic, when):
        config = {"when": when, "fields": ["card"]}
        self.admin.add_data_rules([{"name": topic, "topics": [topic], "type": "MaskField", "config": config}])


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with PlainLoginBroker(tmp_path_factory.mktemp("broker"), settings=SETTINGS).unharmed() as broker:
        yield broker


@pytest.fixture
def queue(server):
    with Client(server.connection()) as kafka, admin_of(server) as admin:
        yield Queue(server, kafka, admin)


def test_group_commands_manage_a_share_group_from_configuration_to_deletion(queue):
    name, key = queue.name, "share.auto.offset.reset"
    planned = queue.group("alter", "--set", f"{key}=earliest", "--dry-run")
    assert planned == [{"setting": key, "before": "latest", "after": "earliest"}]
    queue.group("alter", "--set", f"{key}=soon", code=16)
    queue.group("alter", "--set", f"{key}=earliest")
    assert queue.group("describe")["settings"] == {key: "earliest"}
    queue.kafka.produced(name, b"a", b"b", b"c", b"d")
    member = Sharer(queue.kafka, name)
    assert member.wait() and member.acknowledge((0, 0, ACCEPT), (2, 2, ACCEPT)) == 0
    row = {"name": name, "group": name, "state": "stable", "kind": "share"}
    assert row in queue.run("group", "list")
    shown = queue.group("describe")
    assert [each["partitions"] for each in shown["members"]] == [[f"{name}-0"]]
    assert [(each["committed"], each["end"], each["lag"]) for each in shown["offsets"]] == [(1, 4, 2)]
    assert member.beat().error_code == 0
    queue.run("topic", "delete", name, "--dry-run")
    assert f"the group {name} is reading {name}" in queue.said
    queue.group("reset-offsets", "--to-latest", "-y", code=16)
    queue.group("delete", "--dry-run", code=16)
    member.beat(member_epoch=-1)
    queue.group("reset-offsets", "--shift-by", "2", "-y")
    assert member.progress() == (3, 1)
    assert (queue.admin.reset_group(name, name), member.progress()) == ({0: 0}, (0, 4))
    queue.admin.alter_group(name, removed=[key])
    assert queue.admin.group_settings(name, defaults=True)[key] == "latest"
    queue.group("delete", "-y")
    queue.group("describe", code=13)
    odd = "../a b%2F?ü"
    queue.run("group", "reset-offsets", odd, "--share", "--topic", name, "--to-latest", "-y")
    assert queue.admin.group(odd).kind == "share"
    assert odd in [each.group for each in queue.admin.groups(all_kinds=True)]


def test_an_unusable_dead_letter_topic_gets_a_warning(queue):
    for topic, words in [(queue.dead, []), ("dlq.none", ["is created"]), (queue.name, ["'dlq.'", " has "])]:
        queue.group("alter", "--set", f"errors.deadletterqueue.topic.name={topic}")
        assert all(word in line for word, line in zip(words, queue.said.splitlines(), strict=True))


def test_dry_runs_refuse_while_a_share_groups_dead_letters_are_unwritten(queue):
    name = queue.name
    settings = {"share.auto.offset.reset": "earliest", "errors.deadletterqueue.topic.name": "dlq.missing"}
    queue.admin.alter_group(name, settings)
    queue.kafka.produced(name, b"a")
    member = Sharer(queue.kafka, name)
    assert member.wait() and member.acknowledge((0, 0, REJECT)) == 0
    member.beat(member_epoch=-1)
    for words in (["delete"], ["reset-offsets", "--to-latest"]):
        queue.group(*words, "--dry-run", code=16)
        assert "unwritten dead letters" in queue.said
    with pytest.raises(ClientFailed):
        queue.admin.delete_group(name)


def test_group_commands_recognise_a_streams_group_without_a_flag(queue):
    name = queue.name
    queue.kafka.produced(name, *[b"x"] * 10)
    thread = Thread(queue.kafka, name, part(name))
    assert thread.join() == 0
    thread.wait_for(1)
    assert thread.commit(queue.kafka.topic_id(name), 0, thread.epoch) == 0
    assert [row["kind"] for row in queue.run("group", "list") if row["group"] == name] == ["streams"]
    shown = queue.group("describe")
    assert (shown["kind"], len(shown["members"]), shown["offsets"][0]["lag"]) == ("streams", 1, 3)
    assert thread.beat(member_epoch=-1) == 0
    queue.group("reset-offsets", "--to-earliest", "-y")
    assert queue.admin.group(name).offsets[0].lag == 10
    queue.group("delete", "-y")


def test_dead_letter_redrive_resends_a_tenants_rejected_job_once_with_its_headers(server):
    tenant, headers = make_tenant(server, fresh()), [("trace", b"\xff"), ("trace", None)]
    with Client(tenant.connection()) as kafka, tenant.admin() as admin:
        queue = Queue(server, kafka, admin, tenant.account())
        name, settings = queue.name, {"group.id": queue.name, "share.acknowledgement.mode": "explicit"}
        queue.group("redrive", "--topic", name, code=13)
        admin.alter_group(
            name, {"share.auto.offset.reset": "earliest", "errors.deadletterqueue.topic.name": queue.dead}
        )
        kafka.produce(name, bytes(build_batch([Record(0, now_ms(), b"k", b"job", headers)])))
        with ShareConsumer(tenant.connection().librdkafka() | settings) as consumer:
            consumer.subscribe([name])
            (job,) = until(lambda: list(consumer.poll(0.2)))
            consumer.acknowledge(job, AcknowledgeType.REJECT)
            consumer.commit_sync()
            until(lambda: kafka.values(queue.dead))
            runs = [queue.group("redrive", "--topic", name, word) for word in ("--dry-run", "-y", "-y")]
            assert ([run["sent"] for run in runs], queue.values(1)) == ([1, 1, 0], [b"job"])
            (job,) = until(lambda: list(consumer.poll(0.2)))
            assert (job.offset(), job.key(), job.headers()) == (1, b"k", headers)


def test_redrive_does_not_trust_the_origin_claimed_by_a_forged_dead_letter(queue):
    other = queue.kafka.create_topic()
    queue.kafka.produced(other, b"secret")
    queue.kafka.produced(queue.name, b"a", b"b", b"c", b"d")
    queue.run("topic", "trim", queue.name, "--offset", "2", "-y")
    queue.letters(0, copy=b"a")
    queue.letters(1, 2, 2, -1, "9" * 19, "9" * 5000)
    queue.letters(0, topic=other)
    queue.letters(0, topic=other, copy=b"forged")
    queue.letters(3, group="another")
    assert queue.redrive(code=16) == {} and "a trim or shredding" in queue.said
    assert queue.redrive("--force", code=13) == {"sent": 1, "gone": 1}
    assert queue.redrive(code=13) == {"gone": 1}
    assert queue.redrive("--skip", code=13) == {
        "sent": 1,
        "duplicate": 1,
        "other": 3,
        "gone": 2,
        "invalid": 2,
    }
    assert "has no record at offset 1" in queue.said
    assert not read_all(queue.kafka.fetch(queue.name, 4).records)[0].headers
    queue.letters(3, 99, copy=b"forged")
    queue.letters(3, age_ms=3_600_000)
    assert queue.redrive(code=16) == {} and "differs" in queue.said
    assert queue.redrive("--force", "--dry-run") == {"sent": 2, "duplicate": 1}
    assert queue.redrive("--skip") == {"skipped": 3}
    assert (queue.values(4), queue.kafka.values(other)) == ([b"a", b"c"], [b"secret"])


def test_redrive_warns_of_dead_letters_that_were_deleted_before_it_sent_them_back(queue):
    queue.kafka.produced(queue.name, b"a", b"b", b"c", b"d")
    queue.letters(0)
    assert queue.redrive() == {"sent": 1}
    queue.letters(1, 2, 3)
    delete_records(queue.kafka, queue.dead, 3)
    assert queue.redrive() == {"sent": 1}
    assert f"2 letters of {queue.dead}-0" in queue.said
    assert queue.begin().deletion_notes == []


@pytest.mark.nightly
def test_redrive_stops_at_a_dead_letter_without_headers_until_it_is_skipped(queue):
    queue.kafka.produced(queue.dead, b"no headers")
    assert queue.redrive(code=16) == queue.redrive("--force", code=16) == {"invalid": 1}
    assert (queue.redrive("--skip"), queue.redrive()) == ({"invalid": 1}, {})


def test_dead_letter_redrive_respects_a_tombstone_written_during_the_run(queue):
    def write(key, value):
        assert not queue.kafka.produce(
            queue.name, bytes(build_batch([Record(0, now_ms(), key, value, [])]))
        ).error_code

    queue.admin.alter_topic(queue.name, {"cleanup.policy": "compact"})
    for key, value in (b"stays", None), (b"stays", b"a"), (b"erased", b"b"):
        write(key, value)
    queue.letters(1, 2)
    begun = queue.begin()
    write(b"erased", None)
    with pytest.raises(Stuck, match=r"offset 1 .* tombstone"):
        list(begun.run())
    assert queue.values(4) == [b"a"]
    assert (queue.redrive("--force"), queue.values(4)) == ({"sent": 1}, [b"a", b"b"])


@pytest.mark.parametrize("erasure", ["trim", "", "trim after the expiry", "new topic"])
@pytest.mark.nightly_variants
def test_redrive_resends_a_dead_letters_copy_only_if_retention_alone_removed_the_original_job(queue, erasure):
    name, kafka = queue.name, queue.kafka
    assert send_dead_letters(kafka, name, queue.dead) == 0
    kafka.produced(name, b"job")
    assert copies(reject_all(kafka, name))
    if erasure == "trim":
        queue.run("topic", "trim", name, "--all", "-y")
    elif erasure == "new topic":
        queue.admin.delete_topic(name)
        kafka.produced(kafka.create_topic(name), b"another")
    queue.admin.alter_topic(name, {"retention.ms": "1"})
    until(lambda: kafka.list_offset(name, -2).offset == 1)
    queue.admin.alter_topic(name, removed=["retention.ms"])
    if erasure == "trim after the expiry":
        queue.admin.connection.admin().delete_records([place := TopicPartition(name, 0, 1)])[place].result()
    if erasure:
        assert queue.redrive(code=16) == {} and "a trim or shredding" in queue.said
    assert (queue.redrive(*["--force"] * bool(erasure)), queue.values(1)) == ({"sent": 1}, [b"job"])


@pytest.mark.nightly
def test_dead_letter_redrive_resends_a_delayed_job_with_its_due_time_or_only_with_force(queue):
    name, kafka, headers = queue.name, queue.kafka, [("rivven-not-before-ms", b"9000000000000")]
    assert send_dead_letters(kafka, name, queue.dead) == configure(kafka, name, jobs_enable="true") == 0
    assert not kafka.produce(
        name, bytes(build_batch([Record(0, now_ms(), None, b"job", headers)]))
    ).error_code
    member = Sharer(kafka, name)
    assert until(lambda: member.fetch() or kafka.values(queue.dead)) == [b"job"]
    assert queue.redrive() == {"sent": 1} and read_all(kafka.fetch(name, 1).records)[0].headers == headers
    assert until(lambda: member.fetch() or kafka.values(queue.dead, 1)) == [b"job"]
    queue.admin.alter_topic(name, {"retention.ms": "1"})
    until(lambda: kafka.list_offset(name, -2).offset == 2)
    queue.admin.alter_topic(name, removed=["retention.ms"])
    assert queue.redrive(code=16) == {} and "without the delay" in queue.said
    assert (queue.redrive("--force"), member.wait()) == ({"sent": 1}, [(b"job", 1)])


@pytest.mark.nightly
def test_dead_letter_redrive_resumes_where_the_last_run_stopped(queue, monkeypatch):
    monkeypatch.setattr("rivven_client.jobs.redrive.LETTERS_AT_ONCE", 2)
    values = [b"a", b"b", b"c", b"d", bytes(range(256)), b"f"]
    queue.kafka.produced(queue.name, *reversed(values))
    queue.letters(5, 4, 3, 2, 1, 0)
    late = queue.begin()
    with closing(queue.begin().run()) as outcomes:
        assert [next(outcomes).result for _ in range(3)] == ["sent"] * 3
    with pytest.raises(Unavailable, match="another redrive"):
        list(late.run())
    queue.admin.alter_topic(queue.name, {"max.message.bytes": "200"})
    assert queue.redrive(code=16) == {"sent": 1} and "refuses its record" in queue.said
    queue.admin.alter_topic(queue.name, removed=["max.message.bytes"])
    assert (queue.redrive(), queue.values(6)) == ({"sent": 2}, values)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("number", "repeated"), [(signal.SIGINT, 0), (signal.SIGTERM, 0), (signal.SIGKILL, 200)]
)
def test_dead_letter_redrive_interrupted_by_a_signal_loses_nothing(queue, server, tmp_path, number, repeated):
    name, kafka, values = queue.name, queue.kafka, [b"%d" % n for n in range(700)]
    for topic in (name, queue.dead):
        queue.admin.add_partitions(topic, 3)
    for index in range(3):
        kafka.produced(name, *values, partition=index)
        queue.letters(*range(700), partition=index, into=2 - index)
    file = server.connection().librdkafka_file(tmp_path / "client.properties")
    command = [RIVVEN, "--command-config", file, "--admin-url", server.admin_url(), "group", "redrive", name]
    with (tmp_path / "log").open("w") as log:
        process = spawn([*command, "--topic", name, "--from", queue.dead, "-y"], log)
        until(lambda: kafka.fetch(name, 700, partition=2).high_watermark > 950)
        process.send_signal(number)
        assert process.wait(60) in (130, -signal.SIGKILL), (tmp_path / "log").read_text()
    assert queue.redrive()["sent"] and queue.redrive() == {}
    for index in range(3):
        sent = kafka.values(name, 700, partition=index)
        assert set(sent) == set(values) and len(sent) <= 700 + repeated


def test_dead_letter_redrive_sends_only_committed_records(queue):
    producer = Transactional(queue.kafka)
    assert producer.init() == producer.send(queue.name, b"aborted") == 0
    queue.letters(0)
    with pytest.raises(Unavailable, match="open transaction"):
        list(queue.begin().run())
    assert producer.end(commit=False) == 0
    producer.wait_for("CompleteAbort")
    assert queue.redrive(code=13) == {"gone": 1}


def test_dead_letter_redrive_needs_topic_rights_and_refuses_masked_records(queue, server):
    name, card = queue.name, b'{"card":"4111"}'
    queue.kafka.produced(name, card)
    queue.letters(0)
    user = queue.account = queue.kafka.create_user()
    for topic in (name, queue.dead):
        queue.kafka.allow(user.user, Operation.READ, ResourceType.TOPIC, topic)
    queue.kafka.allow(user.user, Operation.READ, ResourceType.GROUP, f"{name}.redrive.{name}")
    assert queue.redrive("--dry-run", code=12) == {} and "to write" in queue.said
    queue.kafka.allow(user.user, Operation.WRITE, ResourceType.TOPIC, name)
    with admin_of(server, user) as own:
        assert own.groups(all_kinds=True) == []
        begun = Redrive(own.connection, name, name, queue.dead)
        queue.mask(name, "read")
        with pytest.raises(NotAllowed, match="without masks"):
            list(begun.run())
    assert queue.redrive("--force", "--skip", code=12) == {} and "masked" in queue.said
    queue.admin.create_role(name, {f"rule:{name}": ["unmask"]})
    queue.admin.grant(name, f"user:{user.user}")
    assert queue.redrive() == {"sent": 1}
    with Client(server.connection(account=user)) as reader:
        assert reader.values(name) == [card, card]
    queue.mask(name, "write")
    assert queue.redrive(code=16) == {} and "masked on write" in queue.said
    queue.mask(queue.dead, "read")
    assert queue.redrive("--force", code=12) == {}


@pytest.mark.cluster
@pytest.mark.nightly
def test_group_commands_work_through_any_cluster_node(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        cluster.wait_whole()
        with cluster.client(1) as kafka, admin_of(cluster[1]) as admin:
            queue = Queue(cluster[1], kafka, admin)
            queue.run("produce", queue.name, "a", "b", "c")
            queue.run("consume", queue.dead, "--exit-at-end")
            for node in (1, 2, 3):
                queue.broker = cluster[node]
                with cluster.client(cluster.leader(queue.dead, 0)) as queue.kafka:
                    queue.letters(node - 1)
                assert queue.redrive() == {"sent": 1}
                queue.group("reset-offsets", "--share", "--topic", queue.name, "--to-earliest", "-y")
                assert queue.group("describe")["offsets"][0]["lag"] == 3 + node
                assert [row["kind"] for row in queue.run("group", "list")] == ["share", "share"]
