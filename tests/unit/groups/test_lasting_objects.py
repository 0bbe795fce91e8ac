"""Loaded groups count as lasting objects, so that full garbage collections skip them."""

import gc
from types import SimpleNamespace

import pytest

from rivven.app.broker import Broker
from rivven.core.tasks import Tasks
from rivven.groups import stored_records
from rivven.groups.events import CommittedOffset, OffsetStored
from rivven.groups.group import GroupStored, StoredMember
from rivven.groups.service import GroupCoordinator
from rivven.groups.settings import GroupSettings
from rivven.shards.journal import PartitionJournal
from tests.unit.clock import ManualClock
from tests.unit.groups.store import MemoryStore


def group_with_members(group_id):
    members = tuple(StoredMember(name, None, "app", "host", 60_000, 45_000, b"", b"") for name in "ab")
    return GroupStored(group_id, "consumer", 1, "range", "a", 0, members)


def group_with_an_offset(group_id):
    return OffsetStored(group_id, "orders", 0, CommittedOffset(1, -1, "", 0))


def tracked_objects():
    gc.collect()  # The garbage of earlier tests must not be freed between two counts.
    return len(gc.get_objects())


@pytest.fixture
async def tasks():
    thresholds, tasks = gc.get_threshold(), Tasks()
    yield tasks
    await tasks.cancel_all()
    gc.set_threshold(*thresholds)  # A test's loop ends before its scheduler restores them.


async def loaded(store, tasks):
    groups = GroupCoordinator(1, lambda _: store, GroupSettings(), ManualClock(), tasks, lambda _: True)
    groups.start()
    await groups.wait_loaded()
    return groups


@pytest.mark.medium
@pytest.mark.parametrize("stored", [group_with_members, group_with_an_offset])
async def test_group_coordinators_estimate_of_its_long_lived_objects_is_near_the_garbage_collectors_count(
    tasks, stored
):
    store = MemoryStore()
    records = [stored_records.encode(stored(f"group-{number}")) for number in range(512)]
    await PartitionJournal(store, ManualClock()).append(records)
    await (await loaded(store, tasks)).close()  # The first load also imports modules.
    before = tracked_objects()
    groups = await loaded(store, tasks)
    added = tracked_objects() - before
    assert added / 3 < groups.lasting_objects < 3 * added


def test_loaded_groups_count_towards_the_brokers_long_lived_objects_for_gc_tuning():
    nothing = SimpleNamespace(lasting_objects=0)
    services = SimpleNamespace(
        replicas=SimpleNamespace(directory=nothing),
        metadata=SimpleNamespace(image=nothing),
        transactions=nothing,
        groups=SimpleNamespace(lasting_objects=7),
    )
    assert Broker._count_long_lived_objects(SimpleNamespace(services=services)) == 7
