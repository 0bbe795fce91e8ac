"""Workers' notes over the raw wire: who may send them, what they change, and what dead letters then say."""

import json

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh
from tests.conformance.sharing import ACCEPT, Sharer, ask, configure, delete_offsets, reset
from tests.conformance.transactional import worst
from tests.features.dead_letters.queues import commit, copies, letters, note, queue
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.slow

SETTINGS = {"group.share.min.record.lock.duration.ms": 1, "group.share.record.lock.duration.ms": 600_000}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("notes"), settings=SETTINGS).unharmed() as running:
        yield running


@pytest.fixture
def admin(broker):
    with Client(broker.connection()) as client:
        yield client


def holding(client, *values, jobs="true", **options):
    """A member of a new queue that has fetched these jobs."""
    name = queue(client, *values, **options)
    assert configure(client, name, jobs_enable=jobs) == 0
    member = Sharer(client, name)
    assert len(member.wait()) == len(values)
    return name, member


def test_job_lock_renewed_by_a_worker_outlives_its_group_member_and_blocks_an_offset_reset(admin):
    name, member = holding(admin, b"long", b"quick")
    assert note(admin, name, "renew", taken=True) == note(admin, name, "renew", delivery=2) != 0
    assert note(admin, name, "renew") == note(admin, name, "renew") == 0
    assert note(admin, name, "accept", worker="b") == E.INVALID_RECORD_STATE
    assert member.acknowledge((0, 1, ACCEPT)) == E.INVALID_RECORD_STATE
    assert (member.progress(), member.beat(member_epoch=-1).error_code) == ((0, 1), 0)
    deletion = m.DeleteGroupsRequest(groups_names=[name])
    for request in reset(member.names), delete_offsets(member.names), deletion:
        assert worst(ask(admin, request)) == E.NON_EMPTY_GROUP
    assert note(admin, name, "accept", 0, 1, taken=True) == E.INVALID_RECORD_STATE
    assert (member.progress(), worst(ask(admin, deletion))) == ((2, 0), 0)


def test_worker_job_status_updates_are_refused_unless_the_share_group_enables_jobs(admin):
    name, member = holding(admin, b"a", b"b", jobs="false")
    assert note(admin, name, "accept") == commit(admin, name, "") == E.GROUP_ID_NOT_FOUND
    assert (member.acknowledge((0, 2, ACCEPT)), member.progress()) == (E.INVALID_RECORD_STATE, (0, 2))
    classic, missing, unknown = fresh(), fresh(), fresh()
    assert commit(admin, name, "rivven-notes", classic) == configure(admin, missing, jobs_enable="true") == 0
    assert note(admin, name, "accept", group=missing) == E.INVALID_RECORD_STATE
    for group in classic, unknown:
        assert note(admin, name, "accept", group=group) == E.GROUP_ID_NOT_FOUND
    assert not {missing, unknown} & {each.group_id for each in ask(admin, m.ListGroupsRequest()).groups}


def test_malformed_job_status_updates_from_a_worker_change_nothing(admin):
    name, member = holding(admin, b"a", b"b")
    for wrong in (
        {"worker": "x"},
        {"delivery": 0},
        {"priority": 5},
        {"pause_ms": -5},
        {"error": "a b"},
        {"error": "Line\n"},
        {"text": "x" * 1001},
        {"text": "\ud800"},
    ):
        assert note(admin, name, "accept", **wrong) == E.INVALID_REQUEST, wrong
    assert note(admin, name, "accept", 1, 0) == note(admin, name, "accept", 0, 0) == E.INVALID_REQUEST
    assert note(admin, name, "forget") == commit(admin, name, "rivven-notes/1 [") == E.INVALID_REQUEST
    assert note(admin, name, "accept", *range(400)) == E.OFFSET_METADATA_TOO_LARGE
    assert member.progress() == (0, 2)


def test_worker_job_status_update_needs_read_on_the_group_and_the_topic(broker, admin):
    (name, member), account = holding(admin, b"a"), admin.create_user()
    with Client(broker.connection(account=account)) as client:
        assert note(client, name, "accept") == E.GROUP_AUTHORIZATION_FAILED
        admin.allow(account.user, Operation.READ, ResourceType.GROUP, name)
        assert (note(client, name, "accept"), member.progress()) == (E.TOPIC_AUTHORIZATION_FAILED, (0, 1))
        admin.allow(account.user, Operation.READ, ResourceType.TOPIC, name)
        assert (note(client, name, "accept"), member.progress()) == (0, (1, 0))


def test_worker_job_status_updates_affect_only_their_own_namespace(broker, admin):
    acme, zeta = make_tenant(broker, "acme"), make_tenant(broker, "zeta")
    with Client(acme.connection()) as owner, Client(zeta.connection()) as other:
        name, member = holding(owner, b"a")
        for stranger in admin, other:
            stranger.create_topic(name)
            assert note(stranger, name, "accept") == E.GROUP_ID_NOT_FOUND
        with acme.admin() as giver, zeta.admin() as taker:
            giver.export_topic(name, to="zeta/prod")
            taker.import_topic(f"acme/prod/{name}", alias="theirs")
        assert configure(other, "theirs", auto_offset_reset="earliest", jobs_enable="true") == 0
        assert (importer := Sharer(other, "theirs")).wait() and note(other, "theirs", "accept") == 0
        assert (importer.progress(), member.progress()) == ((1, 0), (0, 1))
        assert (note(owner, name, "accept"), member.progress()) == (0, (1, 0))


@pytest.mark.parametrize("guard", ["", "no copy", "mask on the source", "mask on the target", "too large"])
def test_worker_error_text_is_put_in_a_dead_letter_only_if_the_record_is_copied_too(broker, admin, guard):
    card = fresh("card")
    value = json.dumps({"card": card, "filler": "x" * 3000}).encode()
    target = {"errors_deadletterqueue_group_enable": "true"}
    target |= {"max_message_bytes": "2000"} if guard == "too large" else {}
    name, member = holding(admin, value, copy="false" if guard == "no copy" else "true", target=target)
    if guard.startswith("mask"):
        topic, config = name if "source" in guard else f"dlq.{name}", {"fields": ["card"]}
        with admin_of(broker) as api:
            api.add_data_rules([{"name": name, "topics": [topic], "type": "MaskField", "config": config}])
    assert note(admin, name, "reject", error="Declined", text=card) == 0 and copies(member)
    (letter,) = letters(admin, name)
    assert (letter["error"], letter.get("cause")) == ("Declined", None if guard else card)
    if guard == "no copy":
        files = [path for path in broker.data.rglob("*.log") if card.encode() in path.read_bytes()]
        assert len(files) == 1 and card not in broker.logged()


def test_dead_letter_names_an_expired_last_lock_as_its_cause(admin):
    name = queue(admin, b"a")
    assert configure(admin, name, record_lock_duration_ms=50, delivery_count_limit=2, jobs_enable="true") == 0
    member = Sharer(admin, name)
    assert member.wait() and member.wait() and copies(member) == [b"a"]
    assert letters(admin, name)[0]["error"] == "LockExpired"
