"""Checks the leader's shortcut for followers in step, while a simulation runs."""

import copy
from collections import Counter

from rivven.cluster.replication.follower_reads import READ_BYTES, FollowerCursor, SharedReads


def compare_shortcuts(monkeypatch):
    """Compares each part that `take_if_caught_up` builds with that of `take`. Counts the outcomes."""
    shortcut, seen = FollowerCursor.take_if_caught_up, Counter()

    def both(cursor, buffers):
        twin, before = copy.copy(cursor), len(buffers)
        part = shortcut(cursor, buffers)
        if part is None:
            assert len(buffers) == before and cursor.awaits_batches == twin.awaits_batches
            seen["declined"] += 1
            return None
        allowed = twin.valid and twin.due
        expected, batches = twin.take(SharedReads(), READ_BYTES, 0)
        same = allowed and part == expected and b"".join(buffers[before:]) == b"".join(batches)
        seen[
            "batches"
            if same and (twin.stale, twin.sent_end) == (cursor.stale, cursor.sent_end)
            else "different"
        ] += 1
        return part

    monkeypatch.setattr(FollowerCursor, "take_if_caught_up", both)
    return seen
