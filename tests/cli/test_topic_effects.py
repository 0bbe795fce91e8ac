"""Commands say what a change of topics would destroy or skip, before they ask and before they act."""

import os
import pty
import shlex
import subprocess
from contextlib import closing

import pytest
from confluent_kafka import Consumer

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal, quick_broker
from tests.conformance.client import Client, now_ms
from tests.shipped.broker import NO_RETENTION_CHECK, RIVVEN
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {**NO_RETENTION_CHECK, "delete.topic.grace.ms": DAY_MS, "log.retention.hours": 48}
    with quick_broker(tmp_path_factory.mktemp("effects"), settings) as started:
        yield started


@pytest.fixture
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def rivven(broker):
    return Terminal(broker)


def aged_topic(kafka):
    """Creates a topic that keeps 14 days. It has 3 records of five days ago, and 2 of an hour ago."""
    topic = kafka.create_topic(retention_ms=str(14 * DAY_MS))
    kafka.produced(topic, *[b"v"] * 5, timestamps=[now_ms() - 5 * DAY_MS] * 3 + [now_ms() - 3_600_000] * 2)
    return topic


def answer_on_a_terminal(broker, line, answer):
    """Runs a command on a terminal, answers its question, and returns what it has shown before that."""
    login = broker.connection().librdkafka_file(broker.directory / "person.properties")
    command = [RIVVEN, "--command-config", login, "--timeout", "90", *shlex.split(line)]
    ours, its = pty.openpty()
    with (
        open(ours, "r+b", buffering=0) as screen,
        subprocess.Popen(command, stdin=its, stdout=its, stderr=its) as process,
    ):
        os.close(its)
        try:
            shown = b""
            while b"[y/N]" not in shown:
                shown += (more := screen.read(4096))
                assert more, shown
            screen.write(f"{answer}\n".encode())
            process.wait(120)
        finally:
            process.kill()
    return shown.decode()


def test_topic_alter_counts_what_it_would_delete_and_asks_only_a_person(broker, kafka, rivven, tmp_path):
    topic = aged_topic(kafka)

    def retention():
        return rivven.json(f"topic describe {topic}")["settings"]["retention.ms"]

    def warning(words):
        return rivven(f"topic alter {topic} {words} --dry-run").err

    everything = warning("--set retention.ms=30")
    assert "up to 5 records" in everything and "from 14 d to 30 ms" in everything
    assert "up to 3 records" in (reset := warning("--unset retention.ms")) and "to 2 d" in reset
    assert "no record now" in warning("--set retention.bytes=1GiB")
    assert "up to 5 records" in warning("--set retention.bytes=1")
    assert warning("--set retention.ms=30d --unset cleanup.policy") == ""
    (file := tmp_path / "shop.yaml").write_text(f"topics: [{{name: {topic}, config: {{retention.ms: 30}}}}]")
    assert everything in rivven(f"apply -f {file} --dry-run").err
    refused = rivven(f"topic alter {topic} --set retention.ms=30 --set segment.ms=0", Exit.REFUSED)
    assert "warning" not in refused.err

    assert "up to 5 records" in answer_on_a_terminal(
        broker, f"topic alter {topic} --set retention.ms=30", "n"
    )
    assert retention() == str(14 * DAY_MS)
    [effect] = rivven.json(f"topic alter {topic} --set retention.ms=1d")["effects"]
    assert (effect["kind"], effect["records"], retention()) == ("deletes", 3, str(DAY_MS))
    assert "only 30 ms" in rivven(f"topic create {topic}-new --set retention.ms=30").err


def test_new_queue_is_warned_of_a_retention_that_lost_its_unit(rivven, tmp_path):
    (file := tmp_path / "jobs.yaml").write_text("queues: [{name: brief, config: {retention.ms: 30}}]")
    for line in (f"apply -f {file} --dry-run", "queue create brief --set retention.ms=30"):
        assert "the topic brief keeps records for only 30 ms" in rivven(line).err


def test_adding_partitions_warns_where_keys_leave_their_values_behind(kafka, rivven, tmp_path):
    compacted = kafka.create_topic(cleanup_policy="compact")
    assert rivven(f"topic add-partitions {compacted} 2").err == ""
    assert rivven(f"topic add-partitions {aged_topic(kafka)} 2").err == ""
    kafka.produced(compacted, b"v")
    assert "keeps its old value" in rivven(f"topic add-partitions {compacted} 3").err
    assert "warning" not in rivven(f"topic add-partitions {compacted} 3", Exit.REFUSED).err

    rivven("cache create carts --ttl 1h")
    rivven("cache put carts ana tea")
    (file := tmp_path / "carts.yaml").write_text("topics: [{name: cache.carts, partitions: 2}]")
    for line in ("topic add-partitions cache.carts 2 --dry-run", f"apply -f {file}"):
        assert "loses the value of each key that moves" in rivven(line).err


def test_lower_limit_of_an_audit_trail_is_warned_of(broker, rivven, tmp_path):
    make_tenant(broker, "audited")
    (file := tmp_path / "tenant.yaml").write_text("tenants: [{name: audited, audit_days: 3}]")
    assert rivven("tenant alter audited --audit-days 90").err == ""
    for line in (f"apply -f {file} --dry-run", "tenant alter audited --audit-days 3"):
        assert "the audit trail of audited may lose lines" in rivven(line).err


def test_empty_name_from_an_unset_variable_is_refused(kafka, rivven):
    topic = aged_topic(kafka)
    for line in (
        "topic describe ''",
        "topic alter '' --set retention.ms=1",
        "topic trim '' --all --yes",
        f"topic delete {topic} '' --yes",
        "group reset-offsets idle --topic '' --to-latest --yes",
        f"group reset-offsets '' --topic {topic} --to-latest --yes",
    ):
        assert "must not be empty" in rivven(line, Exit.REFUSED).err
    assert not kafka.describe_topic(topic).error_code


def test_topic_trim_names_the_groups_that_would_skip_records(kafka, rivven):
    topic = aged_topic(kafka)
    assert kafka.commit("slow", topic, 1) == kafka.commit("fast", topic, 5) == 0
    rivven(f"group reset-offsets workers --share --topic {topic} --to-offset 2 --yes")
    for how in ("--dry-run", "--yes"):
        said = rivven(f"topic trim {topic} --offset 4 {how}").err
        assert "the group slow skips up to 3 unread records" in said and "fast" not in said
        assert "the group workers skips up to 2 unread records" in said
        rivven(f"topic trim __consumer_offsets --all -p 0 {how}", Exit.REFUSED)


def test_topic_delete_checks_every_topic_before_it_deletes_one(broker, kafka, rivven):
    topic, read = aged_topic(kafka), kafka.create_topic(deletion_protection="while_read")
    with closing(Consumer(broker.connection().librdkafka(group_id="reader"))) as consumer:
        consumer.subscribe([read])
        until(lambda: consumer.poll(0.05) is None and consumer.assignment())
        for other, code in {
            "typo": Exit.NOT_FOUND,
            read: Exit.REFUSED,
            "__consumer_offsets": Exit.REFUSED,
        }.items():
            for how in ("--dry-run", "--yes"):
                assert other in rivven(f"topic delete {topic} {other} {how}", code).err
    assert not kafka.describe_topic(topic).error_code
    assert rivven.json(f"topic delete {topic} {topic} --yes")["deleted"] == [topic]


def test_topic_delete_reports_what_it_has_deleted_before_a_late_refusal(kafka, rivven, monkeypatch):
    first, second = kafka.create_topic(), kafka.create_topic()
    # Somebody else deletes the second topic while the question waits for its answer.
    monkeypatch.setattr("rivven_cli.commands.topic.confirm", lambda *_: kafka.delete_topic(second))
    printed = rivven(f"topic delete {first} {second}", Exit.NOT_FOUND)
    assert f"deleted {first}\n" in printed.out and f"topic restore {first}" in printed.out
    assert second in printed.err and second not in printed.out


def test_topic_delete_warns_of_exports(broker):
    owner = Terminal(broker, make_tenant(broker, "acme", ("prod", "dev")).account())
    owner("topic create orders")
    owner("topic export orders --to acme/dev")
    for how in ("--dry-run", "--yes"):
        assert "is exported to acme/dev" in owner(f"topic delete orders {how}").err


def test_cluster_alter_warns_of_the_topics_that_inherit_a_shorter_default(tmp_path):
    with quick_broker(tmp_path, NO_RETENTION_CHECK) as broker, Client(broker.connection()) as kafka:
        rivven, own = Terminal(broker), aged_topic(kafka)
        kafka.produced(
            kafka.create_topic("heir"), b"old", b"new", timestamps=[now_ms() - 5 * DAY_MS, now_ms()]
        )
        Terminal(broker, make_tenant(broker, "acme").account())("topic create private")

        def retention():
            return rivven.json("topic describe heir --all-settings")["settings"]["retention.ms"]

        said = rivven("cluster alter --set log.retention.ms=1d --dry-run").err
        assert "the topic heir may lose up to 1 record now" in said and "1 topic not named" in said
        assert own not in said and "private" not in said and retention() == str(7 * DAY_MS)
        rivven("cluster alter --set log.retention.ms=soon --dry-run", Exit.REFUSED)
        assert rivven("cluster alter --set log.retention.ms=1d").err == said
        assert retention() == str(DAY_MS)
        broker.until(lambda: "the new defaults affect 2 topics" in broker.logged())
        for mistaken in ("retention.ms", "log.retention.hours"):
            refusal = rivven(f"cluster alter --unset {mistaken}", Exit.REFUSED).err
            assert "did you mean log.retention." in refusal
        assert "acme" in rivven("--tenant acme cluster alter --unset log.retention.ms", Exit.REFUSED).err
        assert rivven("cluster alter --set log.retention.ms=30d").err == ""
        assert "from 30 d to 7 d" in rivven("cluster alter --unset log.retention.ms").err


def test_commands_that_end_access_check_every_target_first(broker, kafka, rivven):
    user = kafka.create_user()
    with Client(broker.connection(account=user)):
        [live] = rivven.column(f"session list --principal {user.user}", "id")
        for how in ("--dry-run", "--yes"):
            rivven(f"session delete {live} 999999 {how}", Exit.NOT_FOUND)
        assert rivven.json(f"session delete {live} {live} --yes") == {"ended": [live]}
    rivven(f"role grant consumer user:{user.user}")
    rivven(f"role revoke consumer user:{user.user} user:typo", Exit.NOT_FOUND)
    assert user.user in rivven("role describe consumer").out

    owner = Terminal(broker, make_tenant(broker, "globex").account())
    owner("user create bob --generate")
    owner("rbac create role:r stream.subscribe stream:globex/prod/t")
    owner("rbac grant role:r user:bob")
    owner("rbac revoke role:r user:bob user:typo", Exit.NOT_FOUND)
    assert "bob" in owner("rbac list --groupings").out
