"""A member is replaced by one with smaller fetches only if that skips no record."""

from types import SimpleNamespace

import pytest
from confluent_kafka import OFFSET_INVALID as NONE
from confluent_kafka import TopicPartition

from rivven_client.consumer.narrow_links import successor_would_skip


@pytest.mark.parametrize(
    ("position", "committed", "keeps_positions", "skips"),
    [(NONE, NONE, True, True), (7, NONE, True, False), (7, NONE, False, True), (7, 5, False, False)],
)
def test_successor_at_latest_needs_a_commit_or_a_kept_position(position, committed, keeps_positions, skips):
    member = SimpleNamespace(
        assignment=lambda: [TopicPartition("t", 0)],
        position=lambda _parts: [TopicPartition("t", 0, position)],
        committed=lambda _parts, _timeout: [TopicPartition("t", 0, committed)],
    )
    latest, earliest = ({"auto.offset.reset": start} for start in ("latest", "earliest"))
    assert successor_would_skip(member, latest, keeps_positions=keeps_positions) == skips
    assert not successor_would_skip(member, earliest, keeps_positions=keeps_positions)
