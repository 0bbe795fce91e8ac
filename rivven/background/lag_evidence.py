"""Answers the questions by which a node explains a group's lag, as coordinator, as leader and as any node."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from rivven.api.connection_session import Session
from rivven.api.topic_log_access import find_waiting_record
from rivven.background.node import Node
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.errors import RivvenError
from rivven.groups.group import Group
from rivven.groups.lag import assigned_topics
from rivven.groups.lag_evidence import Commit, GroupEvidence, Position, Throttle, WaitingRecord
from rivven.groups.offsets import subscribed_topics
from rivven.protocol.namespaces import realm_of
from rivven.rights.quotas import WAIT_MAX_S

SEARCH_SECONDS: Final = 3
"""How long a leader looks for waiting records. The partitions that it has not reached stay unknown."""

THROTTLED_SECONDS: Final = WAIT_MAX_S + 5
"""A client counts as throttled for this long after a throttled fetch. By then it has sent the next one."""


async def inspect_group(s: Node, group_id: str) -> GroupEvidence:
    """Returns what this coordinator knows of a group, which need not exist. Raises coordinator errors."""
    groups, image = s.groups, s.metadata.image
    machine = await groups.current(groups.shard_of(group_id), s.clock.monotonic())
    ages_ms = groups.rebalance_ages_ms(group_id)
    offsets = [(topic, dict(own)) for topic, own in groups.committed_offsets(group_id).items()]
    if (consumers := machine.consumer_groups.get(group_id)) is not None:
        client_ids = {member_id: member.client_id for member_id, member in consumers.members.items()}
        subscribed, rebalanced_at_ms = consumers.subscribed_topics(), consumers.target.since_ms
    else:
        classic = machine.group(group_id, groups.steady_ms()) or Group(group_id)
        client_ids = {member_id: member.client_id for member_id, member in classic.members.items()}
        subscribed, rebalanced_at_ms = subscribed_topics(classic, image), classic.state_since_ms
    members = {
        (machine.charges.payer_of(group_id, member_id), client_id)
        for member_id, client_id in client_ids.items()
    }
    commits = [
        Commit(topic, index, committed.commit_ms, committed.principal)
        async for (topic, own) in iterate_with_pauses(offsets)
        async for index, committed in iterate_with_pauses(own.items())
    ]
    assigned = await current_time_slice().through(assigned_topics(machine, group_id, image))
    return GroupEvidence(
        commits, sorted(assigned), sorted(subscribed or ()), sorted(members), rebalanced_at_ms, ages_ms
    )


async def find_waiting_records(s: Node, positions: list[Position]) -> list[WaitingRecord | None]:
    """Returns the first waiting record at each position, or None where this node cannot tell."""
    found: list[WaitingRecord | None] = [None] * len(positions)
    with suppress(TimeoutError):
        async with asyncio.timeout(SEARCH_SECONDS):
            async for number, position in iterate_with_pauses(enumerate(positions), 1):
                with suppress(RivvenError):  # The partition has moved, is offline, or was just trimmed.
                    found[number] = await _find_waiting_record(s, position)
    return found


async def _find_waiting_record(s: Node, position: Position) -> WaitingRecord | None:
    if (topic := s.metadata.image.topics_by_id.get(position.topic_id)) is None:
        return None
    partition = s.replicas.leader(topic.name, position.partition)
    offset, at_ms = await find_waiting_record(partition, position.offset)
    transactions = partition.log.transactions
    producer_id = next(iter(transactions.open), None) if transactions else None
    return WaitingRecord(offset, at_ms, partition.last_stable_offset, producer_id)


async def list_throttles(s: Node, prefix: str, principals: list[str], topics: list[str]) -> list[Throttle]:
    """Returns the clients of a namespace's principals whose fetches of these topics are throttled here."""
    since = s.clock.monotonic() - THROTTLED_SECONDS
    wanted_principals, wanted_topics = set(principals), set(topics)
    realm, found = realm_of(prefix), set()
    async for session in iterate_with_pauses(s.sessions.all()):
        if not isinstance(session, Session) or session.subject is None:
            continue
        fetch = session.throttled_fetch
        if fetch is None or fetch.at < since or wanted_topics.isdisjoint(fetch.topics):
            continue
        principal = f"{prefix}{session.subject.principal}"
        # Another namespace may have a user of the same name, and read the same topic as an import.
        if session.subject.principal.realm == realm and principal in wanted_principals:
            found.add(Throttle(principal, session.subject.client_id, fetch.quota))
    return list(found)
