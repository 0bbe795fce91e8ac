"""A toy machine in a runner."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, RivvenError
from rivven.machine.runner import Runner
from rivven.machine.state_machine import JournalRecord, Moment, Outcome, Wake
from rivven.testing.journal import MemoryJournal
from tests.unit.clock import ManualClock


class Register:
    """A toy machine: ("set", text) durable, ("peek",) reply only, ("wait",) answered by the next set,
    ("whisper", text) volatile, ("refuse",) raises, ("bug",) breaks."""

    def __init__(self) -> None:
        self.values: list[str] = []
        self.whispers: list[str] = []
        self.waiting: list[int] = []
        self.alarm: int | None = None
        self.woken = 0

    def decide(self, command: Any, ticket: int | None, now: Moment) -> Outcome:
        if isinstance(command, Wake):
            if self.alarm is not None and self.alarm <= now.steady_ms:
                return Outcome(events=(("set", f"alarm@{now.steady_ms}"), ("alarm", None)))
            return Outcome(volatile=(("woken",),), wake_at=self.alarm)
        assert ticket is not None
        match command:
            case ("set", text):
                waiting = tuple((waiter, f"saw {text}") for waiter in self.waiting)
                return Outcome(
                    events=(("set", text),),
                    volatile=(("waited",),),
                    replies=(*waiting, (ticket, len(self.values) + 1)),
                )
            case ("peek",):
                return Outcome(replies=((ticket, (list(self.values), list(self.whispers))),))
            case ("wait",):
                return Outcome(volatile=(("waits", ticket),))
            case ("whisper", text):
                return Outcome(volatile=(("whisper", text),), replies=((ticket, None),))
            case ("alarm", at):
                return Outcome(events=(("alarm", at),), replies=((ticket, None),), wake_at=at)
            case ("refuse",):
                raise RivvenError("no", ErrorCode.POLICY_VIOLATION)
            case _:
                raise TypeError(command)

    def apply(self, event: Any) -> None:
        match event:
            case ("set", text):
                self.values.append(text)
            case ("whisper", text):
                self.whispers.append(text)
            case ("alarm", at):
                self.alarm = at
            case ("waits", ticket):
                self.waiting.append(ticket)
            case ("waited",):
                self.waiting.clear()
            case ("woken",):
                self.woken += 1

    def snapshot(self) -> Iterable[Any]:
        alarms = [] if self.alarm is None else [("alarm", self.alarm)]
        return [("set", value) for value in self.values] + alarms

    def encode(self, event: Any) -> JournalRecord:
        kind, value = event
        return JournalRecord(kind.encode(), repr(value).encode())

    def decode(self, record: JournalRecord) -> Any:
        assert record.key is not None and record.value is not None
        kind, value = record.key.decode(), record.value.decode()
        if kind == "alarm":
            return (kind, None if value == "None" else int(value))
        return (kind, value.strip("'"))


async def started(journal: MemoryJournal, tasks: Tasks, clock: ManualClock | None = None) -> Runner[Register]:
    runner = Runner(Register, journal, clock or ManualClock(1_000), tasks, timed=True)
    await runner.start()
    return runner
