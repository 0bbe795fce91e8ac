"""The rule by which senders, workers, the broker and previews judge a job's delay (ADR 0034). Pure.

A job may wait until its record is as old as its topic's retention. Retention by age then waits for the
unfinished job, for `retention_hold_ms` at most, which leaves room for its run and its retries.

    timestamp                  + retention.ms                + the hold
        |---- the job may be due ----|---- it runs and retries ----|---- the record may be deleted

A negative retention is no limit, as in the topic's settings.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

NOT_BEFORE_HEADER: Final = "rivven-not-before-ms"

LONGEST_HOLD_MS: Final = 86_400_000

ROUNDING_MS: Final = 1
"""What a delay gains if its sender rounds the due time up and the timestamp down, as stored jobs may show."""

CLOCK_AHEAD_MS: Final = 60_000
"""How far a sender's clock may be ahead of a broker that sets the timestamps."""


def retention_ms_of(settings: Mapping[str, str]) -> int:
    """Returns the age at which a topic with these settings deletes records, or -1 if it never does."""
    return int(settings.get("retention.ms", -1)) if "delete" in settings.get("cleanup.policy", "") else -1


def outlasts_retention(due_ms: float, timestamp_ms: float, retention_ms: int) -> bool:
    """Whether a job is due too late for its topic: `send` refuses it, and nothing promises its run."""
    return 0 <= retention_ms < due_ms - timestamp_ms


def allowance_ms(retention_ms: int, *, log_append_time: bool) -> int:
    """Returns what the broker takes off a due time before it applies `outlasts_retention`.

    The sender has judged by its own clock, so this keeps the broker from failing a job that was accepted.
    """
    if not log_append_time:
        return ROUNDING_MS
    return ROUNDING_MS + min(CLOCK_AHEAD_MS, retention_hold_ms(retention_ms) // 2)


def retention_hold_ms(retention_ms: int) -> int:
    """Returns how long retention by age waits for an unfinished job: as long again, but a day at most."""
    return max(0, min(retention_ms, LONGEST_HOLD_MS))


def outlasts_hold(due_ms: float, timestamp_ms: float, retention_ms: int) -> bool:
    """Whether retention may delete an unfinished job's record before `due_ms`, although it waits for jobs."""
    return outlasts_retention(due_ms - retention_hold_ms(retention_ms), timestamp_ms, retention_ms)


def retry_room_ms(retention_ms: int) -> int:
    """Returns the part of the hold in which a delayed job's retries may start.

    The rest is for its last run, and for the copy in its dead letter.
    """
    return retention_hold_ms(retention_ms) // 2


def word_refusal(retention_ms: int) -> str:
    return f"retention.ms={retention_ms} would remove the job before its delay ends"
