"""Jobs that wait at the coordinator stay under the masks, rights, tenants, backups and time of their topic.

No test asserts that a job is still waiting, unless it is due in an hour: a slow host would outlast its delay.
"""

import pytest

from rivven.errors import ErrorCode
from rivven.records.batch import Record, build_batch
from rivven.types import Operation, Permission, ResourceType
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.conformance.client import Client, fresh, now_ms
from tests.conformance.sharing import ACCEPT, TAKES_LETTERS, Sharer, configure, send_dead_letters
from tests.features.dead_letters.queues import letters
from tests.features.tiered_storage import backups, tiered
from tests.features.tiered_storage.conftest import seaweed as seaweed
from tests.shipped.broker import ShippedBroker
from tests.shipped.clocks import DAY, HOUR, WallClock
from tests.shipped.tenants import admin_of, api_of, make_tenant
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

CARD = b"4111-1111-1111-1111"
ORDER, MASKED = b'{"card":"%s"}' % CARD, b'{"card":"****"}'
QUICK, LATER = b'{"quick":1}', b'{"later":1}'
SETTINGS = backups.FEW_PARTITIONS | tiered.QUICK | {"delete.topic.grace.ms": 3_600_000}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=SETTINGS).unharmed() as running:
        yield running


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as client:
        yield client


def make_queue(client, name=None, **settings):
    name = client.create_topic(name, **settings)
    client.create_topic(f"dlq.{name}", **TAKES_LETTERS)
    assert send_dead_letters(client, name, f"dlq.{name}") == configure(client, name, jobs_enable="true") == 0
    return name


def put(client, name, *jobs):
    """A job is its value, and the value of its header or None."""
    records = [
        Record(at, now_ms(), None, value, [] if date is None else [(NOT_BEFORE_HEADER, date)])
        for at, (value, date) in enumerate(jobs)
    ]
    assert client.produce(name, bytes(build_batch(records))).error_code == 0


def set_aside(client, name, value=ORDER, seconds=2):
    """The group takes note of a job that is due soon, and of one for later. Returns the former's date."""
    member, due_ms = Sharer(client, name), now_ms() + 1000 * seconds
    put(client, name, (QUICK, None), (value, b"%d" % due_ms), (LATER, b"%d" % (due_ms + 1000 * HOUR)))
    assert member.wait()[0] == (QUICK, 1)
    # The end of the session releases the second job, if a slow host has found it due already.
    assert member.acknowledge((0, 0, ACCEPT), share_session_epoch=-1) == 0
    assert (member.beat(member_epoch=-1).error_code, member.progress()) == (0, (1, 2))
    return due_ms


def take_due(member, due_ms):
    """Returns the value of the job that was due soon. The other goes on waiting."""
    [(value, _)] = member.wait()
    assert now_ms() >= due_ms
    assert member.acknowledge((1, 1, ACCEPT)) == 0
    assert (member.fetch(), member.progress()) == ([], (2, 1))
    return value


def reader_of(broker, client, name):
    account = client.create_user()
    for kind in ResourceType.TOPIC, ResourceType.GROUP:
        client.allow(account.user, Operation.ALL, kind, name)
    return account, Client(broker.connection(account=account))


def mask(broker, name, when="read"):
    rule = {"name": name, "topics": [name], "type": "MaskField", "config": {"fields": ["card"], "when": when}}
    with admin_of(broker) as admin:
        admin.alter_group(name, {"share.jobs.masked": "warn"})
        admin.add_data_rules([rule])


def test_mask_added_while_a_delayed_job_waits_applies_to_it(broker, client):
    due_ms = set_aside(client, name := make_queue(client))
    mask(broker, name)
    with reader_of(broker, client, name)[1] as reader:
        assert take_due(Sharer(reader, name), due_ms) == MASKED


@pytest.mark.parametrize("when", ["read", "write"])
def test_invalid_delay_header_under_a_mask_starts_no_job_and_reveals_nothing(broker, client, when):
    mask(broker, name := make_queue(client), when)
    put(client, name, (ORDER, CARD), (QUICK, None))
    with reader_of(broker, client, name)[1] as reader:
        assert Sharer(reader, name).wait() == [(QUICK, 1)]
        assert CARD not in bytes(reader.fetch(name, 0).records)
    [letter] = until(lambda: letters(client, name))
    assert letter["error"] == "InvalidDelay" and CARD.decode() not in str(letter) + broker.logged()


def test_access_denied_while_a_delayed_job_waits_prevents_its_delivery(broker, client):
    due_ms = set_aside(client, name := make_queue(client))
    account, reader = reader_of(broker, client, name)
    with reader:
        member = Sharer(reader, name)
        client.allow(account.user, Operation.READ, ResourceType.TOPIC, name, permission=Permission.DENY)
        until(lambda: now_ms() > due_ms)
        assert member.fetch(max_wait_ms=200) == []
        assert member.answer.responses[0].partitions[0].error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert take_due(Sharer(client, name), due_ms) == ORDER


def test_trimming_a_topic_removes_a_delayed_job_and_writes_a_dead_letter_for_it(client):
    set_aside(client, name := make_queue(client))
    assert tiered.delete_records(client, name, 2).error_code == 0
    member = Sharer(client, name)
    [letter] = until(lambda: member.fetch(max_wait_ms=100) or letters(client, name))
    assert (letter["offset"], letter["error"], letter["value"]) == ("1", "RecordGone", None)
    until(lambda: member.progress() == (2, 1))


@pytest.mark.parametrize("renamed", [False, True])
def test_delayed_jobs_survive_a_topic_deletion_that_is_undone(broker, client, renamed):
    due_ms = set_aside(client, name := make_queue(client))
    with admin_of(broker) as admin:
        admin.delete_topic(name)
        until(lambda: now_ms() > due_ms + 500)
        topic = admin.restore_topic(name, new_name=fresh() if renamed else None)["topic"]
    member = Sharer(client, topic, group=name)
    assert (take_due(member, due_ms), letters(client, name)) == (ORDER, [])


def test_recreated_topic_inherits_no_delayed_job_of_the_deleted_one(client):
    set_aside(client, name := make_queue(client))
    assert client.delete_topic(name) == 0
    client.produced(client.create_topic(name), b"a", b"b", b"c")
    assert Sharer(client, name).wait() == [(b"a", 1), (b"b", 1), (b"c", 1)]


def test_tenants_with_equal_names_get_their_own_jobs_at_their_own_rates(broker):
    acme, zeta = make_tenant(broker, "acme"), make_tenant(broker, "zeta")
    with Client(acme.connection()) as one, Client(zeta.connection()) as other:
        first_ms = set_aside(one, make_queue(one, "jobs"), b"of acme")
        second_ms = set_aside(other, make_queue(other, "jobs"), bytes(50_000))
        api_of(broker).patch("/v1/tenants/zeta", {"quotas": {"consumer_byte_rate": 100}})
        member = Sharer(other, "jobs")
        assert member.wait()[0][0] == bytes(50_000) and now_ms() >= second_ms
        assert member.answer.throttle_time_ms == 10_000
        assert take_due(Sharer(one, "jobs"), first_ms) == b"of acme"


@pytest.mark.nightly
def test_delayed_jobs_of_one_tenant_cannot_use_up_the_coordinator_memory_of_another(tmp_path):
    later = [(LATER, b"%d" % (now_ms() + 1000 * HOUR))] * 2000
    with ShippedBroker(tmp_path, settings=SETTINGS | {"group.offsets.max.bytes": 200_000}) as broker:
        loud, quiet = make_tenant(broker, "loud"), make_tenant(broker, "quiet")
        with Client(loud.connection()) as one, Client(quiet.connection()) as other:
            member = Sharer(one, make_queue(one, "jobs"))
            for _ in range(5):
                put(one, "jobs", *later)
            put(one, "jobs", (QUICK, None))
            assert [job for _ in range(30) for job in member.fetch(max_wait_ms=100)] == []
            assert (member.progress(), letters(one, "jobs")) == ((0, 10_001), [])
            due_ms = set_aside(other, make_queue(other, "jobs"))
            assert take_due(Sharer(other, "jobs"), due_ms) == ORDER


@pytest.mark.nightly
def test_clock_jump_on_one_node_starts_no_delayed_job(tmp_path):
    clock = WallClock(broker := ShippedBroker(tmp_path, settings=SETTINGS))
    with broker, Client(broker.connection()) as client:
        due_ms = set_aside(client, name := make_queue(client), seconds=6)
        clock.set(40 * DAY)
        until(lambda: "leap" in broker.logged())
        assert (take_due(Sharer(client, name), due_ms), letters(client, name)) == (ORDER, [])


@pytest.mark.nightly
def test_due_job_is_read_from_the_bucket_and_waiting_jobs_are_restored_from_a_backup(tmp_path, seaweed):
    remote = seaweed.settings(backup=True, backup_interval=0.5)
    with ShippedBroker(tmp_path, settings=SETTINGS, extra=backups.backed_up(remote)) as node:
        with Client(node.connection()) as client:
            moved_ms = set_aside(client, moved := make_queue(client, **tiered.TIERED))
            for _ in range(3):
                put(client, moved, (bytes(15_000), b"%d" % (now_ms() + 1000 * HOUR)))
            node.until(lambda: tiered.segments(node, client.topic_id(moved))[0] > 2)
            assert Sharer(client, moved).wait()[0][0] == ORDER and now_ms() >= moved_ms
            due_ms = set_aside(client, name := make_queue(client), seconds=10)
        backups.wait_for_backup(node)
        node.stop()
        keyring = backups.lose_disks(node, tmp_path / "kept")
        assert backups.restore(node, "--keyring", keyring).facts["restored"]
        node.start()
        with Client(node.connection()) as client:
            assert (take_due(Sharer(client, name), due_ms), letters(client, name)) == (ORDER, [])
