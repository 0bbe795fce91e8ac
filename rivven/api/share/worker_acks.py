"""Applies the acknowledgements of job workers, which arrive as the metadata of an OffsetCommit (ADR 0033).

Each renews, accepts, rejects or releases a job (a record) that the worker holds. The gate has checked Read on
the group and on each topic, as it does for ShareAcknowledge.
"""

from __future__ import annotations

from msgspec import MsgspecError, json

from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.commands import MemberRefused, OffsetToCommit, ShareRequest
from rivven.groups.service import GroupCoordinator
from rivven.groups.share.commands import ApplyWorkerAcks
from rivven.groups.share.worker_acks import WorkerAcks
from rivven.types import PartitionById

ACKS_CHARACTERS_MAX = 16_384
"""Limit (Share groups): a worker's notes about one partition in one request, in characters. Refusal:
`OFFSET_METADATA_TOO_LARGE` (12)."""

_ACKS = json.Decoder(WorkerAcks)


async def apply_worker_acks(
    groups: GroupCoordinator, group_id: str, entries: list[OffsetToCommit], prefix: str, principal: str
) -> tuple[ErrorCode, ...]:
    """Passes the job updates (renew, accept, reject, release) that a share group's worker sends as
    OffsetCommit metadata to the coordinator.

    Returns each entry's error code. An entry whose metadata lacks `prefix` is refused, and commits nothing.
    """
    codes = [ErrorCode.INVALID_REQUEST] * len(entries)
    found: dict[PartitionById, tuple[int, WorkerAcks]] = {}
    async for index, entry in iterate_with_pauses(enumerate(entries)):
        if (topic := groups.image().topics.get(entry.topic)) is None:
            codes[index] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        elif len(entry.metadata) > ACKS_CHARACTERS_MAX:
            codes[index] = ErrorCode.OFFSET_METADATA_TOO_LARGE
        elif entry.metadata.startswith(prefix) and (
            acks := _parse_worker_acks(entry.metadata[len(prefix) :])
        ):
            found.setdefault((topic.topic_id, entry.partition), (index, acks))
    left = [(topic_partition, acks) for topic_partition, (_, acks) in found.items()]
    while left:
        answered = await _submit(groups, group_id, ApplyWorkerAcks(left), principal)
        for (topic_partition, _), code in zip(left, answered, strict=False):
            codes[found[topic_partition][0]] = code
        left = left[len(answered) :]
        await current_time_slice().after_command()
    return tuple(codes)


def _parse_worker_acks(text: str) -> WorkerAcks | None:
    try:
        return _ACKS.decode(text.removesuffix("\0"))  # confluent-kafka sends the end of a C string.
    except MsgspecError, UnicodeError:
        return None


async def _submit(
    groups: GroupCoordinator, group_id: str, command: ApplyWorkerAcks, principal: str
) -> list[ErrorCode]:
    try:
        writable = groups.writable(groups.shard_of(group_id))
        reply: list[ErrorCode] | MemberRefused = await groups.submit(
            ShareRequest(group_id, command, writable, principal)
        )
    except RivvenError as error:
        return [error.code] * len(command.acks)
    return [reply.error] * len(command.acks) if isinstance(reply, MemberRefused) else reply
