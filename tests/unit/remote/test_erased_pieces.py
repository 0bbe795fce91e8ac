"""Pieces whose last batch an erasure has emptied or removed."""

import pytest

from rivven.features.tiered_storage.backup.log_restore import gap_filler_batch
from rivven.log.compaction.batch import without_records
from rivven.records.batch import iterate_batches, parse_header
from tests.unit.log.harness import NOW, batch_of
from tests.unit.remote.tiers import tiers


@pytest.mark.parametrize(("kept", "is_emptied"), [(1, True), (1, False), (0, False)])
def test_tiered_log_with_an_erased_last_batch_still_finds_its_max_timestamp_and_log_end(kept, is_emptied):
    async def erase(_piece, data):
        at, header = list(iterate_batches(data))[kept]
        return bytes(data[:at]) + (without_records(header) if is_emptied else b""), b"", 0

    with tiers() as t:
        t.broker.commit(batch_of(b"a", timestamp=NOW), batch_of(b"b", timestamp=NOW + 1))
        t.upload()
        assert t.run(gap_filler_batch(t.remote)) == []
        t.run(t.remote.reseal(lambda _piece: True, erase))
        assert t.run(t.remote.reader.largest_timestamp(0, 2, 0)) == (NOW if kept else None)
        added = [parse_header(batch).record_count for batch in t.run(gap_filler_batch(t.remote))]
        assert added == ([] if is_emptied else [0])
