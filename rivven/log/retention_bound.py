"""Decides which records may share a segment, so that none stays over segment.ms beyond retention.ms. Pure.

Retention deletes a segment once its newest record has expired. So whatever puts records into one segment asks
`timestamp_limit`: the writer, for producers, followers, bridges and restores alike, and compaction before it
merges segments. Re-encryption and erasure rewrite one segment into one, and a piece in the bucket is part of
one segment, so they inherit the bound.

A log loses only its oldest records. A record therefore counts as no older than those before it, and the first
batch dates the whole segment. Timestamps that jump back never begin a segment. Those that advance begin at
most as many as a live producer would: one for each segment.ms of the retention period.
"""

from __future__ import annotations

from rivven.config.settings import LONG_MAX
from rivven.config.topic_settings import TopicConfig

CLOCK_AHEAD_MS = 3_600_000
"""How far in the future a timestamp is still believed. The default of message.timestamp.after.max.ms."""


def timestamp_limit(config: TopicConfig, first_timestamp: int, now_ms: int) -> int:
    """Returns the largest timestamp that may join a segment whose first batch has `first_timestamp`."""
    if not config.expires_by_time:
        return LONG_MAX
    if first_timestamp > now_ms + CLOCK_AHEAD_MS:
        return LONG_MAX  # Otherwise a clock that runs away could begin segments without end.
    # Records that have expired already keep no other record, however far apart they are.
    return max(first_timestamp + config.segment_ms, now_ms - config.retention_ms)
