"""Finds out why a piece that a rehearsal needs has left the bucket, and keeps the list of what is gone.

Production's present manifest tells the cause:

| production's manifest       | cause       | what the rehearsal does                                |
|-----------------------------|-------------|--------------------------------------------------------|
| starts after the piece      | `expired`   | it moves its log start there too, as retention would   |
| has other pieces there      | `rewritten` | consumers wait at the piece, because none may skip it  |
| is not there                | `deleted`   | the same                                               |
| still lists the piece       | none        | it reports the fault `missing_object`, as any node does |

That manifest is read without its signature, because production may have a newer key by now. Whoever could
forge it to hide records from a rehearsal could delete those records as well.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable
from typing import Final, Literal, NamedTuple
from uuid import UUID

from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.sealing import NoKeys, strip_signature
from rivven.remote.store import RemoteStore

Cause = Literal["expired", "rewritten", "deleted"]

REASONS: Final[dict[Cause, str]] = {
    "expired": "production has expired or trimmed these records since the rehearsal was made",
    "rewritten": "production has replaced these records since, in a re-encryption, an erasure or a repair",
    "deleted": "the partition has left the bucket since the rehearsal was made, as a deleted topic does",
}

_PIECE: Final = re.compile(
    r"(?P<topic>[0-9a-f-]{36})(?:\.(?P<era>[0-9]+))?/(?P<partition>[0-9]+)/(?P<offset>[0-9]{20})-[^/]+"
)

_log = logging.getLogger("rivven.remote")


class GoneRange(NamedTuple):
    """The offsets of a partition from the first to the last record that was found gone for one cause."""

    topic_id: UUID
    partition: int
    cause: Cause
    start: int
    end: int


class _Unverified(NoKeys):
    async def verify(self, stored: bytes) -> bytes:
        return strip_signature(stored)


class GoneRecords:
    """Runs on the event loop. `own` reads the rehearsal's manifests, and `production` those in the bucket.
    `move_start` raises the log start offset of a partition.
    """

    def __init__(
        self,
        own: RemoteStore,
        production: RemoteStore,
        move_start: Callable[[UUID, int, int], Awaitable[None]],
        name_of: Callable[[UUID], str],
    ) -> None:
        self._own = own
        self._production = production
        self._move_start = move_start
        self._name_of = name_of
        self._ranges: dict[tuple[UUID, int, Cause], GoneRange] = {}

    @property
    def ranges(self) -> list[GoneRange]:
        """What reads have found gone since the start."""
        return sorted(self._ranges.values())

    async def explain(self, key: str) -> str | None:
        """Returns why production has deleted a missing object, or None if it has not. Raises RivvenError."""
        if (parts := _PIECE.fullmatch(key)) is None:
            return None
        topic_id, index, era = UUID(parts["topic"]), int(parts["partition"]), int(parts["era"] or 0)
        own = ManifestReader(self._own, topic_id, index, _Unverified(), era)
        present = ManifestReader(self._production, topic_id, index, _Unverified(), era)
        await own.load()
        if (piece := await own.piece_at(int(parts["offset"]))) is None:
            return None
        if not await present.load():
            found = GoneRange(topic_id, index, "deleted", own.start, own.end)
        elif piece.end_offset <= present.start:
            found = GoneRange(topic_id, index, "expired", own.start, min(present.start, own.end))
            await self._move_start(topic_id, index, found.end)
        elif await present.piece_at(piece.base_offset) != piece:
            found = GoneRange(topic_id, index, "rewritten", piece.base_offset, piece.end_offset)
        else:
            return None
        self._note(found)
        return REASONS[found.cause]

    def known_reason(self, subject: str) -> str | None:
        """Returns what `explain` has found for the object that a fault's subject names, without a request."""
        if (parts := _PIECE.search(subject)) is None:
            return None
        topic_id, index, offset = UUID(parts["topic"]), int(parts["partition"]), int(parts["offset"])
        for cause, reason in REASONS.items():
            found = self._ranges.get((topic_id, index, cause))
            # The first piece may begin below the log start.
            if found is not None and offset < found.end and (cause != "rewritten" or found.start <= offset):
                return reason
        return None

    def _note(self, found: GoneRange) -> None:
        subject = found.topic_id, found.partition, found.cause
        known = self._ranges.get(subject)
        if known is None:
            _log.warning(
                "the rehearsal cannot read the offsets %d to %d of %s-%d: %s",
                found.start,
                found.end - 1,
                self._name_of(found.topic_id),
                found.partition,
                REASONS[found.cause],
            )
        else:
            found = found._replace(start=min(found.start, known.start), end=max(found.end, known.end))
        self._ranges[subject] = found
