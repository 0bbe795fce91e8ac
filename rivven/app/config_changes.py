"""Says at a reload what the next start would make of the configuration file.

A running broker keeps its configuration, so a changed key waits for a restart. The checks of a start run in
a process of their own: they hash passwords and load extensions, which must not disturb a broker that serves.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from typing import Final

from rivven.app.config_source import ConfigSource
from rivven.app.fresh_process import NotChecked, run_in_fresh_process
from rivven.app.reloading import answer
from rivven.config.load import ConfigError
from rivven.config.models import Config

CHECK_SECONDS: Final = 50
"""Less than `rivven server reload` waits, so that it learns the reason."""

_FOLLOWED: Final = ("cluster.secret", "cluster.accepted_secret")
"""The keys that need no restart, because `peers.credentials` reads them from the file."""

_log = logging.getLogger("rivven.app")


class ConfigChanges:
    """Compares the configuration in `source` with what it was at the start.

    `running` is the one in force. The constructor raises ConfigError.
    """

    def __init__(self, running: Config, source: ConfigSource | None) -> None:
        self.source = source
        self._running = running
        self._at_start = self.read()
        self._checking = asyncio.Lock()
        self._signals = 0

    def read(self) -> Config:
        """Returns the configuration as the next start would read it. Blocks, and raises ConfigError."""
        return self._running if self.source is None else self.source.read()

    async def report(self) -> None:
        """Checks the file, logs the result, and sends it to a waiting `rivven server reload`."""
        self._signals += 1
        number = self._signals
        async with self._checking:
            if number != self._signals:
                return
            problems, restart = await self._check()
        if number != self._signals:
            return  # The command that waits now asks about a newer file.
        for problem in problems:
            _log.error("the next start would fail: %s", problem)
        if restart:
            _log.warning("these changes need a restart: %s", ", ".join(restart))
        answer(problems, restart=restart)

    async def _check(self) -> tuple[list[str], list[str]]:
        """Returns why a start would fail, and the keys that wait for one."""
        try:
            now = await asyncio.to_thread(self.read)
        except ConfigError as error:
            return [str(problem) for problem in error.problems], []
        before, after = (each.model_dump(mode="json", by_alias=True) for each in (self._at_start, now))
        restart = [key for key in changed_keys(before, after) if key not in _FOLLOWED]
        try:
            found = await run_in_fresh_process("rivven.app.start_check:reasons", now, None, CHECK_SECONDS)
        except NotChecked as error:
            return [f"the configuration could not be checked: {error}; run `rivven config check`"], restart
        return found, restart


def changed_keys(before: object, after: object, path: str = "") -> Iterator[str]:
    """Yields the paths at which two configurations differ. Values are left out, as one may be secret."""
    if before == after:
        return
    if isinstance(before, dict) and isinstance(after, dict):
        for key in before | after:
            yield from changed_keys(before.get(key), after.get(key), f"{path}.{key}" if path else key)
    else:
        yield path
