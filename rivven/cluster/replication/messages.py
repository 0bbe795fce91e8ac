"""The messages of the call FETCH between a follower and a leader. Fields are only ever added at the end.

A follower has one session with each leader, and one fetch in flight in it. Both sides list only partitions
that have changed. A leader sends batches at most once for each `Position`. A response is::

    length u32 | a list of `Part` in msgpack | the batches of the parts, in their order
"""

from __future__ import annotations

from operator import attrgetter

from msgspec import DecodeError, Struct, msgpack

from rivven.errors import InvalidRequest


class Position(Struct, frozen=True, array_like=True, gc=False):
    """A follower's fetch offset: it has stored the log up to `end`, and follows `leader_epoch`."""

    partition: bytes
    leader_epoch: int
    end: int
    last_epoch: int
    """The leader epoch of the offset before `end`."""
    high_watermark: int
    log_start: int
    tombstones_end: int
    got_damage: bool = False
    """True if the batches that the leader last sent for this position were damaged."""
    stuck: bool = False
    """True if the follower cannot store the leader's batches: its disk is full, or its key is missing."""
    remote_end: int = 0
    """The end offset of the records in the bucket, as the leader last reported it to the follower."""


class Fetch(Struct, frozen=True, array_like=True, tag=0):
    """A follower's incremental fetch request. Sequence 0 opens a session, which replaces older ones."""

    node_epoch: int
    session: int
    sequence: int
    positions: list[Position]
    dropped: list[bytes]
    may_wait: bool
    disk_full: bool = False
    serves_consumers: bool = True
    """Whether consumers read from the follower. They wait for its high watermarks, so these go early."""


class Hurry(Struct, frozen=True, array_like=True, tag=1):
    """A one-way message from a follower that has new end offsets to report.

    It asks the leader to answer the follower's waiting fetch now.
    """

    session: int
    sequence: int


class Diverged(Struct, frozen=True, array_like=True):
    """Kafka's diverging epoch: the newest epoch that both logs may share, and its end on the leader."""

    epoch: int
    end: int


class Skipped(Struct, frozen=True, array_like=True):
    """Tells a follower that the records from `start` to `Restart.offset` are tiered, and not replicated."""

    start: int
    era: int
    producers: bytes
    """The content of the producer snapshot at `Restart.offset`."""


class Restart(Struct, frozen=True, array_like=True):
    """Orders a follower to discard its log, and to begin an empty one at `offset`."""

    offset: int
    epochs: list[tuple[int, int]]
    tombstones_end: int
    skipped: Skipped | None = None


class Part(Struct, array_like=True, gc=False):
    """One partition's part of a fetch response. `offset` is the `Position.end` that it answers."""

    partition: bytes
    leader_epoch: int
    offset: int
    high_watermark: int
    log_start: int
    size: int = 0
    epochs: tuple[tuple[int, int], ...] = ()
    """The leader epochs that begin among the batches, or in the gaps before them."""
    diverged: Diverged | None = None
    restart: Restart | None = None
    remote_end: int = 0
    """The bucket has all records from `log_start` to this offset, in version `era` of the topic's folder.
    Followers keep all later records on their disks.
    """
    era: int = 0


encode = msgpack.Encoder().encode
_requests: msgpack.Decoder[Fetch | Hurry] = msgpack.Decoder(Fetch | Hurry)
_parts = msgpack.Decoder(list[Part])
_size_of = attrgetter("size")


def decode_request(request: memoryview) -> Fetch | Hurry:
    try:
        return _requests.decode(request)
    except DecodeError as error:
        raise InvalidRequest(f"a follower's fetch is malformed: {error}") from None


def encode_parts(parts: list[Part]) -> bytes:
    encoded = encode(parts)
    return len(encoded).to_bytes(4) + encoded


def decode_answer(answer: memoryview) -> tuple[list[Part], memoryview]:
    """Returns the parts of a fetch response, and the batches of all of them. Raises INVALID_REQUEST."""
    batches_at = 4 + int.from_bytes(answer[:4])
    try:
        parts = _parts.decode(answer[4:batches_at])
    except DecodeError as error:
        raise InvalidRequest(f"a leader's fetch response is malformed: {error}") from None
    batches, sizes = answer[batches_at:], [0, *map(_size_of, parts)]
    if min(sizes) < 0 or sum(sizes) > len(batches):
        raise InvalidRequest("a leader's fetch response is shorter than the batches that it lists")
    return parts, batches
