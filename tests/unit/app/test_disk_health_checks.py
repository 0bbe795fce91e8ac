"""When a disk is called the limit, and what is advised."""

from __future__ import annotations

import pytest

from rivven.app.disk_health_checks import judge_syncs
from rivven.telemetry.fsync_latency import RecentCommits

HOUR = (3600, 0.001, 10)


def finding(*phases, files=1, wal="unused"):
    """A phase has its seconds, those of each round, and the pause after each."""
    now = 0.0
    recent = RecentCommits(lambda: now)
    for length, seconds, pause in phases:
        end = now + length
        while now < end:
            now += seconds
            recent.add(files, seconds)
            now += pause
    return judge_syncs(1, recent.figures(), wal)


@pytest.mark.parametrize(
    ("phases", "result"),
    [
        pytest.param([], "ok", id="idle"),
        pytest.param([(70, 0.004, 0)], "ok", id="always syncing, but fast"),
        pytest.param([(1, 40, 0)], "ok", id="one stall alone"),
        pytest.param([(20, 0.004, 0), (1, 40, 0)], "ok", id="one stall under load"),
        pytest.param([(120, 0.03, 1)], "ok", id="slow, with time to spare"),
        pytest.param([(1, 0.05, 0)], "ok", id="a slow moment after the start"),
        pytest.param([(600, 0.1, 0), (1, 0.1, 61)], "ok", id="slow, and idle since"),
        pytest.param([(600, 0.1, 0), (60, 0.004, 0)], "ok", id="slow, and fast since"),
        pytest.param([HOUR, (40, 0.03, 0)], "warning", id="slow after a good hour"),
        pytest.param([HOUR, (60, 0.3, 5)], "warning", id="very slow under little load"),
        pytest.param([HOUR, (60, 8, 0)], "warning", id="one stall after another"),
    ],
)
def test_disk_is_blamed_only_for_sustained_delays(phases, result):
    assert finding(*phases).severity == result


def test_disk_figures_match_the_latency_histogram():
    assert finding((0.99, 0.004, 0.006)).text.endswith("last minute, 4.0 ms on average, 99 % within 5 ms")
    assert finding((1, 9, 0)).text == "1 in the last minute, 9,000.0 ms on average"
    assert finding((1, 9, 61)).text == "none in the last minute"


@pytest.mark.parametrize(
    ("wal", "files", "words"),
    [("off", 50, "log.wal.enable"), ("no_room", 50, "512 MiB"), ("off", 1, ""), ("used", 50, "")],
)
def test_write_ahead_log_is_advised_only_where_it_would_help(wal, files, words):
    cure = finding((60, 0.1, 0), files=files, wal=wal).remedy
    assert words in cure and ("write-ahead" in cure) == bool(words) and "3,000 write IOPS" in cure
