"""What `native.c` gives when it was compiled."""

from collections.abc import Callable, Sequence
from typing import TypeVar

from typing_extensions import Buffer

_Header = TypeVar("_Header")

def ordinary_headers(
    batches: Sequence[Buffer | None],
    crc32c: Callable[[Buffer], int],
    make: Callable[[tuple[int, ...]], _Header],
    bytes_max: int,
    records_max: int,
    transactional: bool,
    oldest_ms: int,
    newest_ms: int,
    keyed: bool,
    /,
) -> list[_Header | None]:
    """For each uncompressed batch that can be stored as it is, what `make` makes of its header's fields."""

def largest_timestamp(
    body: Buffer, start: int, count: int, base_timestamp: int, oldest_ms: int, newest_ms: int, keyed: bool, /
) -> int:
    """The largest timestamp of the records that fill `body` from `start` on, -1 without any; -2 unless all of
    them are right."""

def uncleared(size: int, /) -> bytearray:
    """A buffer with whatever its memory held before."""
