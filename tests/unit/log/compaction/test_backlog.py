"""How long records have waited for compaction."""

from rivven.log.compaction.backlog import Backlog


def waits_after_an_hour(compacted_a_minute: int) -> list[float]:
    """Writers add 100 records a minute, and the partition is always due."""
    backlog = Backlog()
    for minute in range(61):
        backlog.note("log", 1, compacted_a_minute * minute, 100 * (minute + 1), 60.0 * minute)
    return backlog.waits(3600.0)


def test_partition_that_is_always_due_has_no_wait_while_compaction_keeps_up() -> None:
    assert waits_after_an_hour(100) == [0]


def test_wait_grows_when_writers_outrun_compaction_although_passes_end() -> None:
    assert waits_after_an_hour(50) == [1800]
    assert waits_after_an_hour(0) == [3600]


def test_uncompacted_bytes_that_are_not_due_have_no_wait() -> None:
    backlog = Backlog()
    backlog.note("log", 90, 0, 10, 0.0)
    backlog.note("log", 40, 5, None, 1.0)
    assert (backlog.uncompacted_bytes(), backlog.waits(9999.0)) == (40, [])
    backlog.retain(set())
    assert backlog.uncompacted_bytes() == 0
