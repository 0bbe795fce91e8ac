"""Prepares a share group for a worker, and reads the settings that the worker must keep to."""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from rivven_client.connection import Connection
from rivven_client.failures import FailureKind, NotAllowed, Refused
from rivven_client.groups import alter_group, group_settings
from rivven_client.own_rights import sees_group_settings
from rivven_client.topics import partition_numbers

_START = "share.auto.offset.reset"
_DEAD_LETTERS = "errors.deadletterqueue.topic.name"

_log = logging.getLogger("rivven_client")


class GroupTerms(NamedTuple):
    """The defaults are for a worker that may not read them: 15 s is the least that brokers usually allow."""

    lock_s: float = 15.0
    deliveries_max: float = math.inf


def prepare_group(connection: Connection, group: str, topics: Sequence[str]) -> GroupTerms:
    """Raises ClientFailed if the broker cannot be reached, refuses the login, or lacks a topic."""
    for topic in topics:
        partition_numbers(connection, topic)
    found = None
    with suppress(NotAllowed):
        found = group_settings(connection, group) if sees_group_settings(connection, group) else None
    if found is None:
        _log.warning(
            "the worker lacks DescribeConfigs on group %s. It assumes locks of %g s, and cannot check that "
            "the group has a dead-letter topic and %s=earliest",
            *(group, GroupTerms().lock_s, _START),
        )
        return GroupTerms()
    own, everything = found
    if _START not in everything:
        raise Refused("this broker has no share groups", FailureKind.INVALID)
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
    return GroupTerms(int(lock_ms) / 1000, int(limit) if limit else math.inf)
