"""The interface of a state machine: commands in, events and replies out, no effects.

The cluster's metadata and the coordinators are such machines. A runner (`runner`, `replicated_runner`) gives
each command to `decide`, stores the resulting events in a journal, and gives them to `apply`. A machine
changes its state only in `apply`, and must not await, log, read clocks or touch files. So applying the same
events again, after a restart or on another node, gives the same state.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple, Protocol

from msgspec import Struct

from rivven.errors import ErrorCode, RivvenError


class JournalRecord(NamedTuple):
    """One durable event as bytes; a null value is a tombstone for its key."""

    key: bytes | None
    value: bytes | None


class Moment(Struct, frozen=True, gc=False):
    """The current readings of the clocks, passed to a state machine that has deadlines. `rivven.clock` says
    what each reading is for.
    """

    steady_ms: int
    """The monotonic clock. It means nothing on another node or after a restart, so it is never stored."""
    date_ms: int
    expiry_ms: int


class Outcome(Struct, frozen=True):
    """The result of deciding a command: its events, its replies and the next wake-up time.

    `events` are applied before `volatile`. `replies` are (ticket, value) pairs: one command may answer any
    number of waiting tickets, each exactly once; a value that is an exception fails its ticket. `wake_at`
    asks for a `Wake` command no later than that `Moment.steady_ms`; an early wake is harmless, None asks for
    none.
    """

    events: tuple[Any, ...] = ()
    volatile: tuple[Any, ...] = ()
    replies: tuple[tuple[int, Any], ...] = ()
    wake_at: int | None = None


class Wake(Struct, frozen=True):
    """The command that lets a state machine check its deadlines. The runner gives it at the time that the
    machine has asked for (`Outcome.wake_at`), once after the start, and once after a journal failure.

    Nobody waits for a reply. The outcome must have the `wake_at` of the machine's next deadline.
    """


class StateMachine(Protocol):
    """A deterministic state machine. It must not await, log, read clocks or touch files."""

    def decide(self, command: Any, ticket: int | None, now: Any, /) -> Outcome:
        """Judge a command against the present state without changing it.

        `now` is a `Moment` for a machine that has deadlines, and the date in milliseconds for any other.
        A raised RivvenError is the reply to `ticket`. Unknown commands are programming errors.
        """
        ...

    def apply(self, event: Any) -> None:
        """Change the state; the only mutator. Must succeed for every event `decide` or `snapshot` gave."""
        ...

    def snapshot(self) -> Iterable[Any]:
        """Durable events that recreate the durable part of this state in an empty machine.

        A journal that compacts reads them over many turns of the loop, so later changes must not affect them.
        """
        ...

    def encode(self, event: Any) -> JournalRecord:
        """A durable event as a record."""
        ...

    def decode(self, record: JournalRecord) -> Any | None:
        """The event of a record, or None for an obsolete one. Raises ValueError if unreadable."""
        ...


class MachineStopped(RivvenError):
    """The machine is not running: the broker shuts down, or its journal could not be read."""

    code = ErrorCode.COORDINATOR_NOT_AVAILABLE
