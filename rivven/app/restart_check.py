"""Keeps the answer to one question: would this broker start again if it were stopped now?

A running broker may hold the last copy of what a start needs, such as a key or a certificate. So the check
reads the configuration anew, and its parts try what a start would, from the stored files. Nothing is written.

One task makes all runs, one at a time and with a pause between them. Whoever asks meanwhile shares the next
run. So no number of callers can flood a key provider, and each gets a run that began after it asked.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from rivven.app.fresh_process import NotChecked
from rivven.config.load import ConfigError
from rivven.config.models import Config
from rivven.core.tasks import wait_for_event

PAUSE_SECONDS: Final = 2.0
"""The least time between the end of one run and the beginning of the next."""

_log = logging.getLogger("rivven.app")


class RestartProblem(NamedTuple):
    """One reason why a start would fail. Operators see the texts, which must hold no secret."""

    reason: str
    hint: str
    unreachable: bool = False
    """Whether a provider merely does not answer, so that nothing is known to be lost."""


Part = Callable[[Config, bool], Awaitable[list[RestartProblem]]]
"""Takes this node's configuration as the next start would read it, and whether to be thorough.

A part that comes to no result raises NotChecked. One that only samples unless it is thorough must try again
what has failed last time, or the next regular run would call that mended.
"""


class RestartCheck:
    """Runs the parts of the check, and keeps the latest result."""

    def __init__(self, read_config: Callable[[], Awaitable[Config]]) -> None:
        self._read_config = read_config
        self._parts: list[Part] = []
        self._wanted = asyncio.Event()
        self.problems: list[RestartProblem] = []

    def add(self, part: Part) -> None:
        self._parts.append(part)

    def soon(self) -> None:
        """Asks for a regular run within seconds, because something may have broken or been mended.

        Call it on the event loop, as often as you like.
        """
        self._wanted.set()

    async def run(self, interval_seconds: float) -> None:
        while True:
            await wait_for_event(self._wanted, interval_seconds)
            self._wanted.clear()
            try:
                self.problems = await self.check(thorough=False)
            except NotChecked as error:
                _log.warning("it is unknown whether this broker would start again: %s", error)
            for problem in self.problems:
                _log.error("do not restart this broker: %s; %s", problem.reason, problem.hint)
            await asyncio.sleep(PAUSE_SECONDS)

    async def check(self, *, thorough: bool) -> list[RestartProblem]:
        try:
            config = await self._read_config()
        except ConfigError as error:
            return [RestartProblem(str(problem), "correct the configuration") for problem in error.problems]
        return [problem for part in self._parts for problem in await part(config, thorough)]
