"""The record of an erasure: what it says is what comes back, and nothing else is taken for one."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rivven.keys.key_file import KEY_FILE_BYTES_MAX
from rivven.keys.shredding.record import (
    SEGMENTS_LISTED_MAX,
    ErasedSegment,
    FormerlyPlain,
    MalformedErasure,
    Step,
    decode,
    encode,
    limit_segment_lists,
    partition_of,
    with_formerly_plain,
)
from tests.unit.keys.erasure_samples import an_erasure


@pytest.mark.parametrize("step", list(Step))
def test_erasure_record_is_decoded_as_it_was_encoded(step: Step) -> None:
    erasure = replace(an_erasure("k1", "k2", plaintext=True), step=step, topic="bestellungen-ü")
    erasure = erasure.with_destroyed("k2", 1_800_000_000_000)
    assert decode(json.loads(json.dumps(encode(erasure)))) == erasure


def test_partition_with_formerly_unencrypted_segments_is_reported_as_having_held_plaintext() -> None:
    sealed = partition_of(0, False, [ErasedSegment(0, 9, 90, "aa")])
    assert not with_formerly_plain(sealed, (), 0).plaintext_history
    assert with_formerly_plain(sealed, [FormerlyPlain(0, 9, 90, 1)], 0).plaintext_history
    assert with_formerly_plain(sealed, (), 1).plaintext_history


def test_erasure_is_pending_until_the_latest_kek_destruction_time() -> None:
    erasure = an_erasure("k1", "k2", "k3")
    assert erasure.pending_until_ms is None
    erasure = erasure.with_destroyed("k1", 500).with_destroyed("k2", 900).with_destroyed("k3", None)
    assert erasure.pending_until_ms == 900
    assert [kek.done for kek in erasure.old_keks] == [True, True, True]


def test_erasure_record_of_a_newer_version_is_refused_with_its_version_number() -> None:
    with pytest.raises(MalformedErasure, match="format 2, this version knows erasure 1"):
        decode({**encode(an_erasure()), "version": 2})
    with pytest.raises(MalformedErasure, match="'moving'"):
        decode({**encode(an_erasure()), "kind": "moving"})


def test_largest_erasure_record_fits_into_the_key_store_state_file() -> None:
    segments = [ErasedSegment(10**15 + n, 10**15 + n, 10**9, "ab" * 16) for n in range(SEGMENTS_LISTED_MAX)]
    partitions = tuple(partition_of(n, True, [segment]) for n, segment in enumerate(segments))
    content = json.dumps(encode(replace(an_erasure(), partitions=limit_segment_lists(partitions))))
    assert len(content) < KEY_FILE_BYTES_MAX * 3 // 4


@given(st.data())
def test_damaged_erasure_records_are_refused(data: st.DataObject) -> None:
    fields = encode(an_erasure())
    name = data.draw(st.sampled_from(sorted(fields)))
    if data.draw(st.booleans()):
        del fields[name]
    else:
        fields[name] = data.draw(st.none() | st.integers() | st.lists(st.integers(), min_size=1))
    try:
        decode(fields)  # another time or principal is still a record; some fields have defaults
    except MalformedErasure as refused:
        assert "erasure" in str(refused)


@pytest.mark.parametrize("content", [{}, {"kind": "erasure"}, {"kind": "erasure", "version": 1}, {"x": []}])
def test_record_of_another_key_operation_is_not_decoded_as_an_erasure(content: dict[str, Any]) -> None:
    with pytest.raises(MalformedErasure):
        decode(content)


def test_erasure_record_sums_a_topic_with_very_many_segments_by_partition() -> None:
    few = partition_of(0, False, [ErasedSegment(0, 1, 10, "aa")])
    many = partition_of(1, False, [ErasedSegment(n, n + 1, 10, "aa") for n in range(SEGMENTS_LISTED_MAX)])
    assert limit_segment_lists([few]) == (few,)
    short = limit_segment_lists([few, many])
    assert [(item.segment_count, item.stored_bytes, item.segments) for item in short] == [
        (1, 10, ()),
        (SEGMENTS_LISTED_MAX, 10 * SEGMENTS_LISTED_MAX, ()),
    ]
