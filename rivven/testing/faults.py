"""The fault injection methods of the test `Broker`.

A fault is active from the call until the end of its `with` block, its `end`, or the broker's `reset`. It
affects every client, but not the fixture's own requests (`records`, `lag`, `connection()`).
"""

from __future__ import annotations

import difflib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import Any

SECONDS_MAX = 86_400

Order = Callable[..., dict[str, Any]]
"""Sends a named control command with its arguments to the broker, and returns the response."""


class FaultHandle:
    """A handle to an injected fault, with which a test ends it or counts the affected requests."""

    def __init__(self, order: Order, kind: str, **about: Any) -> None:
        self._send_command = order
        self._met = 0
        self._number: int | None = order("begin", kind=kind, **about)["fault"]

    @property
    def met(self) -> int:
        """How many requests the injected fault has affected.

        The count stays available after the fault has ended.
        """
        if self._number is not None:
            self._update_hit_count(self._send_command("met", fault=self._number))
        return self._met

    def end(self) -> None:
        """Ends the fault."""
        if self._number is not None:
            self._update_hit_count(self._send_command("end", fault=self._number))
            self._number = None

    def _update_hit_count(self, answer: dict[str, Any]) -> None:
        if answer["met"] is not None:  # None: a `reset` has ended the fault.
            self._met = answer["met"]

    def __enter__(self) -> FaultHandle:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()


class FaultsOnDemand(ABC):
    """The faults of `Broker`. APIs and errors have Kafka's names: "Produce", "NOT_LEADER_OR_FOLLOWER"."""

    @abstractmethod
    def _send_command(self, what: str, **about: Any) -> dict[str, Any]:
        """Sends a control command to the broker process, and returns its response."""

    def fails(self, api: str, error: str, times: int | None = None) -> FaultHandle:
        """Makes the broker refuse requests of this API with this error: the next `times` of them, or all."""
        if times is not None and times < 1:
            raise ValueError(f"times must be at least 1, not {times}; leave it out to fail every request")
        return FaultHandle(
            self._send_command, "error", api=_api_key(api), amount=_error_code(error), times=times
        )

    def slow(self, seconds: float, api: str | None = None) -> FaultHandle:
        """Delays the responses of one API, or of all, by `seconds`. Requests still take effect at once."""
        return FaultHandle(
            self._send_command, "delay", amount=duration(seconds), api=None if api is None else _api_key(api)
        )

    def throttled(self, seconds: float, api: str | None = None) -> FaultHandle:
        """Sets `throttle_time_ms` in responses, as for a client over its quota. The broker does not read from
        the client meanwhile."""
        return FaultHandle(
            self._send_command,
            "throttle",
            amount=duration(seconds),
            api=None if api is None else _api_key(api),
        )

    def cut(self) -> int:
        """Close every connection now; returns how many there were."""
        cut: int = self._send_command("cut")["cut"]
        return cut

    def unreachable(self) -> FaultHandle:
        """Closes every connection, and closes new connections as soon as they are accepted."""
        return FaultHandle(self._send_command, "unreachable")

    def silent(self) -> FaultHandle:
        """Makes the broker stop answering while its connections stay open, as when a cable is pulled.

        They are closed when the fault ends.
        """
        return FaultHandle(self._send_command, "silence")

    def full_disk(self) -> FaultHandle:
        """Simulates a full disk: the broker refuses new records, and still serves reads."""
        return FaultHandle(self._send_command, "full_disk")

    def expiring_certificate(self, seconds: float = 2) -> FaultHandle:
        """Serves new connections a certificate that expires in `seconds`. Open ones are unaffected."""
        return FaultHandle(self._send_command, "certificate", amount=duration(seconds))

    def rebalance(self, group: str) -> None:
        """Triggers a rebalance of a consumer group. Its members learn of it with their next heartbeat."""
        self._send_command("rebalance", group=group)


def duration(seconds: float) -> float:
    """Returns `seconds` if it is above 0 and at most SECONDS_MAX. Raises ValueError."""
    if not 0 < seconds <= SECONDS_MAX:
        raise ValueError(f"the duration must be above 0 and at most {SECONDS_MAX:,} seconds, not {seconds}")
    return seconds


def _api_key(name: str) -> int:
    from rivven.protocol.api import ApiKey

    keys = {key.name.title().replace("_", ""): key for key in ApiKey}
    if name not in keys:
        raise ValueError(f"the broker has no Kafka API {name!r}; the nearest is {_closest_name(name, keys)}")
    return keys[name]


def _error_code(name: str) -> int:
    from rivven.errors import ErrorCode

    codes = {code.name: code for code in ErrorCode if code is not ErrorCode.NONE}
    if name not in codes:
        raise ValueError(f"Kafka has no error {name!r}; the nearest is {_closest_name(name, codes)}")
    return codes[name]


def _closest_name(name: str, names: Iterable[str]) -> str:
    by_spelling = {known.replace("_", "").lower(): known for known in names}
    wanted = name.replace("_", "").lower()
    return by_spelling[difflib.get_close_matches(wanted, by_spelling, 1, cutoff=0)[0]]
