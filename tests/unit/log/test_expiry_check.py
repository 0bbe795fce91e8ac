"""How far a segment has expired, judged batch by batch."""

import pytest

from rivven.config.settings import LONG_MAX
from rivven.log.expiry_check_jobs import find_expired_end
from rivven.records.batch import Record, build_batch


def search(tmp_path, timestamps, *, start=0, committed=None, excess_batches=0):
    """Searches a segment with one record in each batch, where all before the time 100 have expired."""
    batches = [bytes(build_batch([Record(0, timestamp, b"k", b"v", [])])) for timestamp in timestamps]
    stored = b"".join(offset.to_bytes(8) + each[8:] for offset, each in enumerate(batches))
    (path := tmp_path / "0.log").write_bytes(stored)
    source = 0, len(batches) if committed is None else committed, str(path), len(stored), None, ()
    return find_expired_end(source, start, 100, excess_batches * len(batches[0]))


@pytest.mark.parametrize(
    ("timestamps", "options", "expected"),
    [
        ([10, 20, 100, 30], {}, (2, 100)),
        ([200, 10], {}, (0, 200)),
        ([200, 10, 300], {"start": 1}, (2, 300)),
        ([10, -1, 200], {}, (1, 200)),
        ([-1, 10, -1], {}, (2, LONG_MAX)),
        ([10, 20, 30], {"committed": 2}, (2, LONG_MAX)),
        ([200, 300, 400], {"excess_batches": 2}, (2, 400)),
    ],
)
def test_only_the_committed_beginning_that_retention_would_delete_has_expired(
    tmp_path, timestamps, options, expected
):
    assert search(tmp_path, timestamps, **options) == expected
