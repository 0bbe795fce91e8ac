"""The format of a piece, an uploaded object: batches as their segment stores them, then a footer. No I/O.

The footer divides the batches into blocks, each with a CRC. A reader fetches whole blocks and checks them
first. The partition's manifest has the footer's digest, so the footer can be trusted. A sealed batch is
stored as a frame, whose header and checksum can be read without the key.

An upload calls `split_into_blocks` and `build_entry_and_footer`. A read calls `decode_footer` and
`Footer.check`.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from hashlib import sha256
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from crc32c import crc32c
from msgspec import Struct

from rivven.log.aborted_transactions import Aborted
from rivven.log.encryption.sealing import (
    FRAME_CLEAR_BYTES,
    FRAME_OVERHEAD_BYTES,
    frame_intact,
    parse_frame,
)
from rivven.log.files import Buffer
from rivven.records.batch import HEADER_BYTES, CorruptBatch, parse_header
from rivven.remote.bucket import Altered
from rivven.remote.manifest import Count, Piece, pack, unpack

FOOTER_MAGIC = b"RVRF"
BLOCK_BYTES = 64 << 10
"""The target size of a checksummed block of an uploaded piece. A block ends with the first batch that brings
it to this size.
"""
ENDED = -1
"""Stands in place of a producer's epoch in an uploaded piece's footer, if its last batch there ends a
transaction.
"""
_CHECKED_FROM = 21
"""The byte position in a record batch from which the batch's CRC is computed."""


class Block(NamedTuple):
    """Consecutive batches of an uploaded piece that have one CRC. A block begins where the previous block
    ends.
    """

    end_offset: Count
    """The offset after the block's last batch."""
    end: Count
    """The byte position in the object after the block's last batch."""
    max_timestamp: int
    crc: int


class Footer(Struct, frozen=True, array_like=True):
    """The end of an uploaded piece: the checksummed blocks of its batches, and their transactions."""

    blocks: tuple[Block, ...]
    aborted: tuple[Aborted, ...]
    """Every aborted transaction that overlaps the uploaded piece, sorted. Its abort marker may lie in a later
    piece.
    """
    wrong_timestamps: bool = False
    """True if the object's batch headers may state a wrong maximum timestamp, so that a search by time must
    read the records. Each block then carries the maximum of the whole segment.
    """
    transactions: dict[int, int] = {}
    """For each transactional producer id: the epoch of its last batch in the uploaded piece, or ENDED if that
    batch is a commit or abort marker.
    """

    def block_of(self, offset: int) -> int:
        """The number of the first block that ends after an offset, or the number of blocks if none does."""
        return bisect_right(self.blocks, offset, key=attrgetter("end_offset"))

    def start_of(self, number: int) -> int:
        """The position of a block in the object."""
        return self.blocks[number - 1].end if number else 0

    def aborted_between(self, start: int, end: int) -> list[Aborted]:
        return overlapping_aborts(self.aborted, start, end)

    def check(self, key: str, data: Buffer, first: int = 0, stop: int | None = None) -> None:
        """Raises Altered unless `data` is exactly the blocks from number `first` to before `stop`."""
        view = memoryview(data)
        origin = self.start_of(first)
        at = 0
        for block in self.blocks[first:stop]:
            if block.end - origin > len(view) or _crc(view[at : block.end - origin]) != block.crc:
                raise Altered(
                    f"the object {key} is altered between the positions {origin + at} and {block.end}"
                )
            at = block.end - origin
        if at != len(view):
            raise Altered(f"the object {key} has {len(view) - at} bytes too many at position {origin + at}")


def overlapping_aborts(aborted: Iterable[Aborted], start: int, end: int) -> list[Aborted]:
    return sorted(each for each in aborted if each.first_offset < end and each.marker_offset >= start)


def split_into_blocks(
    data: Buffer, bound: int, *, sealed: bool, transactions: dict[int, int] | None = None
) -> tuple[Block, ...]:
    """Groups the leading batches of `data` that are complete and end below offset `bound` into blocks.

    Fills `transactions` for the footer. Raises CorruptBatch, so that a batch damaged on this disk is not
    uploaded in place of the other replicas' intact one.
    """
    view = memoryview(data)
    blocks = []
    header_bytes, overhead = (FRAME_CLEAR_BYTES, FRAME_OVERHEAD_BYTES) if sealed else (HEADER_BYTES, 0)
    block_position = 0
    position = 0
    next_offset = -1
    max_timestamp = -1
    while position + header_bytes <= len(view) and next_offset < bound:
        header = parse_frame(view, position)[0] if sealed else parse_header(view, position)
        end = position + header.size_bytes + overhead
        if end > len(view) or header.last_offset >= bound:
            break
        intact = (
            frame_intact(view[position:end])
            if sealed
            else _crc(view[position + _CHECKED_FROM : end]) == header.crc
        )
        if not intact or header.base_offset < next_offset:
            raise CorruptBatch(f"the batch at offset {header.base_offset} is damaged")
        if transactions is not None and header.is_transactional:
            transactions[header.producer_id] = ENDED if header.is_control else header.producer_epoch
        position = end
        next_offset = header.last_offset + 1
        if header.record_count:  # An emptied batch keeps a timestamp that no record has.
            max_timestamp = max(max_timestamp, header.max_timestamp)
        if position - block_position >= BLOCK_BYTES:
            blocks.append(Block(next_offset, position, max_timestamp, _crc(view[block_position:position])))
            block_position = position
            max_timestamp = -1
    if position > block_position:
        blocks.append(Block(next_offset, position, max_timestamp, _crc(view[block_position:position])))
    return tuple(blocks)


def build_entry_and_footer(
    name: str, base_offset: int, end_offset: int, footer: Footer, position: int, header: bytes
) -> tuple[Piece, bytes]:
    """Returns the manifest entry for an object to upload, and the encoded footer that follows its batches."""
    content = pack(FOOTER_MAGIC, footer)
    size = footer.start_of(len(footer.blocks))
    latest = max((block.max_timestamp for block in footer.blocks), default=-1)
    digest = sha256(content).digest()
    return Piece(base_offset, end_offset, size, latest, name, digest, len(content), position, header), content


def decode_footer(key: str, piece: Piece, content: bytes) -> Footer:
    """Decodes an uploaded piece's footer, and checks it against the piece's manifest entry. Raises
    Altered.
    """
    footer = unpack(key, content, FOOTER_MAGIC, Footer, piece.digest)
    edges = [(piece.base_offset, 0), *((block.end_offset, block.end) for block in footer.blocks)]
    ascending = all(
        offset < next_offset and position < next_position
        for (offset, position), (next_offset, next_position) in pairwise(edges)
    )
    end_offset, size = edges[-1]
    if not ascending or end_offset > piece.end_offset or size != piece.size:
        raise Altered(f"the footer of {key} does not fit its entry in the manifest")
    return footer


def _crc(data: memoryview) -> int:
    # Keep the interpreter lock, because a thread switch costs more than a block's CRC.
    return crc32c(data, gil_release_mode=0)
