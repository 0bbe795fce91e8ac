"""Holds callers to `controller_mutation_rate`, the partitions that they may create or delete (KIP-599).

Muting a connection is not enough, because an administration tool connects anew for each command. So a change
is charged before it is submitted, and none is submitted while its caller is in debt:

- A request version that knows THROTTLING_QUOTA_EXCEEDED gets that error at once, for each topic that finds a
  debt. Its client repeats those topics after the throttle time.
- The client of an older version repeats nothing, and Kafka never refuses it. So its request waits for a short
  debt, and then passes as a whole. Only a debt that outlasts its timeout or `WAIT_MAX_S` gets the error.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from rivven.api.request_context import RequestContext
from rivven.api.throttling import Throttling
from rivven.cluster.metadata.commands import DEFAULT, CreatePartitions, CreateTopic, DeleteTopic
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import CLUSTER_PARTITIONS_MAX
from rivven.core.deadlines import SECONDS_MIN, request_deadline
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol.api import ApiKey
from rivven.rights.authorizer import Subject
from rivven.rights.quotas import TOLERATED_DEBT_S, WAIT_MAX_S, Debt
from rivven.rights.request_access import Access

REFUSED_SINCE: dict[int, int] = {
    ApiKey.CREATE_TOPICS: 6,
    ApiKey.DELETE_TOPICS: 5,
    ApiKey.CREATE_PARTITIONS: 3,
}
"""For each API, the first version whose client expects THROTTLING_QUOTA_EXCEEDED."""

_Reply = Topic | BaseException


class MutationQuota:
    """Charges and refuses changes of partitions. Use it only on the event loop."""

    def __init__(self, throttling: Throttling, metadata: MetadataService) -> None:
        self._throttling = throttling
        self._metadata = metadata

    async def submit_all[Mutation: (CreateTopic, CreatePartitions, DeleteTopic)](
        self,
        context: RequestContext,
        commands: Sequence[Mutation],
        submit: Callable[[Sequence[Mutation]], Awaitable[Sequence[_Reply]]],
    ) -> Sequence[_Reply]:
        """Passes the commands that the quota allows to `submit`. Returns a reply for every command."""
        subject = context.subject
        if subject is None or not self._throttling.active:
            return await submit(commands)
        is_strict = context.api_version >= REFUSED_SINCE[context.api_key]
        if not is_strict and any(map(self._partitions_changed_by, commands)):
            await self._wait_out_short_debt(subject)
        # Nothing pauses between this check and the charges, so no other connection slips in.
        refusal = self._refusal(subject)
        replies: dict[int, _Reply] = {}
        charged: dict[int, int] = {}
        for index, partitions in enumerate(map(self._partitions_changed_by, commands)):
            if partitions and refusal:
                replies[index] = refusal
                continue
            charged[index] = partitions
            self._throttling.charge_mutations(subject, partitions)
            refusal = self._refusal(subject) if is_strict else refusal
        submitted = await submit([commands[index] for index in charged]) if charged else ()
        for (index, partitions), reply in zip(charged.items(), submitted, strict=True):
            replies[index] = reply
            self._throttling.settle_mutations(subject, partitions, happened=_may_have_happened(reply))
        return [replies[index] for index in range(len(commands))]

    async def auto_create(
        self, access: Access, name: str, create: Callable[[Access, str], Awaitable[Topic]]
    ) -> Topic:
        """Auto-creates a topic by calling `create`. In debt it raises an error that every client retries."""
        subject = access.subject
        if subject is None or not self._throttling.active:
            return await create(access, name)
        if refusal := self._refusal(subject):
            raise RivvenError(refusal.message, ErrorCode.LEADER_NOT_AVAILABLE)
        partitions = self._metadata.broker_number("num.partitions")
        self._throttling.charge_mutations(subject, partitions)
        try:
            topic = await create(access, name)
        except RivvenError as error:
            self._throttling.settle_mutations(subject, partitions, happened=_may_have_happened(error))
            raise
        self._throttling.settle_mutations(subject, partitions, happened=True)
        return topic

    def _debt(self, subject: Subject) -> Debt | None:
        debt = self._throttling.mutation_debt(subject)
        return debt if debt.seconds > TOLERATED_DEBT_S else None

    def _refusal(self, subject: Subject) -> RivvenError | None:
        if (debt := self._debt(subject)) is None:
            return None
        reason = f"the quota {debt.quota} is used up; try again later"
        return RivvenError(reason, ErrorCode.THROTTLING_QUOTA_EXCEEDED)

    async def _wait_out_short_debt(self, subject: Subject) -> None:
        if (deadline := request_deadline()) is None:
            return
        now = asyncio.get_running_loop().time
        latest = min(now() + WAIT_MAX_S, deadline - SECONDS_MIN)
        # Another connection may make a new debt meanwhile.
        while (debt := self._debt(subject)) is not None and now() + debt.seconds < latest:  # noqa: ASYNC110
            await asyncio.sleep(debt.seconds)

    def _partitions_changed_by(self, command: CreateTopic | CreatePartitions | DeleteTopic) -> int:
        """Returns 0 for a command that will change nothing, so that it gets its own error in any case."""
        metadata = self._metadata
        if isinstance(command, DeleteTopic):
            topic = metadata.image.topics_by_id.get(command.topic_id)
            return 0 if topic is None else topic.partitions
        if command.validate_only:
            return 0
        present = metadata.partition_count(command.name)
        if isinstance(command, CreatePartitions):
            added = command.count - present if present else 0
        elif present:
            added = 0
        elif command.partitions == DEFAULT:
            added = len(command.assignments) or metadata.broker_number("num.partitions")
        else:
            added = command.partitions
        return added if 0 < added <= CLUSTER_PARTITIONS_MAX else 0


def _may_have_happened(reply: _Reply) -> bool:
    return not isinstance(reply, RivvenError) or reply.code is ErrorCode.REQUEST_TIMED_OUT
