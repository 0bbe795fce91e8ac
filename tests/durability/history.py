"""What transactional producers did and saw, and the judgement of it after the last marker."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass
class Attempt:
    """One transaction. Its number is its place among those of its producer."""

    records: list[tuple[str, bytes]] = field(default_factory=list)
    """Partitions and values, in the order of sending. No value is sent twice."""
    has_offset: bool = False
    """It also has its number as the offset of its producer's group."""
    committed: bool | None = False
    """None if the producer asked for the commit and died before the answer."""
    offset_after: int | None = None
    """The group's stable offset, if that was read before the next transaction."""


@dataclass
class History:
    producers: list[list[Attempt]] = field(default_factory=list)
    reads: list[tuple[str, list[bytes]]] = field(default_factory=list)
    """What read_committed readers got from a partition at any moment, from its beginning."""

    def check(self, final: dict[str, list[bytes]]) -> None:
        """`final` is what such a reader gets now."""
        rows = [(partition, value) for partition, values in final.items() for value in values]
        present = set(rows)
        assert len(rows) == len(present), "a record is doubled"
        sent = {record for attempts in self.producers for attempt in attempts for record in attempt.records}
        assert present <= sent, f"never sent: {present - sent}"
        for attempts in self.producers:
            _check_outcomes(attempts, present)
            own = [record for attempt in attempts for record in attempt.records]
            for partition in final:
                places = [own.index(row) for row in rows if row[0] == partition and row in own]
                assert places == sorted(places), f"the order in {partition} has changed"
        for partition, values in self.reads:
            assert values == final[partition][: len(values)], f"an earlier read differs: {values}"


def _check_outcomes(attempts: list[Attempt], present: set[tuple[str, bytes]]) -> None:
    offset = -1
    for number, attempt in enumerate(attempts):
        shown = [record in present for record in attempt.records]
        assert attempt.committed is not False or not any(shown), f"an aborted record was read: {attempt}"
        assert attempt.committed is not True or all(shown), f"a committed record is missing: {attempt}"
        assert all(shown) or not any(shown), f"a transaction is split: {attempt}"
        if attempt.has_offset and all(shown):
            offset = number
        assert attempt.offset_after in (None, offset), f"the group's offset is not {offset}: {attempt}"
