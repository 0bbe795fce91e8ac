"""Passes a member's request to its group's coordinator, and does the slow work that the coordinator needs."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import cast

from rivven.api.name_filters import matching_names
from rivven.api.request_context import RequestContext
from rivven.core.time_slices import current_time_slice
from rivven.errors import RivvenError
from rivven.groups.commands import (
    ConsumerHeartbeat,
    GroupCommand,
    MemberRefused,
    MemberRequest,
    Resolved,
    Subscription,
    Unassigned,
    Unprepared,
)
from rivven.groups.service import GroupCoordinator
from rivven.groups.subscription import interned
from rivven.shards.service import CoordinatorUnavailable
from rivven.types import Operation, ResourceType

ROUNDS_MAX = 8
"""The most coordinator round trips for one request. Five suffice unless others change the same member."""

RIGHTS_MS = 600_000
"""A member's permissions are rechecked this often, for authorizers that do not announce their changes."""

PATTERNS_REMEMBERED = 128

OTHER_PATTERNS_MAX = 8
"""How many other members' patterns are matched with a member's own, so that all get a new topic at once."""


def charged_principal(context: RequestContext) -> str:
    """Returns the caller's principal as an interned string.

    Group coordinators charge the state that they keep for the caller to this name.
    """
    return sys.intern(f"{context.names.prefix}{context.principal or ''}")


class MemberRequests:
    def __init__(self, coordinator: GroupCoordinator) -> None:
        self._coordinator = coordinator
        self._matches: dict[tuple[object, str], frozenset[str]] = {}

    async def ask[Reply](self, context: RequestContext, command: GroupCommand[Reply]) -> Reply:
        """Passes a JoinGroup, SyncGroup, Heartbeat or ConsumerHeartbeat to the group's coordinator, and
        returns its reply.

        Raises RivvenError.
        """
        access, coordinator = context.access, self._coordinator
        period = coordinator.steady_ms() // RIGHTS_MS
        rights = access.subject, access.version, context.names.topics_version, period
        shard, resolved, assigned = coordinator.shard_of(command.group_id), None, False
        prepared = None
        for _ in range(ROUNDS_MAX):
            request = MemberRequest(
                command,
                rights,
                resolved,
                assigned,
                coordinator.writable(shard),
                prepared,
                charged_principal(context),
            )
            reply = await coordinator.submit_to(shard, request)
            if isinstance(reply, Subscription):
                matches = (
                    await self._match_group_patterns(context, command.group_id, reply.pattern)
                    if reply.pattern
                    else {}
                )
                names, translation = reply.names, context.translation
                if translation and translation.aliases and isinstance(command, ConsumerHeartbeat):
                    # A member names its topics only once, and an import may have come since.
                    local = map(translation.local_topic, filter(translation.knows, names))
                    names = frozenset(map(translation.stored_topic, local))
                names = names.union(matches.get(reply.pattern, ()))
                visible = await current_time_slice().through(
                    context.names.visible(Operation.DESCRIBE, ResourceType.TOPIC, names)
                )
                resolved = Resolved(rights, reply, interned(frozenset(visible)), matches)
            elif isinstance(reply, Unassigned):
                await coordinator.assign(command.group_id)
                command, assigned = reply.command, True
            elif isinstance(reply, Unprepared):
                prepared = await current_time_slice().through(reply.steps)
            elif isinstance(reply, MemberRefused):
                raise RivvenError(reply.message, reply.error)
            else:
                return cast(Reply, reply)
        raise CoordinatorUnavailable("other requests keep changing this group member; try again")

    async def _match_group_patterns(
        self, context: RequestContext, group_id: str, own: str
    ) -> dict[str, frozenset[str]]:
        matches, group = (
            {own: await self._topics_matching(context, own)},
            self._coordinator.consumer_group(group_id),
        )
        patterns = {member.subscription.pattern for member in group.members.values()} if group else set()
        for pattern in sorted(patterns - {own, ""})[:OTHER_PATTERNS_MAX]:
            with suppress(RivvenError):  # The member with that pattern gets the error itself.
                matches[pattern] = await self._topics_matching(context, pattern)
        return matches

    async def _topics_matching(self, context: RequestContext, pattern: str) -> frozenset[str]:
        key = context.names.topics_version, pattern
        if key not in self._matches:
            names = frozenset(await matching_names(pattern, context.names.topics(), context.names.topic_name))
            if len(self._matches) >= PATTERNS_REMEMBERED:
                self._matches.clear()
            self._matches[key] = names
        return self._matches[key]
