"""Samples the keys of fetched batches, for `rivven_shared.key_placement`. Pure; it runs in a worker."""

from __future__ import annotations

from rivven.records.batch import batch_body, batch_spans, crc_matches, iterate_batches
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.search import STEP_BYTES
from rivven_shared.key_placement import SAMPLED_KEYS, is_evidence, refuted_partitioners


def sample_keys(
    data: bytes, start: int, sought: bytes, partition: int, partitions: int
) -> tuple[int, bool | None, int, list[str]]:
    """Returns a `KeySample` of the answer to a fetch from `start`, as a tuple. Raises RecordsUnreadable."""
    following, inflated, has_value, keys = start, 0, None, set[bytes]()
    for position, header in iterate_batches(data):
        if inflated >= STEP_BYTES:
            break
        following = header.last_offset + 1
        if header.is_control:
            continue
        if not crc_matches(data, position, header):
            raise RecordsUnreadable("the batch's checksum is wrong")
        body = batch_body(data, position, header)
        inflated += len(body)
        for span in batch_spans(header, body):
            if span.key_start < 0:
                continue
            key = body[span.key_start : span.key_end]
            if key == sought:
                has_value = span.value_start >= 0
            if span.value_start >= 0 and len(keys) < SAMPLED_KEYS and is_evidence(key):
                keys.add(key)
    if has_value:
        keys.add(sought)
    return following, has_value, len(keys), refuted_partitioners(keys, partition, partitions)
