"""Markers are built and read through caches, which must not mix them up."""

from itertools import product

from rivven.records.batch import parse_header, patch_offset_and_epoch
from rivven.records.control import Marker, build_marker, read_marker


def test_each_marker_reads_back_as_it_was_built_whatever_became_of_its_earlier_copy():
    for producer_id, epoch, now_ms, commit, coordinator, _ in product((0, 1), repeat=6):
        marker = Marker(bool(commit), coordinator)
        batch = build_marker(producer_id, epoch, marker, now_ms)
        header = parse_header(batch)
        assert (header.producer_id, header.producer_epoch, header.max_timestamp) == (
            producer_id,
            epoch,
            now_ms,
        )
        assert (header.base_offset, read_marker(batch, 0, header)) == (0, marker)
        patch_offset_and_epoch(batch, 5, 5)
