"""Bounds the waits and the memory of all reads together."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

from rivven.core.fair_share import Ledger
from rivven.http.admin.problem_details import Problem
from rivven.types import Principal

WAITING_READS_MAX = 256
"""Fewer than a port's running requests, so that waiting readers leave room for writers. A read whose client
has gone counts until its wait ends.

Pool (Admin API and console): reads of records with `wait`. Refusal: 429. Share: nine tenths.
Kept in: features.rest.read_pools, features.rest.start.
"""

READ_BYTES_MAX = 256 << 20
"""It has room for the largest record. Batches count until they are decoded, and an answer until it is sent.

Pool (Admin API and console): batches and answers of the reads of records, in bytes. Refusal: 429.
Share: nine tenths. Kept in: features.rest.read_pools, features.rest.start.
"""


class ReadPools(NamedTuple):
    """The methods never wait: they raise the 429 problem if the caller's share is used up."""

    waiting_reads: Ledger
    read_bytes: Ledger

    def waiting(self, who: Principal) -> AbstractContextManager[None]:
        return _held(self.waiting_reads, who, 1, WAITING_READS_MAX, "too many reads wait for records")

    def holding(self, who: Principal, size: int) -> AbstractContextManager[None]:
        return _held(self.read_bytes, who, size, READ_BYTES_MAX, "too many bytes are being read at once")


@contextmanager
def _held(ledger: Ledger, who: Principal, amount: int, bound: int, reason: str) -> Iterator[None]:
    if not ledger.fits(who, amount, bound):
        raise Problem(429, f"{reason}; try again")
    ledger.add(who, amount)
    try:
        yield
    finally:
        ledger.add(who, -amount)
