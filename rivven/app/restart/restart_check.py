"""Keeps the answer to one question: would this broker start again if it were stopped now?

A running broker may hold the last copy of what a start needs, such as a key or a certificate. So the check
reads the configuration anew, and its parts try what a start would, from the stored files. Nothing is written.

    would_start   every part has run, and found nothing; also the verdict of a broker that has just started
    would_fail    a part has found a reason
    unreachable   the only reasons are providers that do not answer
    unknown       no reason is known, but a part has come to no result

A problem also says whether a restart may lose something: whether it remains with the configuration that the
broker runs, and concerns its keys, certificates or data. The others end when the file is corrected.

One task makes all runs, one at a time and with a pause between them. Whoever asks meanwhile shares the next
run. So no number of callers can flood a key provider, and each gets a run that began after it asked.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Literal, NamedTuple

from rivven.app.subprocess_call import NotChecked
from rivven.clock import Clock
from rivven.core.tasks import wait_for_event

PAUSE_SECONDS: Final = 1.0
"""The shortest pause between two runs. After a long run it is as long as that, up to `RETRY_SECONDS`."""
RETRY_SECONDS: Final = 60.0
"""The longest interval while the verdict is bad, so that it soon follows a repair."""
REMIND_SECONDS: Final = 900.0
HANGS_SECONDS: Final = 600.0
"""While a run takes longer than this, as on a file system that hangs, an earlier good verdict is void."""

_log = logging.getLogger("rivven.app")


class RestartProblem(NamedTuple):
    """One reason why a start would fail. Operators see the texts, which must hold no secret."""

    reason: str
    hint: str
    unreachable: bool = False
    """Whether a provider merely does not answer, so that nothing is known to be lost."""
    may_lose: bool = False
    """Whether the running broker may be the last to have something, whatever the next configuration is."""


class RestartVerdict(NamedTuple):
    """The result of one run. `unchecked` says why parts have come to no result."""

    problems: tuple[RestartProblem, ...] = ()
    unchecked: tuple[str, ...] = ()

    @property
    def state(self) -> Literal["would_start", "would_fail", "unreachable", "unknown"]:
        if any(not problem.unreachable for problem in self.problems):
            return "would_fail"
        if self.problems:
            return "unreachable"
        return "unknown" if self.unchecked else "would_start"

    @property
    def reasons(self) -> list[RestartProblem]:
        """All that speaks against a restart, the gravest first."""
        hint = "see that the machine has time and memory to spare, and ask again with `rivven doctor`"
        found = sorted(self.problems, key=lambda problem: (problem.unreachable, not problem.may_lose))
        return found + [RestartProblem(reason, hint, may_lose=True) for reason in self.unchecked]

    def first_reasons(self, count: int) -> list[RestartProblem]:
        """Some of the `reasons`, in their order. Mistakes in a file never crowd out a possible loss."""
        reasons = self.reasons
        kept = sorted(reasons, key=lambda problem: not problem.may_lose)[:count]
        return [problem for problem in reasons if problem in kept]


Part = Callable[[bool], Awaitable[list[RestartProblem]]]
"""Takes whether to be thorough, and reads the configuration as the next start would.

A part that comes to no result raises NotChecked. One that only samples unless it is thorough must try again
what has failed last time, or the next regular run would call that mended.
"""


class _Run(NamedTuple):
    thorough: bool
    anew: bool
    """Whether the files are read even if they are unchanged since they passed a moment ago."""
    began: float = -math.inf


class RestartCheck:
    """Runs the parts of the check, and keeps the latest verdict. Use it only on the event loop."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._parts: list[Part] = []
        self._found: dict[Part, list[RestartProblem]] = {}
        self._verdict = RestartVerdict(unchecked=("the broker is still starting",))
        self._last = _Run(thorough=False, anew=False, began=clock.monotonic())
        self._running: _Run | None = None
        self._next: _Run | None = None
        self._wanted = asyncio.Event()
        self._ended = asyncio.Event()
        self._logged_at = -math.inf

    def add(self, part: Part) -> None:
        self._parts.append(part)

    def schedule_soon(self) -> None:
        """Asks for a regular run within seconds, because something may have broken or been mended.

        Call it on the event loop, as often as you like.
        """
        self._request_run(thorough=False, anew=False)

    @property
    def verdict(self) -> RestartVerdict:
        """The latest verdict."""
        if self._running is not None and self._clock.monotonic() - self._running.began > HANGS_SECONDS:
            return self._verdict._replace(unchecked=("the check hangs; does a file system not answer?",))
        return self._verdict

    @property
    def age_seconds(self) -> float:
        """How long ago the run began that has given the latest verdict."""
        return self._clock.monotonic() - self._last.began

    async def ask(self, *, anew: bool, max_age: float = 0.0, seconds: float | None = None) -> bool:
        """Waits until `verdict` is that of a thorough run that began at most `max_age` before this call.

        Returns False if `seconds` pass first. The run then goes on, and a later call may take its verdict.
        """
        earliest = self._clock.monotonic() - max_age

        def is_sufficient(run: _Run | None) -> bool:
            return run is not None and run.thorough and run.anew >= anew and run.began >= earliest

        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not is_sufficient(self._last):
                    if not is_sufficient(self._running):
                        self._request_run(thorough=True, anew=anew)
                    await self._ended.wait()
        return is_sufficient(self._last)

    def _request_run(self, *, thorough: bool, anew: bool) -> None:
        earlier = self._next or _Run(thorough=False, anew=False)
        self._next = _Run(thorough or earlier.thorough, anew or earlier.anew)
        self._wanted.set()

    async def run(self, basics: Part, interval_seconds: float) -> None:
        """Makes the runs until cancelled. Call it once the start has succeeded, which is the first verdict.

        `basics` is the part that every broker has. Its flag says whether to read unchanged files anew.
        """
        self._verdict = RestartVerdict()
        while True:
            is_fine = self._verdict.state == "would_start"
            rest = interval_seconds if is_fine else min(interval_seconds, RETRY_SECONDS)
            await wait_for_event(self._wanted, rest)
            self._wanted.clear()
            wanted, self._next = self._next or _Run(thorough=False, anew=True), None
            run = self._running = wanted._replace(began=self._clock.monotonic())
            verdict = await self._check({basics: run.anew} | dict.fromkeys(self._parts, run.thorough))
            self._log_verdict(verdict)
            self._verdict, self._last, self._running = verdict, run, None
            self._ended.set()
            self._ended = asyncio.Event()
            await asyncio.sleep(min(max(self.age_seconds, PAUSE_SECONDS), RETRY_SECONDS))

    async def _check(self, parts: dict[Part, bool]) -> RestartVerdict:
        unchecked = []
        for part, flag in parts.items():
            # A part that comes to no result keeps its earlier problems, as nothing shows them to be mended.
            try:
                self._found[part] = await part(flag)
            except NotChecked as error:
                unchecked.append(str(error))
            except Exception as error:  # noqa: BLE001 - the check must go on, and must not say "fine"
                _log.exception("the check whether this broker would start again has failed")
                unchecked.append(f"the check has ended with {type(error).__name__}")
        problems = [problem for found in self._found.values() for problem in found]
        return RestartVerdict(tuple(dict.fromkeys(problems)), tuple(dict.fromkeys(unchecked)))

    def _log_verdict(self, verdict: RestartVerdict) -> None:
        """Logs a changed verdict, and now and then repeats a bad one."""
        now = self._clock.monotonic()
        if verdict.state == "would_start":
            if self._verdict.state != "would_start":
                _log.info("this broker would start again; the problem that blocked a restart is fixed")
            return
        if verdict == self._verdict and now - self._logged_at < REMIND_SECONDS:
            return
        self._logged_at = now
        for reason, hint, unreachable, _ in verdict.problems:
            if unreachable:
                _log.error(
                    "do not restart this broker while its key provider is unreachable: %s; %s", reason, hint
                )
            else:
                _log.error("do not restart this broker, it would not start again: %s; %s", reason, hint)
        for reason in verdict.unchecked:
            _log.warning("it is unknown whether this broker would start again: %s", reason)
