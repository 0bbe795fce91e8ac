"""What the nodes' heartbeats say of partitions that their leaders have not checked."""

import pytest

from rivven.features.tiered_storage.backup.object_format import (
    CheckResult,
    Contents,
    Damage,
    SnapshotLabel,
    WriterHeartbeat,
)
from rivven.features.tiered_storage.backup.verdict import HANDOVER_MS, uploaded_until_ms, verdict_of

NOW_MS = 100 * HANDOVER_MS
CHECKED = CheckResult(checked_ms=500)
UNCHECKED = CheckResult(checked_ms=500, unchecked_since_ms=NOW_MS)
LOST = Damage("missing", "folder/0/head")


def heartbeat(node, check=CHECKED, taken_ms=NOW_MS, **fields):
    fields = {"period_ms": 1, "complete_ms": taken_ms, "awaited": (1, 2)} | fields
    return WriterHeartbeat(cluster_id="c", generation=0, node=node, taken_ms=taken_ms, check=check, **fields)


def contents(*beats):
    snapshot = SnapshotLabel(cluster_id="c", generation=0, node=1, taken_ms=0, index=1)
    return Contents({"metadata": snapshot}, {}, {beat.node: beat for beat in beats}, {})


@pytest.mark.parametrize(
    ("other", "own", "checked_ms", "without_check"),
    [
        (CHECKED, CHECKED, 500, []),
        (UNCHECKED, None, 0, []),
        (CHECKED, UNCHECKED, 0, []),
        (None, None, 0, [2]),
    ],
)
def test_backup_with_unchecked_partitions_stays_good_but_has_no_time_of_a_check(
    other, own, checked_ms, without_check
):
    verdict = verdict_of(contents(heartbeat(1), heartbeat(2, other)), own)
    assert verdict.is_good
    assert (verdict.checked_ms, verdict.nodes_without_check) == (checked_ms, without_check)


@pytest.mark.parametrize(
    ("successor", "damage"),
    [
        (CheckResult(checked_ms=500, unchecked_since_ms=1000 + HANDOVER_MS // 2), [LOST]),
        (None, [LOST]),
        (CHECKED, []),
        (UNCHECKED, []),  # A much later leadership does not bring them back.
    ],
)
def test_findings_of_a_node_that_has_gone_count_until_its_successors_have_checked(successor, damage):
    gone = heartbeat(3, CheckResult(500, 1, (LOST,)), taken_ms=1000)
    verdict = verdict_of(contents(heartbeat(1), heartbeat(2, successor), gone), None)
    assert (verdict.damage, verdict.is_good) == (damage, not damage)


def test_records_are_uploaded_until_the_earliest_time_of_all_awaited_nodes_by_the_slowest_clock():
    first = heartbeat(1, complete_ms=900, skew_ms=-20)
    assert uploaded_until_ms(contents(first, heartbeat(2, complete_ms=800, skew_ms=30)), 0) == 750
    assert uploaded_until_ms(contents(first, heartbeat(2, complete_ms=0)), 0) == 0
    assert uploaded_until_ms(contents(first), 0) == 0
