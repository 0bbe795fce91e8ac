"""When a disk counts as slow, and when as hanging."""

import pytest

from rivven.log.sync_times import SyncDelay, SyncTimes


class Disk:
    def __init__(self):
        self.now = 100.0
        self.times = SyncTimes(lambda: self.now)

    def sync(self, *durations, kind="round"):
        for seconds in durations:
            self.times.begin(kind)
            self.now += seconds
            self.times.end(kind)


@pytest.mark.parametrize(
    ("durations", "ms"),
    [
        ((), 0),
        ((0.01, 0.01, 0.01), 0),
        ((1, 1), 0),
        ((1, 0.01, 1, 1), 0),
        ((0.25, 0.25, 0.5), 500),
        ((0.01, 30), 30_000),
        ((3, 3, 3, 0.01), 0),
    ],
)
def test_a_disk_is_slow_after_several_slow_syncs_or_a_very_slow_one(durations, ms):
    disk = Disk()
    disk.sync(*durations)
    disk.sync(0.01, kind="another")
    assert disk.times.delay() == SyncDelay(ms)
    disk.now += 11
    assert disk.times.delay() == SyncDelay()


def test_stuck_sync_marks_the_disk_as_hanging_even_if_other_syncs_return():
    disk = Disk()
    disk.times.begin("member")
    for seconds, delay in ((1, SyncDelay()), (2, SyncDelay(3000)), (57, SyncDelay(60_000, hanging=True))):
        disk.now += seconds
        disk.sync(0)
        assert disk.times.delay() == delay
    disk.times.end("member")
    assert not disk.times.delay().hanging
