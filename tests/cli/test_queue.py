"""A work queue from the command, from `rivven apply` and from the fixture, against the shipped broker."""

import json
import re
from pathlib import Path

import pytest
import yaml
from confluent_kafka import TopicPartition

from rivven.testing import Broker
from rivven_client import sync
from rivven_client.admin.security import Rule
from rivven_client.jobs.queues import create_queue
from tests.conformance.client import fresh
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of, make_tenant, rivven_as
from tests.shipped.waiting import until
from tests.shipped.workers import login_of, working

pytestmark = pytest.mark.slow

LETTERS = "errors.deadletterqueue.topic.name"
TAKES_LETTERS = {"errors.deadletterqueue.group.enable": "true"}
KEEPING = {"cleanup.policy": "delete", "retention.ms": "2592000000", "retention.bytes": "-1"}
EXTRA = {
    "storage": {"encryption": {"enabled": True}},
    "auth": {"scram": {"iterations": 4096}},
    "tenants": {"topic_limits": {"retention.ms": {"max": 86_400_000 * 2}}},
}
SETTINGS = {"log.retention.bytes": 1 << 30, f"{LETTERS}.prefix": "dead-", "offsets.topic.num.partitions": 1}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with PlainLoginBroker(
        tmp_path_factory.mktemp("queues"), settings=SETTINGS, extra=EXTRA
    ).unharmed() as started:
        yield started


@pytest.fixture
def admin(broker):
    with admin_of(broker) as opened:
        yield opened


def run(broker, line, code=0, account=None, file=None):
    done = rivven_as(broker, account, *line.split(), input=file and json.dumps(file))
    assert done.returncode == code, done.stdout + done.stderr
    return done


def settings(admin, topic):
    return admin.topic(topic).settings


def remove_jobs(admin, topic, before):
    """Moves the start of the topic's first partition, as retention does."""
    [asked] = admin.connection.admin().delete_records([TopicPartition(topic, 0, before)]).values()
    admin.connection.result(asked)


def test_queue_create_command_sets_safe_defaults_and_is_idempotent(broker, admin):
    line = f"queue create {(name := fresh())} --set max.message.bytes=2MiB --set retention.ms=1d"
    assert f"would create topic dead-{name}" in run(broker, f"{line} --dry-run").stdout
    assert not run(broker, line).stderr
    large = {"max.message.bytes": "2097152"}
    assert settings(admin, name).items() >= (KEEPING | large | {"retention.ms": "86400000"}).items()
    assert settings(admin, f"dead-{name}").items() >= (KEEPING | large | TAKES_LETTERS).items()
    assert admin.group_settings(name).items() >= {
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
        ("share.jobs.enable", "true"),
        ("errors.deadletterqueue.copy.record.enable", "true"),
        (LETTERS, f"dead-{name}"),
    }
    again = run(broker, line)
    assert "exists already" in again.stdout and not again.stderr


def test_queue_create_command_keeps_existing_settings_and_warns_of_their_risks(broker, admin):
    admin.create_topic(name := fresh(), partitions=1, settings={"cleanup.policy": "compact,delete"})
    admin.create_topic(letters := f"dead-old-{name}", settings={"encryption.enabled": "false"})
    admin.alter_group(name, {"share.isolation.level": "read_uncommitted", LETTERS: letters})
    before = settings(admin, name), admin.group_settings(name)
    assert "takes no dead letters" in run(broker, f"queue create {name}", 16).stderr
    assert admin.group_settings(name) == before[1]
    admin.alter_topic(letters, TAKES_LETTERS)
    said = run(broker, f"queue create {name} --partitions 2").stderr
    for risk in ("own partitions", "is compacted", "after 7 days", "is full", "aborted", "not encrypted"):
        assert risk in said
    assert settings(admin, name) == before[0]
    assert admin.group_settings(name)["share.isolation.level"] == "read_uncommitted"
    assert admin.group_settings(name).get("errors.deadletterqueue.copy.record.enable") != "true"


@pytest.mark.nightly_variants
@pytest.mark.parametrize("wrong", ["{name} --set retention.ms=soon", "{name} -r 2", "{name}" + "x" * 230])
def test_refused_queue_create_command_creates_nothing(broker, admin, wrong):
    name = fresh().ljust(17, "x")[-17:]
    before = admin.topics()
    run(broker, f"queue create {wrong.format(name=name)} --group {name}", 16)
    assert admin.topics() == before and not admin.group_settings(name).get(LETTERS)


def test_queue_create_command_works_with_documented_rights_and_refuses_a_consumer_group_name(broker, admin):
    def allow(kind, resource, *operations):
        admin.add_rules(
            *(Rule(f"User:{name}", "*", kind, resource, "literal", each, "allow") for each in operations)
        )

    user = Account(name := fresh(), "Wonder-land 42!")
    admin.put_user(user.user, user.password)
    allow("group", name, "describe", "describe-configs", "alter-configs")
    for topic in (name, f"dlq.{name}"):  # It may not see the broker's prefix.
        allow("topic", topic, "create", "describe", "describe-configs")
    assert "you may not produce" in run(broker, f"queue create {name}", 12, user).stderr
    allow("topic", f"dlq.{name}", "write")
    said = run(broker, f"queue create {name}", account=user).stderr
    assert "wait until you may read" in said and "leave no dead letter: that needs Read on both" in said
    admin.reset_group(readers := fresh(), name)
    assert "is a consumer group" in run(broker, f"queue create {name} --group {readers}", 16).stderr


def test_queue_create_command_respects_a_tenants_retention_limit_and_topic_quota(broker):
    tenant = make_tenant(broker, "small", quotas={"topics": 3})
    alice = tenant.account()
    assert "jobs drops jobs after 2 days" in run(broker, "queue create jobs", account=alice).stderr
    run(broker, "queue create other --set retention.ms=3d", 16, alice)
    refusal = run(broker, "apply -f -", 16, alice, {"queues": [{"name": "more"}]}).stderr
    assert "would have 4 topics" in refusal
    said = run(broker, "queue create more", 16, alice).stderr
    assert "half made: it has topic dead-more and the settings of group more" in said


def test_queue_can_be_declared_with_apply_and_exported(broker):
    first, second = (make_tenant(broker, name).account() for name in ("first", "second"))

    def apply(file, words="", code=0, account=first):
        done = run(broker, f"apply -f - --name set {words}", code, account, file)
        return done.stdout + done.stderr

    queue = {"name": "mails", "partitions": 1}
    assert "+ queue mails" in apply({"queues": [queue]})
    queue |= {"partitions": 2, "config": {"retention.ms": "1d"}}
    queue |= {"group_config": {"share.record.lock.duration.ms": "45s"}}
    assert "partitions: 1 -> 2" in apply({"queues": [queue]})
    assert "no changes" in apply({"queues": [queue]})
    assert "is also at" in apply({"queues": [queue], "topics": [{"name": "mails"}]}, code=16)
    assert "no changes" in apply({"queues": []}, "--prune --allow-delete topics")
    file = yaml.safe_load(run(broker, "export", account=first).stdout)
    assert file["queues"][0]["group_config"]["share.record.lock.duration.ms"] == "45000"
    file = {section: file[section] for section in ("topics", "queues")}
    assert "no changes" in apply(file)
    apply(file, account=second)
    assert yaml.safe_load(run(broker, "export", account=second).stdout).items() >= file.items()


def test_documented_work_queue_test_passes_and_the_fixture_creates_queues_for_tenants():
    page = (Path(__file__).parents[2] / "docs/use/work-queue.md").read_text(encoding="utf-8")
    [source] = [each for each in re.findall(r"```python\n(.*?)```", page, re.DOTALL) if "pytest" in each]
    exec(source, names := {})
    tenants = {"acme": {"queues": {"jobs": "workers"}}}
    with Broker(queues=["mails"], users={"shop": "any"}, tenants=tenants) as broker:
        names["test_a_mail_is_sent"](broker)
        broker.reset()
        names["test_a_mail_is_sent"](broker)
        login = broker.settings_for("rivven", namespace="acme/default")
        with sync.Producer(**login) as producer:
            producer.send("jobs", b"fails")
        worker = sync.Worker("jobs", group="workers", handler=lambda _: 1 / 0, retry_after_s=0, **login)
        worker.run(until_empty=True)
        assert [each.value for each in broker.records("dlq.jobs", namespace="acme/default")] == [b"fails"]


def test_jobs_removed_before_the_first_worker_show_as_lost_and_become_dead_letters(broker, admin):
    run(broker, f"queue create {(name := fresh())} --partitions 1")
    with sync.Producer(**login_of(broker)) as producer:
        for number in range(5):
            producer.send(name, b"%d" % number)
    assert admin.group(name).jobs.waiting == 5
    remove_jobs(admin, name, 3)
    run(broker, f"queue create {name}")  # A second run must not move the start past the lost jobs.
    jobs = admin.group(name).jobs
    assert (jobs.waiting, jobs.lost) == (2, 3)
    assert "before they ran, as by retention: 3" in run(broker, f"group describe {name}").stderr
    done = []
    with working(name, done.append, **login_of(broker)):
        until(lambda: len(done) == 2 and admin.group(name).jobs.dead == 1)  # One letter names all three.
    assert admin.group(name).jobs.lost == 0


def test_jobs_in_an_added_partition_count_as_waiting_lag_and_lost_before_any_fetch(broker, admin):
    create_queue(admin.connection, name := fresh(), partitions=1)
    run(broker, f"topic add-partitions {name} 2")
    with sync.Producer(**login_of(broker)) as producer:
        for number in range(3):
            producer.send(name, b"%d" % number, partition=1)
    group = admin.group(name)
    assert (group.jobs.waiting, [each.lag for each in group.offsets]) == (3, [0, 3])
    run(broker, f"topic trim {name} --all -y")
    jobs = admin.group(name).jobs
    assert (jobs.waiting, jobs.lost) == (0, 3)


def test_delayed_and_retrying_jobs_count_as_lost_once_their_records_are_removed(broker, admin):
    create_queue(admin.connection, name := fresh(), partitions=1)
    with sync.Producer(**login_of(broker)) as producer:
        producer.send(name, b"delayed", delay=3600)
        producer.send(name, b"fails")
        producer.send(name, b"delayed for longer", delay=7200)

    def counts():
        jobs = admin.group(name).jobs
        return jobs.delayed, jobs.retrying, jobs.lost

    with working(name, lambda _: 1 / 0, retry_after_s=600, **login_of(broker)):
        until(lambda: counts() == (2, 1, 0))
    first_due_ms = admin.group(name).jobs.next_due_ms
    remove_jobs(admin, name, 2)
    assert counts() == (1, 0, 2)
    assert admin.group(name).jobs.next_due_ms > first_due_ms
    remove_jobs(admin, name, 3)
    group = admin.group(name)
    assert (counts(), group.jobs.next_due_ms, group.offsets[0].lag) == ((0, 0, 3), None, 0)


def test_queue_on_an_existing_topic_starts_at_its_oldest_record_and_counts_no_earlier_loss(broker, admin):
    admin.create_topic(name := fresh(), partitions=1)
    with sync.Producer(**login_of(broker)) as producer:
        for number in range(3):
            producer.send(name, b"%d" % number)
    remove_jobs(admin, name, 2)
    create_queue(admin.connection, name)
    jobs = admin.group(name).jobs
    assert (jobs.waiting, jobs.lost) == (1, 0)
