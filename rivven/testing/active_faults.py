"""The active faults of a test broker: which of them apply to a request, and how often each has applied.

This module does no I/O. `fault_injection` implements the effects of the faults.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class FaultKind(StrEnum):
    """The kinds of faults that a test can inject into a broker.

    A comment beside a kind explains its `FaultInForce.amount`.
    """

    ERROR = "error"  # the code that requests are refused with
    DELAY = "delay"  # seconds that answers are late
    THROTTLE = "throttle"  # seconds that clients are asked to wait
    UNREACHABLE = "unreachable"
    SILENCE = "silence"
    FULL_DISK = "full_disk"
    CERTIFICATE = "certificate"  # seconds until the certificate expires


@dataclass(slots=True)
class FaultInForce:
    """An active fault, for one API or for all, and for `times` requests or without limit."""

    kind: FaultKind
    amount: float = 0
    api: int | None = None
    times: int | None = None
    met: int = 0


class FaultsInForce:
    """The active injected faults, by number. If several match a request, the latest applies."""

    def __init__(self) -> None:
        self._faults: dict[int, FaultInForce] = {}
        self._last = 0

    def begin(self, fault: FaultInForce) -> int:
        """Activates a fault, and returns its number."""
        self._last += 1
        self._faults[self._last] = fault
        return self._last

    def find(self, number: int) -> FaultInForce | None:
        """Returns the fault with this number, or None if it has ended."""
        return self._faults.get(number)

    def end(self, number: int) -> FaultInForce | None:
        """Ends a fault and returns it, or returns None if it had already ended."""
        return self._faults.pop(number, None)

    def numbers(self) -> list[int]:
        """The numbers of the faults in force, the latest first."""
        return sorted(self._faults, reverse=True)

    def has(self, kind: FaultKind, api: int | None = None) -> bool:
        """Whether a fault of this kind applies to requests of this API."""
        return bool(self._faults) and self.latest(kind, api) is not None

    def apply_to_request(self, kind: FaultKind, api: int) -> float:
        """Applies the matching fault to one request: counts it and returns its amount, or 0 if none."""
        found = self.latest(kind, api) if self._faults else None
        if found is None:
            return 0
        found.met += 1
        return found.amount

    def latest(self, kind: FaultKind, api: int | None = None) -> FaultInForce | None:
        """Returns the newest active fault of this kind that applies to the API and is not used up."""
        for fault in reversed(self._faults.values()):
            if fault.kind is kind and fault.api in (None, api) and fault.met != fault.times:
                return fault
        return None
