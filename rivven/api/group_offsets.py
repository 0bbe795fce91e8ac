"""Committed offsets: OffsetCommit (8), OffsetFetch (9), OffsetDelete (47).

Handlers translate; who may commit is the group machine's decision.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from uuid import UUID

from rivven.api.group_members import charged_principal
from rivven.api.permissions import Each, Require, Rule, Split
from rivven.api.request_context import RequestContext
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.commands import CommitOffsets, DeleteOffsets, OffsetTable, OffsetToCommit
from rivven.groups.events import CommittedOffset
from rivven.groups.pending_offsets import UNSTABLE
from rivven.groups.service import GroupCoordinator
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType
from rivven_shared.commit_topic_ids import topic_id_in

_Committed = m.OffsetCommitResponse.OffsetCommitResponsePartition
_CommittedTopic = m.OffsetCommitResponse.OffsetCommitResponseTopic
_Asked = m.OffsetFetchRequest.OffsetFetchRequestTopic
_GroupAsked = m.OffsetFetchRequest.OffsetFetchRequestTopics
_Fetched = m.OffsetFetchResponse.OffsetFetchResponsePartition
_FetchedTopic = m.OffsetFetchResponse.OffsetFetchResponseTopic
_GroupFetched = m.OffsetFetchResponse.OffsetFetchResponsePartitions
_GroupFetchedTopic = m.OffsetFetchResponse.OffsetFetchResponseTopics
_GroupAnswer = m.OffsetFetchResponse.OffsetFetchResponseGroup
_Deleted = m.OffsetDeleteResponse.OffsetDeleteResponsePartition
_DeletedTopic = m.OffsetDeleteResponse.OffsetDeleteResponseTopic

NO_OFFSET = CommittedOffset(offset=-1, leader_epoch=-1, metadata="", commit_ms=-1)
"""What OffsetFetch reports for a partition without a committed offset, which is not an error."""

OFFSETS_AT_ONCE = 500
"""The most offsets that one command commits or removes.

Each is a record to write, which blocks the event loop.
"""

IDS_FROM = 10
"""From this version on, OffsetCommit and OffsetFetch name topics by id."""

NOTES_PREFIX = "rivven-notes/1 "
"""The prefix of OffsetCommit metadata that carries a share group worker's job updates (ADR 0033).

Such metadata is never committed as an offset.
"""

_RETRIED_AS = {
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE: ErrorCode.NOT_COORDINATOR,
    ErrorCode.NOT_COORDINATOR: ErrorCode.NOT_COORDINATOR,
}
"""Maps a group's transient error to a partition error after which clients retry an OffsetFetch."""


# -- who may ------------------------------------------------------------------------------------------------


def _commit_failed(request: m.OffsetCommitRequest, _version: int, code: ErrorCode) -> m.OffsetCommitResponse:
    response = m.OffsetCommitResponse()
    for topic in request.topics:
        _deny_commit(response, topic, 0, code)
    return response


def _deny_commit(
    response: m.OffsetCommitResponse,
    item: m.OffsetCommitRequest.OffsetCommitRequestTopic,
    _version: int,
    code: ErrorCode,
) -> None:
    entries = [
        _Committed(partition_index=asked.partition_index, error_code=code) for asked in item.partitions
    ]
    response.topics.append(_CommittedTopic(name=item.name, topic_id=item.topic_id, partitions=entries))


def _delete_failed(_request: m.OffsetDeleteRequest, _version: int, code: ErrorCode) -> m.OffsetDeleteResponse:
    return m.OffsetDeleteResponse(error_code=code)


def _deny_delete(
    response: m.OffsetDeleteResponse,
    item: m.OffsetDeleteRequest.OffsetDeleteRequestTopic,
    _version: int,
    code: ErrorCode,
) -> None:
    if response.error_code:
        return  # the group itself was refused: Kafka lists no topics then
    entries = [_Deleted(partition_index=asked.partition_index, error_code=code) for asked in item.partitions]
    response.topics.append(_DeletedTopic(name=item.name, partitions=entries))


def offset_fetch_failed(
    request: m.OffsetFetchRequest, version: int, code: ErrorCode
) -> m.OffsetFetchResponse:
    """An answer that reports `code` for every requested group."""
    if version < 8:
        return _group_error_response(request.topics, version, code)
    groups = [_GroupAnswer(group_id=group.group_id, error_code=code) for group in request.groups]
    return m.OffsetFetchResponse(groups=groups)


OFFSET_COMMIT_RULES: tuple[Rule, ...] = (
    Require(Operation.READ, ResourceType.GROUP, denied=_commit_failed),
    Split(Operation.READ, ResourceType.TOPIC, deny=_deny_commit),
)
_DESCRIBE_GROUP = Each(Operation.DESCRIBE, ResourceType.GROUP)
_DESCRIBE_TOPIC = Each(Operation.DESCRIBE, ResourceType.TOPIC, audited="none")
OFFSET_FETCH_RULES: tuple[Rule, ...] = (_DESCRIBE_GROUP, _DESCRIBE_TOPIC)
OFFSET_DELETE_RULES: tuple[Rule, ...] = (
    Require(Operation.DELETE, ResourceType.GROUP, denied=_delete_failed),
    Split(Operation.READ, ResourceType.TOPIC, deny=_deny_delete),
)


# -- handlers -----------------------------------------------------------------------------------------------


class GroupOffsetHandlers:
    """Handles OffsetCommit 2-10, OffsetFetch 1-10 and OffsetDelete 0.

    `partition_count(topic)` is 0 for a topic that does not exist.
    """

    def __init__(self, coordinator: GroupCoordinator, partition_count: Callable[[str], int]) -> None:
        self._coordinator = coordinator
        self._partition_count = partition_count

    async def offset_commit(
        self, context: RequestContext, request: m.OffsetCommitRequest
    ) -> m.OffsetCommitResponse:
        commit = partial(self._commit, context, request)
        topics = await self.commit_each(context, request, commit, _Committed, _CommittedTopic)
        if context.api_version >= IDS_FROM:
            turn = current_time_slice()
            for asked, answer in zip(request.topics, topics, strict=True):
                answer.topic_id = asked.topic_id
                if not context.names.by_id(asked.topic_id):
                    for entry in answer.partitions:
                        entry.error_code = ErrorCode.UNKNOWN_TOPIC_ID
                if turn.over():
                    await turn.next()
        return m.OffsetCommitResponse(topics=topics)

    async def commit_each[
        CommitEntry: (_Committed, m.TxnOffsetCommitResponse.TxnOffsetCommitResponsePartition),
        Topic,
    ](
        self,
        context: RequestContext,
        request: m.OffsetCommitRequest | m.TxnOffsetCommitRequest,
        commit: Callable[[list[OffsetToCommit]], Awaitable[tuple[ErrorCode, ...]]],
        entry_type: type[CommitEntry],
        topic_type: Callable[..., Topic],
    ) -> list[Topic]:
        """Commit the offsets of an OffsetCommit or TxnOffsetCommit, and return the topics of its response.
        An unknown partition does not fail the others."""
        topics, turn = [], current_time_slice()
        entries: list[CommitEntry] = []
        offsets: list[OffsetToCommit] = []
        for topic in request.topics:
            count = self._partition_count(topic.name)
            answers = []
            for asked in topic.partitions:
                if turn.over():
                    await turn.next()
                entry = entry_type(partition_index=asked.partition_index)
                answers.append(entry)
                if not 0 <= asked.partition_index < count:
                    entry.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                    continue
                metadata = asked.committed_metadata or ""
                # Only a member's id counts: a tool may copy offsets with their metadata from another cluster.
                if request.member_id and (topic_id := topic_id_in(metadata)) is not None:
                    meant = context.names.by_id(topic_id)
                    if meant is None or meant.name != topic.name:
                        entry.error_code = ErrorCode.UNKNOWN_TOPIC_ID
                        continue
                    metadata = ""
                entries.append(entry)
                offsets.append(
                    OffsetToCommit(
                        topic.name,
                        asked.partition_index,
                        asked.committed_offset,
                        asked.committed_leader_epoch,
                        metadata,
                    )
                )
            topics.append(topic_type(name=topic.name, partitions=answers))
        for start in range(0, len(offsets), OFFSETS_AT_ONCE):
            codes = await commit(offsets[start : start + OFFSETS_AT_ONCE])
            if len(offsets) > OFFSETS_AT_ONCE:
                await turn.after_command()
            else:
                turn.again()
            for entry, code in zip(entries[start : start + OFFSETS_AT_ONCE], codes, strict=True):
                entry.error_code = code
        return topics

    async def _commit(
        self, context: RequestContext, request: m.OffsetCommitRequest, offsets: list[OffsetToCommit]
    ) -> tuple[ErrorCode, ...]:
        for each in offsets:
            if each.metadata and each.metadata.startswith(NOTES_PREFIX):
                from rivven.api.share.worker_acks import apply_worker_acks

                group_id = request.group_id
                return await apply_worker_acks(
                    self._coordinator, group_id, offsets, NOTES_PREFIX, charged_principal(context)
                )
        command = CommitOffsets(
            group_id=request.group_id,
            offsets=tuple(offsets),
            generation=request.generation_id_or_member_epoch,
            member_id=request.member_id,
            instance_id=request.group_instance_id,
            retention_ms=request.retention_time_ms,
            knows_missing_groups=context.api_version >= 9,
            principal=charged_principal(context),
        )
        try:
            codes: tuple[ErrorCode, ...] = await self._coordinator.submit(command)
        except RivvenError as error:
            return (error.code,) * len(offsets)
        return codes

    async def offset_fetch(
        self, context: RequestContext, request: m.OffsetFetchRequest
    ) -> m.OffsetFetchResponse:
        """Fetch committed offsets; a null list means all topics that the caller may describe."""
        version, since = context.api_version, self._coordinator.moment()
        if version < 8:
            table, code = await self._confirmed_offset_table(context, request, request.require_stable, since)
            if code is not ErrorCode.NONE:
                return _group_error_response(request.topics, version, code)
            topics = await self._fetch(context, table, request.topics, _Fetched, _FetchedTopic)
            return m.OffsetFetchResponse(topics=topics)
        response = m.OffsetFetchResponse()
        for group in request.groups:
            table, code = await self._confirmed_offset_table(context, group, request.require_stable, since)
            as_member = code is ErrorCode.NONE and (group.member_id or group.member_epoch >= 0)
            if as_member and (consumers := self._coordinator.consumer_group(group.group_id)):
                code = consumers.check_fetch(group.member_id or "", group.member_epoch)
            entry = _GroupAnswer(group_id=group.group_id, error_code=code)
            if code is ErrorCode.NONE:
                entry.topics = await self._fetch(
                    context, table, group.topics, _GroupFetched, _GroupFetchedTopic
                )
            response.groups.append(entry)
            if current_time_slice().over():
                await current_time_slice().next()
        return response

    async def _confirmed_offset_table(
        self,
        context: RequestContext,
        group: m.OffsetFetchRequest | m.OffsetFetchRequest.OffsetFetchRequestGroup,
        stable: bool,
        since: float,
    ) -> tuple[OffsetTable, ErrorCode]:
        """Returns a group's offsets after confirming leadership, since stale ones cause duplicate reads."""
        if code := context.names.refusal(_DESCRIBE_GROUP, group):
            return {}, code
        try:
            await self._coordinator.confirm(self._coordinator.shard_of(group.group_id), since)
            return self._coordinator.committed_offsets(group.group_id, stable=stable), ErrorCode.NONE
        except RivvenError as error:
            return {}, error.code

    async def _fetch[FetchEntry: (_Fetched, _GroupFetched), Topic](
        self,
        context: RequestContext,
        table: OffsetTable,
        topics: Sequence[_Asked | _GroupAsked] | None,
        entry_type: type[FetchEntry],
        topic_type: Callable[..., Topic],
    ) -> list[Topic]:
        turn, by_id, answers = current_time_slice(), context.api_version >= IDS_FROM, []
        async for name, topic_id, indexes, code in _requested_topics(context, table, topics):
            known, entries = {} if code else table.get(name, {}), []
            for index in indexes:
                entries.append(_offset_entry(entry_type, index, known.get(index, NO_OFFSET), code))
                if turn.over():
                    await turn.next()
            if by_id:
                answers.append(topic_type(name=name, topic_id=topic_id, partitions=entries))
            else:
                answers.append(topic_type(name=name, partitions=entries))
            if turn.over():
                await turn.next()
        return answers

    async def offset_delete(
        self, context: RequestContext, request: m.OffsetDeleteRequest
    ) -> m.OffsetDeleteResponse:
        """Delete a group's committed offsets, except for topics that it still subscribes to."""
        response, turn = m.OffsetDeleteResponse(), current_time_slice()
        entries: list[_Deleted] = []
        partitions: list[tuple[str, int]] = []
        for topic in request.topics:
            count = self._partition_count(topic.name)
            answers = []
            for asked in topic.partitions:
                if turn.over():
                    await turn.next()
                entry = _Deleted(partition_index=asked.partition_index)
                answers.append(entry)
                if 0 <= asked.partition_index < count:
                    entries.append(entry)
                    partitions.append((topic.name, asked.partition_index))
                else:
                    entry.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            response.topics.append(_DeletedTopic(name=topic.name, partitions=answers))
        for start in range(0, max(1, len(partitions)), OFFSETS_AT_ONCE):
            some = tuple(partitions[start : start + OFFSETS_AT_ONCE])
            try:
                codes = await self._coordinator.submit(DeleteOffsets(request.group_id, some))
            except RivvenError as error:
                return m.OffsetDeleteResponse(error_code=error.code)
            if start and codes is ErrorCode.GROUP_ID_NOT_FOUND:
                break  # The group was deleted with its last offset.
            if isinstance(codes, ErrorCode):
                return m.OffsetDeleteResponse(error_code=codes)
            for entry, code in zip(entries[start : start + OFFSETS_AT_ONCE], codes, strict=True):
                entry.error_code = code
            if turn.over():
                await turn.next()
        return response


async def _requested_topics(
    context: RequestContext, table: OffsetTable, topics: Sequence[_Asked | _GroupAsked] | None
) -> AsyncIterator[tuple[str, UUID, list[int], ErrorCode]]:
    """Returns the name, id, partitions and error code of each topic in an OffsetFetch response."""
    names = context.names
    view = names.pin() if context.api_version >= IDS_FROM else None
    if topics is None:
        stored = {name: sorted(partitions) for name, partitions in sorted(table.items())}
        for name in await current_time_slice().through(
            names.visible(Operation.DESCRIBE, ResourceType.TOPIC, stored)
        ):
            if view is None or name in view.topics:
                yield name, view.topics[name].topic_id if view else m.NULL_UUID, stored[name], ErrorCode.NONE
    for asked in topics or ():
        if view is None or not isinstance(asked, _GroupAsked):
            code = names.refusal(_DESCRIBE_TOPIC, asked) or ErrorCode.NONE
            yield asked.name, m.NULL_UUID, asked.partition_indexes, code
        elif isinstance(found := names.topic(_DESCRIBE_TOPIC, asked), ErrorCode):
            yield "", asked.topic_id, asked.partition_indexes, found
        else:
            yield found.name, asked.topic_id, asked.partition_indexes, ErrorCode.NONE


# -- shapes -------------------------------------------------------------------------------------------------


def _offset_entry[FetchEntry: (_Fetched, _GroupFetched)](
    entry_type: type[FetchEntry], index: int, committed: CommittedOffset, code: ErrorCode = ErrorCode.NONE
) -> FetchEntry:
    return entry_type(
        partition_index=index,
        committed_offset=committed.offset,
        committed_leader_epoch=committed.leader_epoch,
        metadata=committed.metadata,
        error_code=ErrorCode.UNSTABLE_OFFSET_COMMIT if committed is UNSTABLE else code,
    )


def _group_error_response(
    topics: list[_Asked] | None, version: int, code: ErrorCode
) -> m.OffsetFetchResponse:
    """Build the OffsetFetch response for an error of the whole group.

    v1 has no field for that, so each partition carries the error. aiokafka never reads the group's error:
    without one for each partition, it would find no committed offset and reset its position.
    """
    each = code if version < 2 else _RETRIED_AS.get(code)
    if each is None:
        return m.OffsetFetchResponse(error_code=code)
    return m.OffsetFetchResponse(
        error_code=ErrorCode.NONE if version < 2 else code,
        topics=[
            _FetchedTopic(
                name=topic.name,
                partitions=[
                    _offset_entry(_Fetched, index, NO_OFFSET, each) for index in topic.partition_indexes
                ],
            )
            for topic in topics or ()
        ],
    )
