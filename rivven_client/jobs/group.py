"""Prepares a share group for a worker, and reads its settings and its backlog."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple

from rivven_client.admin.groups import GroupInfo, JobsInfo, alter_group, group_from_api, group_settings
from rivven_client.admin.own_rights import may_on_group, sees_group_settings
from rivven_client.admin.topics import offset_bounds, partition_numbers
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind, NotAllowed, Refused
from rivven_client.jobs.delays import retention_ms
from rivven_client.types import PartitionByName
from rivven_shared import job_delays

if TYPE_CHECKING:
    from confluent_kafka import Message

_START = "share.auto.offset.reset"
_ISOLATION = "share.isolation.level"
JOBS = "share.jobs.enable"
MASKED = "share.jobs.masked"
_DEAD_LETTERS = "errors.deadletterqueue.topic.name"

ASK_S = 3.0
"""How long a starting worker waits for the Admin API, which it needs only in order to warn."""

_log = logging.getLogger("rivven_client")


class GroupTerms(NamedTuple):
    """The settings of a share group that a worker depends on, such as lock duration and delivery limit.

    The defaults apply if the worker may not read the settings: 15 s is the shortest lock that brokers usually
    allow.
    """

    lock_s: float = 15.0
    deliveries_max: float = math.inf
    committed_only: bool = False
    renews_locks: bool = False
    retentions_ms: Mapping[str, int] = {}
    """Each topic's retention time. It is known only for a group with share.jobs.enable."""


def outlasts_retention(terms: GroupTerms, message: Message, pause_s: float) -> bool:
    """Whether retention could delete a job's record before a retry pause of `pause_s` ends.

    The job's dead letter would then have no copy of the record.
    """
    timestamp_ms = message.timestamp()[1]
    kept_ms = terms.retentions_ms.get(message.topic() or "", -1)
    due_ms = 1000 * (time.time() + pause_s)
    if timestamp_ms < 0 or not job_delays.outlasts_retention(due_ms, timestamp_ms, kept_ms):
        return False
    if job_delays.NOT_BEFORE_HEADER not in dict(message.headers() or ()):
        return True
    # Its delay may have used up the whole retention.
    return job_delays.outlasts_retention(due_ms - job_delays.retry_room_ms(kept_ms), timestamp_ms, kept_ms)


def prepare_group(connection: Connection, group: str, topics: Sequence[str]) -> GroupTerms:
    """Raises ClientFailed if the broker cannot be reached, refuses the login, or lacks a topic."""
    for topic in topics:
        partition_numbers(connection, topic)
    found = None
    with suppress(NotAllowed):
        found = group_settings(connection, group) if sees_group_settings(connection, group) else None
    if found is None:
        _log.warning(
            "the worker lacks DescribeConfigs on group %s. It assumes locks of %g s, renews none, and "
            "cannot check that the group has a dead-letter topic, %s=earliest and %s=read_committed, or "
            "that it obeys delays",
            *(group, GroupTerms().lock_s, _START, _ISOLATION),
        )
        _warn_of_history(connection, group, topics, None)
        return GroupTerms()
    own, everything = found
    if _START not in everything:
        raise Refused("this broker has no share groups", FailureKind.INVALID)
    committed_only = everything.get(_ISOLATION) == "read_committed"
    if not committed_only and _ISOLATION not in own:
        with suppress(ClientFailed):  # The group works without it, so the warning below is enough.
            if may_on_group(connection, group, "ALTER_CONFIGS"):
                alter_group(connection, group, {_ISOLATION: "read_committed"})
                committed_only = True
    if not committed_only:
        _log.warning(
            "group %s runs the jobs of aborted and open transactions: run `rivven group alter %s --set %s`",
            *(group, group, f"{_ISOLATION}=read_committed"),
        )
    if _START not in own:
        try:
            alter_group(connection, group, {_START: "earliest"})
        except NotAllowed:
            raise NotAllowed(
                f"group {group} would skip the jobs that are already queued, and the worker may not change "
                f"that: run `rivven group alter {group} --set {_START}=earliest`, or set it to latest",
                FailureKind.DENIED,
            ) from None
    if not everything.get(_DEAD_LETTERS):
        _log.warning("group %s drops jobs that are rejected or keep failing: set %s", group, _DEAD_LETTERS)
    lock_ms, limit = everything["share.record.lock.duration.ms"], everything.get("share.delivery.count.limit")
    deliveries_max = int(limit) if limit else math.inf
    renews_locks = own.get(JOBS) == "true"
    if JOBS in everything and JOBS not in own:
        _log.warning(
            "group %s is not a queue's group, so it ignores delays and runs those jobs at once: check the "
            "group's name, or run `rivven group alter %s --set %s=true`",
            *(group, group, JOBS),
        )
    _warn_of_history(connection, group, topics, own)
    retentions = {topic: retention_ms(connection, topic) for topic in topics if renews_locks}
    return GroupTerms(int(lock_ms) / 1000, deliveries_max, committed_only, renews_locks, retentions)


def _warn_of_history(
    connection: Connection, group: str, topics: Sequence[str], own: Mapping[str, str] | None
) -> None:
    """Warns of each topic that has records, but no position of the group. It may be another group's queue.

    A worker may not look at other groups. But `queue create` stores the position of a queue's own group, so
    that gets no warning. `own` has the settings that are set on the group, if the worker may read them.
    """
    if own is not None and own.get(_START) == "latest":
        return
    may_be_queue = own is None or own.get(JOBS) == "true"
    others = [topic for topic in topics if topic != group or not may_be_queue]
    if not others:
        return
    begun = _begun_topics(connection, group)
    is_new = own is not None and _START not in own  # Every worker leaves that setting.
    if begun is None and not is_new:
        if len(topics) > 1:
            _log.warning(
                "without the Admin API, the worker cannot tell whether group %s has read %s before. If not, "
                "it also runs the jobs that another group has finished there",
                *(group, ", ".join(others)),
            )
        return
    for topic in others:
        if topic not in (begun or ()) and _has_records(connection, topic):
            _log.warning(
                "group %s has never read %s, so it also runs the jobs that another group has finished there. "
                "If %s is another group's queue, stop this worker and give it that group",
                *(group, topic, topic),
            )


def _has_records(connection: Connection, topic: str) -> bool:
    try:
        starts, ends = offset_bounds(connection, topic, partition_numbers(connection, topic))
    except ClientFailed:  # A partition without a leader must not keep the worker from the others.
        return True
    return starts != ends


def _begun_topics(connection: Connection, group: str) -> set[str] | None:
    """Returns the topics in which a share group has a position, or None if the Admin API does not tell."""
    try:
        with closing(with_admin_api(Connection(connection.profile, ASK_S, "rivven-client"))) as asking:
            found = group_from_api(asking, group)
    except ClientFailed:
        return None
    return set() if found is None else {each.topic for each in found.offsets if each.committed >= 0}


def with_admin_api(connection: Connection) -> Connection:
    """Returns a connection that knows the Admin API, which alone tells a share group's backlog."""
    from rivven_client.admin.discovery import find_admin_url

    if connection.profile.admin_url:
        return connection
    try:
        url = find_admin_url(connection.profile, connection.timeout_s)
    except ClientFailed as failure:
        reason = f"until_empty needs the Admin API, so give admin_url: {failure.reason}"
        raise Refused(reason, FailureKind.SETTINGS) from None
    return Connection(
        replace(connection.profile, admin_url=url), connection.timeout_s, program="rivven-client"
    )


def finished_up_to(
    connection: Connection, group: GroupInfo, topics: Sequence[str], terms: GroupTerms
) -> dict[PartitionByName, int] | None:
    """Returns each partition's end offset if the share group has finished every job it can get, or else None.

    Raises ClientFailed.
    """
    from confluent_kafka import IsolationLevel, TopicPartition
    from confluent_kafka.admin import OffsetSpec

    begun = {(each.topic, each.partition): each for each in group.offsets}
    partitions = [(topic, number) for topic in topics for number in partition_numbers(connection, topic)]
    if not begun.keys() >= set(partitions):
        return None
    level = IsolationLevel.READ_COMMITTED if terms.committed_only else IsolationLevel.READ_UNCOMMITTED
    wanted = {TopicPartition(*partition): OffsetSpec.latest() for partition in partitions}
    asked = connection.read_each(lambda admin: admin.list_offsets(wanted, isolation_level=level))
    ends = {(part.topic, part.partition): connection.result(each).offset for part, each in asked.items()}
    for partition, end in ends.items():
        known = begun[partition]
        # The lag includes the records from an open transaction on, which no worker gets.
        if known.committed < end or known.lag is None or known.lag > known.end - end:
            return None
    return ends


def describe_unfinished(jobs: JobsInfo | None) -> str:
    """Says which jobs keep a queue from being empty, in the words of `rivven group describe`."""
    if jobs is None:
        return "the broker does not count them"
    counts = {
        "waiting": jobs.waiting,
        "delayed": jobs.delayed,
        "running": jobs.running,
        "retrying": jobs.retrying,
        "unwritten": jobs.unwritten,
        "lost": jobs.lost,
    }
    text = ", ".join(f"{count} {state}" for state, count in counts.items() if count) or "none is counted yet"
    if jobs.next_due_ms is not None:
        due = datetime.fromtimestamp(jobs.next_due_ms / 1000, UTC)
        text += f"; the next is due at {due:%Y-%m-%d %H:%M:%S} UTC"
    return text
