"""Where a restore puts groups, transforms and sources, given the batches that the bucket has."""

import json
from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.features.tiered_storage.backup.group_positions import (
    FirstOffset,
    GroupMove,
    GroupPartition,
    GroupPositions,
    RestoredPartition,
)
from rivven.features.tiered_storage.backup.object_format import (
    Contents,
    SnapshotLabel,
    StoreLabel,
    WriterHeartbeat,
)
from rivven.features.tiered_storage.backup.position_history import WRONG_DATE_MS, PositionHistory
from rivven.features.tiered_storage.backup.position_plan import SKEW_BOUND_MS, PositionPlan, find_cutoff_ms
from rivven.features.tiered_storage.backup.source_positions import (
    SourceMove,
    correct_source_position,
    source_of,
)
from rivven.groups import stored_records
from rivven.groups.events import CommittedOffset, OffsetRemoved, OffsetStored, ShareStored
from rivven.groups.share.delivery import Run, Window
from rivven.groups.share.waiting_jobs import WaitingJob, page_of
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import build_batch, parse_header
from rivven.records.control import Marker, build_marker
from rivven.records.record import Record
from rivven.shards.memory_pools import read_headers, stored_record_headers, with_principal
from rivven_cli.moved_positions import LINES_SHOWN, describe_moved_positions

CUTOFF = 10_000_000
EARLY, LATE = CUTOFF - 1, CUTOFF
ORDERS, OTHER = UUID(int=1), UUID(int=2)
WINDOW, PAGE = (ORDERS, 0), (ORDERS, 0, 0)


class Log:
    """Feeds a history, and keeps each key's last record as a compaction would."""

    def __init__(self, history):
        self.history, self.end, self.last = history, 0, {}

    def append(self, at_ms, *contents, producer=None):
        records = [Record(self.end + number, at_ms, *each) for number, each in enumerate(contents)]
        self.end += len(records)
        self.last |= {record.key: record for record in records}
        more = (
            {} if producer is None else {"producer_id": producer, "producer_epoch": 0, "transactional": True}
        )
        self.history.follow(parse_header(build_batch(records, **more)), records)

    def commit(self, at_ms, producer):
        self.end += 1
        self.history.follow(parse_header(build_marker(producer, 0, Marker(True, 0), at_ms)), ())


class Shard:
    """A partition of the offsets topic, beside a topic whose partitions have the offsets `start..end`."""

    def __init__(self, start=0, end=1000, first_offsets=None, cutoff_ms=CUTOFF):
        orders = RestoredPartition("orders", ORDERS, start, end)
        found = {"orders": orders, ORDERS: orders}
        self.positions = GroupPositions(cutoff_ms, lambda topic, _: found.get(topic), first_offsets or {})
        self.log = Log(self.positions.history)

    def write(self, at_ms, *events, producer=None):
        stored = map(stored_records.encode, events)
        self.log.append(at_ms, *((*each, stored_record_headers(each)) for each in stored), producer=producer)
        return self

    def restore(self):
        """Returns the events that a coordinator loads afterwards."""
        self.positions.correct(CUTOFF + 500)
        records = (self.log.last | self.positions.corrections).values()
        stored = (
            with_principal(JournalRecord(each.key, each.value), *read_headers(each)) for each in records
        )
        return [stored_records.decode(each) for each in stored if each.value is not None]

    def offsets(self):
        return [event.committed.offset for event in self.restore()]

    def shares(self):
        return {event.key: event.value for event in self.restore()}

    def moves(self):
        return [move[3:] for move in self.positions.moves]


def offset(number, metadata="", *, at_ms=0, topic="orders", topic_id=ORDERS):
    return OffsetStored("billing", topic, 0, CommittedOffset(number, 3, metadata, at_ms, -1, "ann", topic_id))


def share(key, value):
    return ShareStored("queue", key, value, "" if value is None else "ann")


def jobs(*offsets):
    return page_of(WaitingJob(each, 5, 0) for each in offsets)


def test_early_offset_stays():
    shard = Shard().write(EARLY - 1, offset(10)).write(EARLY, offset(20))
    assert (shard.offsets(), shard.positions.corrections, shard.moves()) == ([20], {}, [])


def test_late_offset_goes_back_with_its_metadata_and_does_not_expire_sooner():
    shard = Shard().write(EARLY, offset(10, "then", at_ms=1)).write(LATE, offset(20, "now", at_ms=2))
    assert shard.restore() == [offset(10, "then", at_ms=2)]
    assert shard.positions.moves == [GroupMove("billing", "orders", 0, 20, 10)]


def test_late_commit_of_the_same_offset_is_no_move():
    shard = Shard().write(EARLY, offset(10)).write(LATE, offset(10))
    assert (shard.offsets(), shard.moves()) == ([10], [])


@pytest.mark.parametrize("marker_ms, restored", [(EARLY, 20), (LATE, 10), (None, 10)])
def test_offset_in_a_transaction_counts_from_its_marker(marker_ms, restored):
    shard = Shard().write(EARLY, offset(10)).write(EARLY, offset(20), producer=7)
    if marker_ms is not None:
        shard.log.commit(marker_ms, 7)
    assert shard.offsets() == [restored]


@pytest.mark.parametrize("marker_ms", [EARLY, LATE])
def test_offset_in_a_transaction_does_not_replace_one_that_was_written_later(marker_ms):
    shard = Shard().write(EARLY, offset(5), producer=7).write(EARLY, offset(10))
    shard.log.commit(marker_ms, 7)
    assert (shard.offsets(), shard.moves()) == ([10], [])


def test_group_that_is_new_or_compacted_begins_at_the_start_of_the_log():
    shard = Shard(start=5).write(LATE, offset(20, "now"))
    [restored] = shard.restore()
    assert restored.committed == replace(offset(5).committed, leader_epoch=-1)
    assert shard.moves() == [(20, 5, True, 0)]


def test_every_position_is_late_in_a_backup_that_was_never_complete():
    assert Shard(cutoff_ms=0).write(EARLY, offset(20)).offsets() == [0]


def test_group_that_was_reset_late_goes_back_to_that_reset():
    shard = Shard().write(EARLY, offset(100)).write(LATE, offset(3)).write(LATE, offset(50))
    assert shard.offsets() == [3]


def test_offset_that_was_deleted_late_comes_back_and_one_deleted_early_does_not():
    removed = OffsetRemoved("billing", "orders", 0)
    late = Shard().write(EARLY, offset(10)).write(LATE, removed)
    assert (late.restore(), late.moves()) == ([offset(10)], [(None, 10, False, 0)])
    assert Shard().write(EARLY, offset(10)).write(EARLY, removed).restore() == []


def test_group_stays_within_the_log_and_names_what_it_cannot_repeat():
    shard = Shard(start=15).write(EARLY, offset(10)).write(LATE, offset(20))
    assert (shard.offsets(), shard.moves()) == ([15], [(20, 15, False, 5)])
    assert Shard(end=8).write(EARLY, offset(10)).write(LATE, offset(20)).offsets() == [8]


def test_offset_is_followed_through_a_late_rename_of_its_topic():
    moved = OffsetRemoved("billing", "orders", 0), offset(20, topic="hidden")
    assert Shard().write(EARLY, offset(10, topic_id=None)).write(LATE, *moved).restore() == [
        offset(10, topic="hidden")
    ]


def test_early_offset_of_another_topic_with_the_same_name_is_no_earlier_position():
    assert Shard().write(EARLY, offset(10, topic_id=OTHER)).write(LATE, offset(20)).offsets() == [0]


def test_late_offset_of_a_topic_that_the_backup_lacks_gives_way_to_that_of_its_namesake():
    assert Shard().write(EARLY, offset(10)).write(LATE, offset(2, topic_id=OTHER)).restore() == [offset(10)]


def test_offset_after_a_late_one_is_late_although_the_clock_was_set_back():
    shard = Shard().write(EARLY - 9, offset(10)).write(LATE, offset(20)).write(EARLY, offset(30))
    assert shard.offsets() == [10]


def test_clock_that_once_leaped_ahead_does_not_make_later_offsets_late():
    shard = Shard().write(EARLY - 9, offset(10)).write(CUTOFF + WRONG_DATE_MS, offset(20))
    assert shard.write(EARLY, offset(30)).offsets() == [30]


def test_transform_with_only_late_offsets_goes_back_to_where_it_was_told_to_begin():
    first_offsets = {GroupPartition("billing", ORDERS, 0): FirstOffset(40, 40)}
    shard = Shard(first_offsets=first_offsets).write(LATE, offset(50))
    assert (shard.offsets(), shard.moves()) == ([40], [(50, 40, False, 0)])


@pytest.mark.parametrize(
    "first, restored",
    [(FirstOffset(30, 30), []), (FirstOffset(70, 70), [60, 5]), (FirstOffset(30, 0), [0, 5])],
)
def test_transform_without_offsets_gets_all_of_them_if_it_would_begin_too_far_ahead(first, restored):
    positions = [GroupPartition("transform.copy", ORDERS, index) for index in (0, 1)]
    shard = Shard(end=60, first_offsets=dict(zip(positions, (first, FirstOffset(5, 5)), strict=True)))
    assert shard.offsets() == restored


def test_early_delivery_state_keeps_its_locks_and_waiting_jobs():
    window = Window(10, 2, (Run(8, 10, 1, "member", 77),))
    shard = Shard().write(EARLY, share(WINDOW, window), share(PAGE, jobs(3)))
    assert (shard.shares(), shard.positions.corrections) == ({WINDOW: window, PAGE: jobs(3)}, {})


def test_queue_gets_back_the_jobs_that_it_finished_late_and_their_deliveries_do_not_count():
    shard = Shard().write(EARLY, share(WINDOW, Window(10, 2, (Run(8, 10, 2, "member", 77),))))
    shard.write(EARLY, share(PAGE, jobs(3)))
    shard.write(LATE, share(WINDOW, Window(20, 2)), share(PAGE, None), share((ORDERS, 0, 1), jobs(15)))
    assert shard.shares() == {WINDOW: Window(10, 2, (Run(8, 10, 1),)), PAGE: jobs(3)}
    assert shard.moves() == [(15, 3, False, 0)]


def test_redrive_gets_back_a_letter_that_it_held_behind_its_first():
    held = (Run(2, 3, 0), Run(5, 6, 0))
    shard = Shard().write(EARLY, share(WINDOW, Window(10, -1, held)))
    shard.write(LATE, share(WINDOW, Window(10, -1, held[:1])))
    assert (shard.shares(), shard.moves()) == ({WINDOW: Window(10, -1, held)}, [(2, 2, False, 0)])


def test_share_group_that_is_new_or_compacted_begins_at_the_start_of_the_log():
    shard = Shard(start=5).write(LATE, share(WINDOW, Window(20, 2)), share(PAGE, jobs(15)))
    assert (shard.shares(), shard.moves()) == ({WINDOW: Window(5, 2)}, [(15, 5, True, 0)])


def test_share_group_begins_anew_if_compaction_may_have_removed_a_page_of_its_waiting_jobs():
    shard = Shard().write(EARLY, share(WINDOW, Window(20))).write(LATE, share(PAGE, jobs(15)))
    assert shard.shares() == {WINDOW: Window(0)}


def test_share_group_that_was_reset_late_goes_back_to_that_reset():
    shard = Shard().write(EARLY, share(WINDOW, Window(20, 2)), share(PAGE, jobs(15)))
    shard.write(LATE, share(WINDOW, Window(4)), share(PAGE, None)).write(LATE, share(WINDOW, Window(30, 2)))
    assert shard.shares() == {WINDOW: Window(4, 2)}


def test_share_group_that_was_deleted_late_comes_back_with_its_epoch():
    shard = Shard().write(EARLY, share(None, 4), share(WINDOW, Window(20)))
    assert shard.write(LATE, share(None, None), share(WINDOW, None)).shares() == {None: 4, WINDOW: Window(20)}


def test_delivery_state_ends_with_the_restored_partition():
    shard = Shard(end=9).write(
        EARLY, share(WINDOW, Window(20, 2, (Run(8, 12, 1),))), share(PAGE, jobs(3, 15))
    )
    assert shard.shares() == {WINDOW: Window(9, -1, (Run(8, 9, 1),)), PAGE: jobs(3)}


def source_with(*positions):
    """Each is (LSN, time of its marker). The runner's clock dates all of them long before the cutoff."""
    log = Log(PositionHistory(CUTOFF))
    for lsn, marker_ms in positions:
        log.append(1, (b"position", json.dumps({"origin": {}, "lsn": lsn}).encode()), producer=7)
        if marker_ms is not None:
            log.commit(marker_ms, 7)
    record = correct_source_position(log.history)
    return "stays" if record is None else record.value and json.loads(record.value)["lsn"]


@pytest.mark.parametrize(
    "positions, restored",
    [
        ([(10, EARLY), (20, EARLY)], "stays"),
        ([(10, EARLY), (10, LATE)], "stays"),
        ([(10, EARLY), (20, LATE)], 10),
        ([(10, EARLY), (20, None)], 10),
        ([(20, LATE)], None),
        ([(0, EARLY), (20, LATE)], None),
        ([(0, EARLY)], None),
    ],
)
def test_source_goes_back_to_an_early_position_with_an_lsn_or_has_none(positions, restored):
    assert source_with(*positions) == restored


@pytest.mark.parametrize("value", [b"north", b'{"latitude": 52}', b"\xff", None])
def test_topic_that_only_has_the_name_of_a_position_is_left_alone(value):
    log = Log(PositionHistory(CUTOFF))
    log.append(LATE, (b"position", value))
    assert correct_source_position(log.history) is None


def test_source_is_found_in_any_namespace():
    names = ("connect.a.b.position", "@acme/prod.2/connect.shop.position", "shop.position")
    assert list(map(source_of, names)) == ["a.b", "shop", None]


def backup_with(*beats, stopped=False):
    """Each heartbeat is (its date, complete until, skew)."""
    nodes = tuple(range(len(beats)))
    common = {"cluster_id": "c", "generation": 0}
    store = {"member": 0, "bootstrap": "", "keks": (), "remote_keys": (), "uploaded": {}}
    beat = {"period_ms": 10, "awaited": nodes, "stopped": stopped}
    return Contents(
        {"metadata": SnapshotLabel(**common, node=0, taken_ms=0, index=1)},
        {node: StoreLabel(**common, node=node, taken_ms=0, **store) for node in nodes},
        {
            node: WriterHeartbeat(
                **common, **beat, node=node, taken_ms=at, complete_ms=complete, skew_ms=skew
            )
            for node, (at, complete, skew) in enumerate(beats)
        },
        {},
    )


def test_cutoff_is_a_date_of_the_slowest_clock():
    # The fast node's backup is complete until 870 by the majority's clock, which is 850 by the slow one.
    backup = backup_with((1030, 900, 30), (1000, 1000, 0), (980, 980, -20))
    assert find_cutoff_ms(backup, 3) == backup.complete_ms == 850
    assert find_cutoff_ms(backup_with((1030, 0, -30), (1000, 1000, 0)), 2) == 0


def test_cutoff_of_an_older_release_allows_for_the_difference_between_its_last_heartbeats():
    beats = (1030, 900, None), (980, 980, None)
    assert find_cutoff_ms(backup_with(*beats), 2) == 840
    assert (
        find_cutoff_ms(backup_with(*beats), 1) == find_cutoff_ms(backup_with(*beats, stopped=True), 2) == 900
    )
    assert find_cutoff_ms(backup_with((CUTOFF, CUTOFF, None), (9 * CUTOFF, CUTOFF, None)), 2) == (
        CUTOFF - SKEW_BOUND_MS
    )


def test_command_names_sources_and_deleted_records_however_many_groups_move():
    moves = [GroupMove(f"group-{number}", "orders", 0, 9, 4) for number in range(LINES_SHOWN + 1)]
    moves.append(GroupMove("@acme/prod.2/trimmed", "@acme/prod.2/orders", 0, 9, 9, deleted_offsets=3))
    plan = PositionPlan(CUTOFF, {}, moves, [SourceMove("connect.shop.position", to_start=False)])
    source, deleted, first, *_, more = describe_moved_positions(plan.summary(), dry_run=True)
    assert source.startswith("source shop would be moved back")
    assert deleted.startswith("group trimmed of acme/prod cannot repeat 3 offsets of orders")
    assert first == "group group-0 would be moved back by 5 offsets in orders"
    assert more.startswith("1 more")
