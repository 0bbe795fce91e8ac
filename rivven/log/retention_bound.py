"""Decides which records may share a segment, so that none stays long beyond retention.ms. Pure.

A segment's records may *span* segment.ms, or 1 % of retention.ms if that is longer. Without that floor, a
short segment.ms would split a long history into thousands of segments that compaction may not merge.
Apart from this rule, the writer closes a segment when it has been open for segment.ms.

Retention deletes a segment once its newest record has expired. So whatever puts records into one segment asks
`timestamp_limit`: the writer, for producers, followers, bridges and restores alike, and compaction before it
merges segments. Re-encryption and erasure rewrite one segment into one, and a piece in the bucket is part of
one segment, so they inherit the bound.

A log loses only its oldest records. A record therefore counts as no older than those before it, and the first
batch dates the whole segment. Timestamps that jump back never begin a segment. Those that advance begin one
for each span: about a hundred in the retention period. Histories that are loaded one after another may each
begin that many, because a segment that begins for another reason is dated anew.
"""

from __future__ import annotations

from rivven.config.settings import LONG_MAX
from rivven.config.topic_settings import TopicConfig

CLOCK_AHEAD_MS = 3_600_000
"""How far in the future a timestamp is still believed. The default of message.timestamp.after.max.ms."""

SPANS_PER_RETENTION = 100


def timestamp_limit(config: TopicConfig, first_timestamp: int, now_ms: int) -> int:
    """Returns the largest timestamp that may join a segment whose first batch has `first_timestamp`."""
    if not config.expires_by_time:
        return LONG_MAX
    if first_timestamp > now_ms + CLOCK_AHEAD_MS:
        return LONG_MAX  # Otherwise a clock that runs away could begin segments without end.
    span_ms = max(config.segment_ms, config.retention_ms // SPANS_PER_RETENTION)
    # Records that have expired already keep no other record, however far apart they are.
    return max(first_timestamp + span_ms, now_ms - config.retention_ms)
