"""The format of a partition's manifest in the bucket: a mutable head and immutable pages. No I/O.

A piece exists only while the manifest lists it. The head holds each page's SHA-256, and a piece's entry holds
its footer's, so a trusted head verifies every byte. docs/internals/formats.md has the layout.

A head lists at most 128 pieces, because leaders keep their heads in memory. A page that loses a piece is
rewritten. The head has the time of the last *sweep*, the search for objects that the manifest does not list,
so sweeps stay daily however often the leader changes.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from hashlib import sha256
from itertools import pairwise
from operator import attrgetter, itemgetter
from typing import Annotated
from uuid import UUID

import msgspec
from msgspec import Meta, Struct

from rivven.errors import RivvenError, StorageFailed
from rivven.log import framed_file
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES, SegmentHeader, parse_segment_header
from rivven.remote.bucket import Altered

VERSION = 1
HEAD_MAGIC = b"RVRH"
PAGE_MAGIC = b"RVRP"
HEAD_NAME = "head"
MANIFEST_BYTES_MAX = 32 << 20
"""The most bytes read of a manifest's head, one of its pages, or an uploaded piece's footer. A head of this
size lists a petabyte.
"""

Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Name = Annotated[str, Meta(pattern=r"^[0-9]{20}-[0-9]{1,10}-[0-9a-f]{16}(\.page)?\Z")]
Epochs = tuple[tuple[Count, Count], ...]


class ManifestEntry(Struct, frozen=True, array_like=True, gc=False):
    """Describes an object in the bucket that covers the offsets from `base_offset` to before `end_offset`."""

    base_offset: Count
    end_offset: Count
    size: Count
    """The stored size of the batches that the entry covers, in bytes."""
    max_timestamp: int
    name: Name
    digest: bytes
    """The SHA-256 of a manifest page, or of the footer of an uploaded piece with batches."""


class Piece(ManifestEntry, frozen=True, array_like=True, gc=False):
    """The manifest's entry for one uploaded piece, which holds complete batches of one segment. Its offsets
    may have gaps, and its first batch may begin before `base_offset`.
    """

    footer_size: Annotated[int, Meta(gt=0, le=MANIFEST_BYTES_MAX)]
    position: Count
    """The byte position of the uploaded batches in their original segment. An encrypted batch decrypts only
    at its position.
    """
    header: Annotated[bytes, Meta(max_length=SEGMENT_HEADER_BYTES)]
    """The encryption header of the source segment, with its data key wrapped by the topic's key for remote
    data. Empty for unencrypted batches.
    """

    @property
    def sealed(self) -> SegmentHeader | None:
        return parse_segment_header(self.header)


class Page(ManifestEntry, frozen=True, array_like=True, gc=False):
    """The manifest's entry for a page: an immutable object that lists older uploaded pieces, so that the
    manifest's head stays small.
    """


class ManifestHead(Struct, frozen=True, array_like=True):
    """The head of a partition's manifest. It lists index pages and then uploaded pieces, which cover the
    offsets `start..end` without gaps. The first may begin before `start`.
    """

    folder: str
    """The partition's key prefix in the bucket, which binds the manifest to its topic and partition."""
    generation: Count = 0
    """The cluster's generation, which each restore from the bucket raises. A manifest writer of a lower
    generation, or of the same one and a lower leader `epoch`, is fenced.
    """
    epoch: Count = 0
    counter: Count = 0
    """Incremented by every write, so no two versions of the manifest's head have the same ETag."""
    writer: str = ""
    """The random id of the leader that wrote the manifest, new for each leadership. The leader epoch is not
    enough, because a single node keeps it across restarts.
    """
    start: Count = 0
    end: Count = 0
    epochs: Epochs = ()
    """The (leader epoch, start offset) pairs that cover the offsets from `start - 1` to before `end`."""
    pages: tuple[Page, ...] = ()
    pieces: tuple[Piece, ...] = ()
    swept_ms: int = 0
    """When a leader last searched the bucket for objects that the manifest does not list."""
    last_batch: tuple[int, int, int] | None = None
    """The last offset, first timestamp and size of the last uploaded batch. This detects a copied disk that
    has different records in the same leader epoch.
    """
    rewritten_end: Count = 0
    """The end of the last re-upload from a compacted log. Only all pieces below it together have each key."""

    @property
    def size(self) -> int:
        return sum(span.size for span in (*self.pages, *self.pieces))

    def epoch_for(self, offset: int) -> int:
        """The leader epoch of the batch at an offset, or -1 if no offset has ever been uploaded."""
        at = bisect_right(self.epochs, offset, key=itemgetter(1))
        return self.epochs[max(0, at - 1)][0] if self.epochs else -1


def topic_folder(topic_id: UUID, era: int = 0) -> str:
    """Returns the key prefix of a topic's objects in the bucket. `era` counts how often the topic's remote
    data was discarded. Each time it gets a new prefix, so that the cleanup spares later uploads.
    """
    return f"{topic_id}.{era}/" if era else f"{topic_id}/"


def entries_ending_after[S: ManifestEntry](spans: Sequence[S], offset: int) -> Sequence[S]:
    """Returns the manifest entries that end after `offset`."""
    return spans[bisect_right(spans, offset, key=attrgetter("end_offset")) :]


def joined_epochs(known: Epochs, later: Sequence[tuple[int, int]], start: int) -> Epochs:
    """Appends the `later` leader epochs to `known`, and drops those that end before offset `start - 1`."""
    epochs = list(known)
    for entry in later:
        while epochs and epochs[-1][0] > entry[0]:  # These epochs belong to a divergent history.
            epochs.pop()
        if not epochs or entry[0] != epochs[-1][0]:
            epochs.append(entry)
    return tuple(epochs[max(0, bisect_right(epochs, start - 1, key=itemgetter(1)) - 1) :])


def pack(magic: bytes, value: object) -> bytes:
    return framed_file.encode(magic, VERSION, msgspec.msgpack.encode(value))


def unpack[T](key: str, content: bytes, magic: bytes, kind: type[T], digest: bytes | None = None) -> T:
    """Decodes a manifest object. Raises Altered if it is damaged, of another type, or fails `digest`."""
    if digest is not None and sha256(content).digest() != digest:
        raise Altered(f"the object {key} does not match its checksum in the manifest")
    try:
        return msgspec.msgpack.decode(framed_file.decode(key, content, magic, VERSION)[1], type=kind)
    except StorageFailed as error:
        raise Altered(error.message) from None
    except (ValueError, RecursionError) as error:
        raise Altered(f"the object {key} is malformed: {error}") from None


def encode_head(head: ManifestHead) -> bytes:
    return pack(HEAD_MAGIC, head)


def decode_head(folder: str, content: bytes) -> ManifestHead:
    """Decodes and validates the head of the manifest under the key prefix `folder`. Raises Altered."""
    key = folder + HEAD_NAME
    head = unpack(key, content, HEAD_MAGIC, ManifestHead)
    if head.folder != folder:
        raise Altered(f"the manifest {key} was written for another partition, {head.folder[:100]!r}")
    spans = (*head.pages, *head.pieces)
    if spans:
        covered = spans[0].base_offset <= head.start < spans[0].end_offset and _is_contiguous(spans, head.end)
    else:
        covered = head.start == head.end
    epochs_ascend = all(
        epoch < next_epoch and offset < next_offset
        for (epoch, offset), (next_epoch, next_offset) in pairwise(head.epochs)
    )
    if not (covered and epochs_ascend):
        raise Altered(f"the manifest {key} does not cover the offsets {head.start} to {head.end} in order")
    _check_headers(key, head.pieces)
    return head


def encode_page(name: str, pieces: Sequence[Piece]) -> tuple[Page, bytes]:
    """Encodes a manifest page that lists these uploaded pieces. Returns the entry that refers to the page
    from the manifest's head, and the page's bytes.
    """
    content = pack(PAGE_MAGIC, pieces)
    offsets = pieces[0].base_offset, pieces[-1].end_offset
    size = sum(piece.size for piece in pieces)
    latest = max(piece.max_timestamp for piece in pieces)
    return Page(*offsets, size, latest, name, sha256(content).digest()), content


def decode_page(folder: str, page: Page, content: bytes) -> tuple[Piece, ...]:
    """Decodes a manifest page and checks it against its entry in the head. Raises Altered."""
    key = folder + page.name
    pieces = unpack(key, content, PAGE_MAGIC, tuple[Piece, ...], page.digest)
    if not pieces or pieces[0].base_offset != page.base_offset or not _is_contiguous(pieces, page.end_offset):
        raise Altered(
            f"the manifest {key} does not cover the offsets {page.base_offset} to {page.end_offset} in order"
        )
    _check_headers(key, pieces)
    return pieces


def _is_contiguous(spans: Sequence[ManifestEntry], end: int) -> bool:
    """Whether the manifest entries are not empty, follow each other without gap or overlap, and end at
    `end`.
    """
    followers = [*(span.base_offset for span in spans[1:]), end]
    return all(span.base_offset < span.end_offset == at for span, at in zip(spans, followers, strict=True))


def _check_headers(key: str, pieces: Sequence[Piece]) -> None:
    try:
        readable = all(piece.sealed is not None for piece in pieces if piece.header)
    except RivvenError:
        readable = False
    if not readable:
        raise Altered(f"the manifest {key} lists an object with a malformed header")
