"""What `native.c` gives when it was compiled."""

from typing_extensions import Buffer

def largest_timestamp(
    body: Buffer, start: int, count: int, base_timestamp: int, oldest_ms: int, newest_ms: int, keyed: bool, /
) -> int:
    """The largest timestamp of the records that fill `body` from `start` on, -1 without any; -2 unless all of
    them are right."""

def uncleared(size: int, /) -> bytearray:
    """A buffer with whatever its memory held before."""
