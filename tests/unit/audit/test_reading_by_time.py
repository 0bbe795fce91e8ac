"""`tail` and a search since a time read little, and miss nothing when the clock has stepped back."""

import json
from itertools import islice

import pytest

from rivven.audit import time_range_search
from rivven.audit.event_reader import EventFilter, events_backwards, read_matching_events, search_page
from rivven.audit.events import AuditEvent, timestamp
from rivven.audit.file_sink import FileRules, FileSink
from rivven.audit.rotated_files import chain_files
from tests.unit.audit.trails import START_MS, Written, empty_disk
from tests.unit.audit.world import LOG
from tests.unit.clock import ManualClock

HOUR = 3_600_000
DELETION = AuditEvent("topic_delete", "delete", "topic:payments", principal="user:bob")

both_forms = pytest.mark.parametrize("compressed", [False, True], ids=["plain", "compressed"])


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps the trails small enough for a fast test."""
    monkeypatch.setattr(time_range_search, "PROBE_STEP_BYTES", 32 << 10)
    monkeypatch.setattr(time_range_search, "WHOLE_BYTES", 32 << 10)
    monkeypatch.setattr(time_range_search, "BLOCK_BYTES", 32 << 10)


class Reads:
    """Counts the bytes that are read from a trail's files."""

    def __init__(self, trail: Written, compressed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
        files = trail.store().files
        sink = FileSink(files, LOG, ManualClock(START_MS), FileRules(compress=compressed))
        while sink.compress_step():
            pass
        self.paths = chain_files(files, LOG)
        self.stored = sum(map(files.size, self.paths))
        self.bytes = 0
        kind = type(files.open(LOG, "read"))
        read = kind.read

        def counted(file, size: int, position: int) -> bytes:
            found = read(file, size, position)
            self.bytes += len(found)
            return found

        monkeypatch.setattr(kind, "read", counted)


def trail_of_days(days: int) -> Written:
    trail = Written(empty_disk())
    for _ in range(days):
        trail.add(400, apart_ms=24 * HOUR // 400)
        trail.close_file()
    trail.add(5)
    return trail


def since(trail: Written, at: str) -> list[dict]:
    return [event for event in map(json.loads, trail.lines) if event["timestamp"] >= at]


@pytest.mark.medium
@both_forms
def test_audit_search_of_the_last_hours_reads_only_a_small_part_of_the_trail(
    compressed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    trail = trail_of_days(20)
    reads = Reads(trail, compressed, monkeypatch)
    wanted = EventFilter(since=timestamp(trail.now_ms - 2 * HOUR))
    assert list(read_matching_events(trail.files, reads.paths, wanted)) == since(trail, wanted.since)
    assert reads.bytes < reads.stored / 8


@pytest.mark.medium
@both_forms
def test_audit_tail_reads_only_the_newest_files(compressed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    trail = trail_of_days(20)
    reads = Reads(trail, compressed, monkeypatch)
    last = list(islice(events_backwards(trail.files, reads.paths, EventFilter()), 8))
    assert last[::-1] == [json.loads(line) for line in trail.lines[-8:]]
    assert reads.bytes < reads.stored / 10


@both_forms
@pytest.mark.parametrize("step_ms", [3_000, 60_000, HOUR, 400 * 24 * HOUR])
def test_audit_search_finds_lines_written_before_the_clock_stepped_back(
    compressed: bool, step_ms: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    trail = Written(empty_disk())
    trail.add(700, apart_ms=100)
    trail.add(1, DELETION)
    wanted = EventFilter(since=timestamp(trail.now_ms - 500))
    trail.now_ms -= step_ms
    trail.add(700, apart_ms=2)
    trail.close_file()
    trail.add(50, apart_ms=2)
    paths, expected = Reads(trail, compressed, monkeypatch).paths, since(trail, wanted.since)
    assert expected[-1]["resource"] == "topic:payments"
    assert list(read_matching_events(trail.files, paths, wanted)) == expected
    assert list(events_backwards(trail.files, paths, wanted)) == expected[::-1]
    assert search_page(trail.files, LOG, wanted, 1_000).items == expected[::-1]


def test_audit_search_pages_continue_across_a_rotation_and_a_compression(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    trail = trail_of_days(2)
    trail.add(300)
    trail.store()
    expected = [json.loads(line) for line in reversed(trail.lines)]
    page = search_page(trail.files, LOG, EventFilter(), 1_000, work=20_000)
    found = page.items
    assert page.searched_to == found[-1]["timestamp"]
    trail.files.remove(LOG)
    trail.close_file()
    trail.add(1)
    Reads(trail, True, monkeypatch)
    while page.next:
        page = search_page(trail.files, LOG, EventFilter(), 1_000, page.next, work=100_000)
        found += page.items
    assert found == expected


@pytest.mark.parametrize("pattern", ['topic:a"b*', "topic:[ax]?b*", "*ü?", "topic:a?b/\\*"])
def test_audit_search_patterns_match_names_that_are_stored_escaped(pattern: str) -> None:
    trail = Written(empty_disk())
    trail.add(1, AuditEvent("authorization", "describe", 'topic:a"b/\\üx'))
    assert len(list(read_matching_events(trail.store().files, [LOG], EventFilter(resource=pattern)))) == 1


@pytest.mark.parametrize(("until_minute", "found"), [(30, 1), (5, 0)])
def test_audit_search_for_part_of_an_hour_finds_the_hourly_count_written_at_its_end(
    until_minute: int, found: int
) -> None:
    times = {"counted_since": timestamp(START_MS + 600_000), "counted_until": timestamp(START_MS + HOUR)}
    trail = Written(empty_disk())
    trail.add(1, AuditEvent("authorization", "consume", "topic:salaries", details=times), apart_ms=HOUR)
    wanted = EventFilter(since=timestamp(START_MS), until=timestamp(START_MS + until_minute * 60_000))
    assert len(list(read_matching_events(trail.store().files, [LOG], wanted))) == found
    assert len(search_page(trail.files, LOG, wanted, 10).items) == found


def test_audit_search_misses_no_line_when_the_log_rotates_during_the_search() -> None:
    trail = trail_of_days(1).store()
    events = read_matching_events(trail.files, chain_files(trail.files, LOG))
    found = [next(events)]
    trail.files.rename(LOG, f"{LOG}.{400:020d}")
    trail.files.open(LOG, "new")
    assert [*found, *events] == [json.loads(line) for line in trail.lines]
