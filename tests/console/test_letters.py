"""The states of a queue's jobs and its dead letters: in the Admin API, the command, and the console."""

import json

import pytest

from rivven.protocol.messages import OffsetCommitRequest
from rivven.records.batch import Record, build_batch
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh, now_ms, read_all
from tests.conformance.sharing import REJECT, RELEASE, TAKES_LETTERS, Sharer, configure, send_dead_letters
from tests.conformance.transactional import Transactional, settled, worst
from tests.conformance.web import web_of
from tests.console.pages import HOSTILE, Console
from tests.console.visitor import Visitor
from tests.features.dead_letters.queues import queue, reject_all
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of, make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

SETTINGS = {
    "group.share.record.lock.duration.ms": 600_000,
    "group.share.max.record.lock.duration.ms": 600_000,
}
CARD = "4111-1111"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("letters"), settings=SETTINGS).unharmed() as running:
        yield running


@pytest.fixture(scope="module")
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture(scope="module")
def admin(broker):
    with admin_of(broker) as sdk:
        yield sdk


@pytest.fixture(scope="module")
def visitor(broker):
    return Visitor(web_of(broker))


def tell(kafka, name, note):
    kind, notes = OffsetCommitRequest, {"worker": "a" * 64, "notes": [note | {"delivery": 1}]}
    part = kind.OffsetCommitRequestPartition(committed_metadata=f"rivven-notes/1 {json.dumps(notes)}")
    topic = kind.OffsetCommitRequestTopic(name=name, partitions=[part])
    assert (
        worst(settled(kafka, 9, kind(group_id=name, generation_id_or_member_epoch=-1, topics=[topic]))) == 0
    )


def failed(kafka, *causes):
    """A queue whose jobs have become dead letters with these causes."""
    name = queue(kafka, *[b'{"card":"%s"}' % CARD.encode()] * len(causes))
    assert configure(kafka, name, jobs_enable="true") == 0
    member = Sharer(kafka, name)
    assert len(member.wait()) == len(causes)
    for offset, cause in enumerate(causes):
        tell(kafka, name, {"offset": offset, "verdict": "reject", "error": "ValueError", "text": cause})
    until(lambda: member.progress()[1] == 0)
    return name


def rejected(kafka, *records):
    kafka.create_topic(f"dlq.{(name := kafka.create_topic())}", **TAKES_LETTERS)
    assert send_dead_letters(kafka, name, f"dlq.{name}") == 0
    assert kafka.produce(name, bytes(build_batch(records))).error_code == 0
    member = reject_all(kafka, name)
    until(lambda: member.progress()[1] == 0)
    return name


def mask(admin, topic, when="read"):
    config = {"when": when, "fields": ["card"]}
    admin.add_data_rules([{"name": fresh(), "topics": [topic], "type": "MaskField", "config": config}])


def jobs(admin, name):
    """What is neither zero nor unknown, without the name of the dead-letter topic."""
    found = admin.api.get(f"/v1/groups/{name}")["jobs"]
    return {key: value for key, value in found.items() if value and key != "dead_letter_topic"}


def run_of(name, **options):
    return {"group": name, "topic": name, "source": f"dlq.{name}", **options}


def redrive(visitor, name, route="/group/redrive", **options):
    return visitor.do("POST", route, **run_of(name, **options))


def test_queue_statistics_count_each_job_in_exactly_one_state(broker, kafka, admin, visitor):
    name, due_ms = queue(kafka, *[b"job"] * 7), now_ms() + 3_600_000
    assert configure(kafka, name, jobs_enable="true") == 0
    later = Record(0, now_ms(), None, b"job", [("rivven-not-before-ms", b"%d" % due_ms)])
    kafka.produce(name, bytes(build_batch([later])))
    member = Sharer(kafka, name)
    assert member.wait() and not member.fetch() and member.acknowledge((0, 0, REJECT), (1, 1, RELEASE)) == 0
    tell(kafka, name, {"offset": 2, "verdict": "release", "pause_ms": 7_200_000})
    kafka.produced(name, *[b"job"] * 5)
    counts = {"waiting": 5, "delayed": 1, "running": 4, "retrying": 2, "dead": 1, "next_due_ms": due_ms}
    until(lambda: jobs(admin, name) == counts)
    assert (admin.group(name).jobs.dead, visitor.get("/group", group=name)["jobs"]["running"]) == (1, 4)
    shown = " ".join(rivven_as(broker, None, "group", "describe", name).stdout.split())
    assert "WAITING DELAYED RUNNING RETRYING DEAD UNWRITTEN NEXT DUE 5 1 4 2 1 0 20" in shown
    with admin_of(broker, user_with(broker, {f"group:{name}": ["describe"]})) as stranger:
        assert jobs(stranger, name) == {} and stranger.group(name).jobs.dead_letter_topic is None
    assert redrive(visitor, name)["counts"] == {"sent": 1}
    assert jobs(admin, name) == {key: counts[key] + (key == "waiting") for key in counts.keys() - {"dead"}}


def test_tenant_sees_why_dead_letters_are_unwritten_without_internal_name_prefixes(broker):
    tenant = make_tenant(broker, fresh())
    with Client(tenant.connection()) as kafka, tenant.admin() as admin:
        reject_all(kafka, name := queue(kafka, b"a", b"b", target=None))
        reason = f"the topic dlq.{name} does not exist"
        until(lambda: jobs(admin, name) == {"unwritten": 2, "unwritten_reason": reason})
        shown = rivven_as(broker, tenant.account(), "group", "describe", name, "-o", "json").stdout
        assert json.loads(shown)["jobs"]["unwritten_reason"] == reason
        assert reason in rivven_as(broker, tenant.account(), "group", "describe", name).stderr
        kafka.create_topic(f"dlq.{name}", **TAKES_LETTERS)
        until(lambda: jobs(admin, name) == {"dead": 2})
        visitor = Visitor(web_of(broker).as_user(tenant.account()))
        assert [row["topic"] for row in visitor.get("/group/letters", group=name)["items"]] == [name] * 2
        assert (redrive(visitor, name)["counts"], jobs(admin, name)) == ({"sent": 2}, {"waiting": 2})


def test_reason_for_unwritten_dead_letters_names_no_topic_that_the_caller_may_not_see(broker, kafka, admin):
    reject_all(kafka, name := queue(kafka, b"a", target=None))
    until(lambda: "unwritten_reason" in jobs(admin, name))
    rights = {f"group:{name}": ["describe"], f"topic:{name}": ["describe"]}
    with admin_of(broker, user_with(broker, rights)) as own:
        seen = own.api.get(f"/v1/groups/{name}")["jobs"]
    assert seen["unwritten"] == 1 and seen["unwritten_reason"] and "dlq." not in json.dumps(seen)


def test_console_and_redrive_command_share_one_dead_letter_position(broker, kafka, visitor):
    headers = [("trace", b"\xff"), ("trace", None)]
    records = [Record(n, now_ms(), b"k", b"%d" % n * (1 + 20_000 * (n == 1)), headers) for n in range(30)]
    name = rejected(kafka, *records)
    first = visitor.get("/group/letters", group=name, limit=28)
    last = visitor.get("/group/letters", group=name, after=first["next"])
    assert ([row["offset"] for row in first["items"] + last["items"]], last["next"]) == ([*range(30)], None)
    plan = redrive(visitor, name, "/group/redrive/plan")
    assert (plan["counts"], plan["ends"], kafka.values(name, 30)) == ({"sent": 30}, {"0": 30}, [])
    assert redrive(visitor, name, ends={0: 27})["counts"] == {"sent": 27}
    assert [each[2:] for each in read_all(kafka.fetch(name, 30).records)] == [
        each[2:] for each in records[:27]
    ]
    assert [row["offset"] for row in visitor.get("/group/letters", group=name)["items"]] == [27, 28, 29]
    done = rivven_as(broker, None, "group", "redrive", name, "--topic", name, "-y", "-o", "json")
    assert (json.loads(done.stdout)["sent"], redrive(visitor, name)["counts"]) == (3, {})
    audited = ("redrive", f"group:{name}", "success")
    events = trail.wait_for(
        broker, lambda each: (each["action"], each["resource"], each["result"]) == audited, 2
    )
    assert [each["details"].get("sent") for each in events] == [27, None]


def test_console_redrives_dead_letters_of_trimmed_records_only_with_force(broker, kafka, admin, visitor):
    name = rejected(kafka, *(Record(n, now_ms(), None, b"job %d" % n) for n in range(3)))
    assert rivven_as(broker, None, "topic", "trim", name, "--offset", "2", "-y").returncode == 0
    assert "a trim or shredding" in redrive(visitor, name)["stopped"]
    plan = redrive(visitor, name, "/group/redrive/plan", skip=True)
    assert (plan["counts"], len(plan["notes"]), kafka.values(name, 3)) == ({"skipped": 2, "sent": 1}, 2, [])
    assert redrive(visitor, name, force=True, ends={0: 1})["counts"] == {"sent": 1}
    admin.alter_topic(name, {"cleanup.policy": "compact"})
    assert "is compacted" in redrive(visitor, name, force=True)["stopped"]
    assert kafka.values(name, 3) == [b"job 0"]


def test_console_does_not_redrive_a_vanished_or_aborted_job(kafka, visitor):
    name = queue(kafka, b"took the offset")
    producer = Transactional(kafka)
    assert producer.init() == producer.send(name, b"aborted") == producer.end(commit=False) == 0
    producer.wait_for("CompleteAbort")
    for offset, more in enumerate([[("rivven.dlq.last.offset", b"0")], []]):
        facts = {"topic": name, "partition": 0, "offset": offset, "group": name}
        headers = [(f"__dlq.errors.{key}", str(value).encode()) for key, value in facts.items()]
        letter = Record(0, now_ms(), None, None, headers + more)
        kafka.produce(f"dlq.{name}", bytes(build_batch([letter])))
    assert redrive(visitor, name, force=True)["stopped"]
    assert redrive(visitor, name, force=True, skip=True)["counts"] == {"gone": 2}


def test_console_refuses_to_redrive_an_oversized_dead_letter(kafka, visitor):
    name = rejected(kafka, Record(0, now_ms(), None, b"job", [("h", b"")] * 101))
    assert "too large for the console" in redrive(visitor, name, skip=True)["stopped"]
    assert len(visitor.get("/group/letters", group=name)["items"]) == 1


def test_console_dead_letter_access_respects_rights_and_masks(broker, kafka, admin):
    name, account = failed(kafka, f"card {CARD}"), kafka.create_user()
    own = Visitor(web_of(broker).as_user(account))

    def allow(operation, kind, resource):
        for route in "/group/redrive", "/group/redrive/plan":
            assert own.ask("POST", route, **run_of(name)).status == 403
        kafka.allow(account.user, operation, kind, resource)

    def shown():
        (row,) = own.get("/group/letters", group=name)["items"]
        return row["error"], row["cause"], row["withheld"]

    allow(Operation.DESCRIBE, ResourceType.GROUP, name)
    assert own.get("/group/letters", group=name)["source"] is None
    allow(Operation.DESCRIBE, ResourceType.TOPIC, f"dlq.{name}")
    assert own.ask("GET", "/group/letters", group=name).status == 403
    allow(Operation.READ, ResourceType.TOPIC, f"dlq.{name}")
    assert shown() == ("ValueError", None, True)
    allow(Operation.READ, ResourceType.TOPIC, name)
    assert shown() == ("ValueError", f"card {CARD}", False)
    allow(Operation.WRITE, ResourceType.TOPIC, name)
    allow(Operation.READ, ResourceType.GROUP, f"{name}.redrive.{name}")
    assert redrive(own, name, "/group/redrive/plan")["counts"] == {"sent": 1}
    mask(admin, name, "write")
    assert b"masked on write" in own.ask("POST", "/group/redrive", **run_of(name)).text
    mask(admin, name)
    assert own.ask("POST", "/group/redrive", **run_of(name, force=True, skip=True)).status == 403
    assert (shown(), kafka.values(name, 1)) == ((None, None, False), [])


@pytest.mark.interop
@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_dead_letters_are_read_and_redriven_in_a_browser(broker, kafka, admin, tmp_path):
    name = failed(kafka, HOSTILE + "\u202e" + "x" * 900, f"card {CARD}")
    reject_all(kafka, blocked := queue(kafka, b"a", target=None))
    reader = user_with(broker, {f"group:{name}": ["describe"], "topic:*": ["consume"]})
    mask(admin, name)
    with Console(tmp_path, broker.pki.certificate) as console:
        console.open(f"{broker.admin_url()}/console")
        console.sees("Log in")
        console.log_in(reader)
        console.go(f"dead-letters?name={name}")
        console.sees(f"You read dlq.{name} masked")
        assert CARD not in console.text() and "Send back" not in console.text()
        console.log_in(broker.admin)
        console.go(f"group?name={blocked}")
        console.sees(f"1 dead letter cannot be written: the topic dlq.{blocked} does not exist.")
        console.go(f"group?name={name}")
        console.sees("Waiting 0 Delayed 0 Running 0 Retrying 0 Dead 2")
        console.click("Dead letters")
        console.sees(HOSTILE + "\\u202ex", f"partition 0, offset 1 1 ValueError card {CARD}")
        assert console.run("!window.hacked && !document.querySelector('main img')")
        assert console.fits() and not console.raw_values()
        console.screen(360)
        assert console.fits()
        console.click("Send back")
        console.submit("Preview")
        console.sees("Would be sent 2")
        assert kafka.values(name, 2) == []
        console.submit("Send back")
        console.sees("The run is complete Sent 2")
        console.submit("Close")
        console.sees("No dead letters are waiting")
        assert not console.errors
    assert kafka.values(name, 2) == kafka.values(name)[:2]
