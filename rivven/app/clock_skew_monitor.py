"""Keeps this node's `AgreedClock` current, reports clock problems, and preserves a hold across a restart.

A *hold* is the time for which deletion by age ignores a forward jump of the wall clock. A *dispute* is a
disagreement between the machines' clocks. `core.agreed_clock` explains both.
"""

from __future__ import annotations

import asyncio
import logging
import math
from contextlib import suppress
from struct import Struct, error

from rivven.app.services import Services
from rivven.audit.events import timestamp
from rivven.cluster.node_reports import ClockReading, TrustClock
from rivven.core.agreed_clock import LEAP_MS, ClockState, Doubt
from rivven.errors import RivvenError
from rivven.log import framed_file
from rivven_shared.durations import duration_text

CHECK_SECONDS = 1.0

HOLD_NAME, HOLD_MAGIC, HOLD_VERSION = "clock-hold", b"RVCH", 1
SAVE_SECONDS = 60.0
_hold = Struct(">qQ")

_log = logging.getLogger("rivven.app")


class ClockWatch:
    """Keeps this node's `AgreedClock` current. Runs on the event loop."""

    def __init__(self, s: Services) -> None:
        self._s, self._clock = s, s.clock
        self._path = f"{s.config.data_dir}/{HOLD_NAME}"
        self._saved_at: float | None = None
        """When the file that preserves a pause of deletion by age was written, or None if
        there is no such file.
        """
        self._leaps = 0
        self._skewed = False
        self._doubt: Doubt = ""
        self._command = f"rivven cluster trust-clock {s.config.node.id}"

    def start(self) -> None:
        """Begin to watch the clock. Call this before anything can expire."""
        s, clock = self._s, self._clock
        try:
            if found := framed_file.read(s.storage.files, self._path, HOLD_MAGIC, HOLD_VERSION):
                self._saved_at = -math.inf
                clock.resume_hold(*_hold.unpack(found[1]))
        except (framed_file.FramedFileDamaged, framed_file.FormatTooNew, error) as failure:
            _log.warning("deletion by age waits, because a hold cannot be read: %s", failure)
            self._saved_at = -math.inf
            clock.resume_hold(0, clock.hold_seconds)
        except OSError:  # Opening the data directory reports this, with a hint.
            pass
        s.metrics.watch_clock(
            skew=lambda: clock.skew_ms / 1000, leaps=lambda: clock.leaps, held=lambda: bool(clock.doubt)
        )
        s.questions.add(TrustClock.answered_by(lambda asked: self._trust_clock(asked.now_ms)))
        s.tasks.spawn(self._run(), "the clock")

    def _trust_clock(self, now_ms: int | None) -> ClockReading:
        clock = self._clock
        clock.update()
        answer = ClockReading(clock.own.now_ms(), clock.doubt)
        if now_ms is not None:
            _log.info("an operator says that it is %s", timestamp(now_ms))
            clock.release(now_ms)
        return answer

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            self._clock.update()
            state = self._clock.state()
            self._report_own_clock(state)
            if self._s.accepting:  # Before that the data directory may be another process's.
                self._report_clock_problem(state)
                with suppress(OSError, RivvenError):  # A full disk: the next check tries again.
                    await self._save(state)

    def _report_own_clock(self, state: ClockState) -> None:
        clock = self._clock
        if self._leaps != clock.leaps:
            self._leaps = clock.leaps
            shown = timestamp(clock.own.now_ms())
            _log.warning(
                "this machine's clock has jumped %s, to %s", _describe_offset(state.leap_ms, "back"), shown
            )
        skewed = abs(clock.skew_ms) > (LEAP_MS / 2 if self._skewed else LEAP_MS)
        if skewed and not self._skewed:
            way = _describe_offset(clock.skew_ms, "behind")
            _log.warning(
                "this machine's clock is %s, compared with the others: synchronize all clocks with NTP", way
            )
        elif self._skewed and not skewed:
            _log.info("this machine's clock agrees with the others again")
        self._skewed = skewed

    def _report_clock_problem(self, state: ClockState) -> None:
        if state.doubt == self._doubt:
            return
        self._doubt = state.doubt
        if state.doubt == "leap":
            _log.warning(
                "deletion by age ignores the clock's leap for %s; if the clock is right, go on at once: %s",
                duration_text(state.hold_seconds * 1000),
                self._command,
            )
        elif state.doubt:
            _log.warning(
                "deletion by age waits until most machines agree on the time; if this clock (%s) is right,"
                " go on at once: %s",
                timestamp(self._clock.own.now_ms()),
                self._command,
            )
        else:
            _log.info("deletion by age goes on")

    async def _save(self, state: ClockState) -> None:
        """Keep a file for as long as a clock jump pauses deletion by age, so that the pause survives a
        restart.

        A restart is what people try first when a machine acts strangely.
        """
        clock, files = self._clock, self._s.storage.files
        if not state.hold_seconds:
            if self._saved_at is not None:
                if files.exists(self._path):
                    await asyncio.to_thread(files.remove, self._path)
                self._saved_at = None
        elif self._saved_at is None or clock.monotonic() - self._saved_at >= SAVE_SECONDS:
            payload = _hold.pack(clock.expiry_ms(), state.hold_seconds)
            content = framed_file.encode(HOLD_MAGIC, HOLD_VERSION, payload)
            await asyncio.to_thread(framed_file.replace, files, self._path, content)
            self._saved_at = clock.monotonic()


def _describe_offset(ms: int, backwards: str) -> str:
    return f"{duration_text(abs(ms))} {'ahead' if ms > 0 else backwards}"
