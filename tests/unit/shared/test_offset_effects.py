"""What a reset makes a group skip or read again, and what its deletion loses."""

import pytest

from rivven_shared.effects.offsets import (
    OffsetMove,
    describe_group_deletion,
    describe_reset,
    find_wanted_offset,
)


@pytest.mark.parametrize(
    ("to", "value", "current", "target", "effects"),
    [
        ("earliest", 0, 15, 10, [("repeats", 5)]),
        ("earliest", 0, 3, 10, []),  # The reset does not skip what retention has deleted.
        ("earliest", 0, None, 10, []),
        ("latest", 0, None, 20, [("skips", 10)]),
        ("time", 18, 15, 18, [("skips", 3)]),
        ("time", -1, 15, 20, [("skips", 5)]),
        ("offset", 99, 15, 20, [("clamps", None), ("skips", 5)]),
        ("shift", -9, 15, 10, [("clamps", None), ("repeats", 5)]),
        ("shift", 0, 15, 15, []),
    ],
)
def test_reset_stays_within_the_partition_and_counts_only_its_records(to, value, current, target, effects):
    move = OffsetMove("sales", 0, current, find_wanted_offset(to, value, current, 10, 20), 10, 20)
    assert move.target == target
    assert [(each.kind, each.records) for each in describe_reset("bill", [move])] == effects


def test_skipped_and_repeated_records_of_different_partitions_do_not_cancel_out():
    moves = [OffsetMove("sales", index, current, 5, 0, 9) for index, current in enumerate((1, 9, 2))]
    assert [(each.kind, each.records) for each in describe_reset("bill", moves)] == [
        ("skips", 7),
        ("repeats", 4),
    ]


def test_only_a_group_with_offsets_loses_something_by_its_deletion():
    assert describe_group_deletion("bill", 0, None, is_share=False) == []
    [effect] = describe_group_deletion("bill", 2, 40, is_share=True)
    assert effect.records == 40 and "share.auto.offset.reset" in effect.text
