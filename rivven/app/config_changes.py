"""Says at a reload what the next start would make of the configuration file.

A running broker keeps its configuration, so a changed key waits for a restart. Whether that would succeed is
found out by `restart_check_setup`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from rivven.app.config_source import ConfigOrigin
from rivven.app.reload_result import send_reload_result
from rivven.app.subprocess_call import NotChecked
from rivven.config.load import ConfigError
from rivven.config.models import Config

_FOLLOWED: Final = ("cluster.secret", "cluster.accepted_secret")
"""The keys that need no restart, because `peers.credentials` reads them from the file."""

_log = logging.getLogger("rivven.app")


class ConfigChanges:
    """Compares the configuration in `source` with what it was at the start.

    `running` is the one in force. The constructor raises ConfigError.
    """

    def __init__(self, running: Config, source: ConfigOrigin | None) -> None:
        self.source = source
        self._running = running
        self._at_start = self.read()

    def read(self) -> Config:
        """Returns the configuration as the next start would read it. Blocks, and raises ConfigError."""
        return self._running if self.source is None else self.source.read()

    async def keys_needing_restart(self) -> list[str]:
        """Returns the changed keys that wait for a restart. Raises ConfigError."""
        return changed_static_keys(self._at_start, await asyncio.to_thread(self.read))


class ReloadReporter:
    """Reports on the next start after each reload. `check` returns why that would fail.

    With several processes, the supervisor has the `changes`, and each broker process its own `check`.
    """

    def __init__(
        self, changes: ConfigChanges | None, check: Callable[[], Awaitable[list[str]]] | None
    ) -> None:
        self._changes = changes
        self._check = check
        self._checking = asyncio.Lock()
        self._signals = 0

    async def report(self) -> None:
        """Checks the file, logs the result, and sends it to a waiting `rivven server reload`."""
        self._signals += 1
        number = self._signals
        async with self._checking:
            if number != self._signals:
                return
            problems, restart = await self._check_next_start()
        if number != self._signals:
            return  # The command that waits now asks about a newer file.
        for problem in problems:
            _log.error("the next start would fail: %s", problem)
        if restart:
            _log.warning("these changes need a restart: %s", ", ".join(restart))
        send_reload_result(problems, restart=restart)

    async def _check_next_start(self) -> tuple[list[str], list[str] | None]:
        """Returns why a start would fail, and the keys that wait for one."""
        restart: list[str] | None = None if self._changes is None else []
        try:
            if self._changes is not None:
                restart = await self._changes.keys_needing_restart()
            return ([] if self._check is None else await self._check()), restart
        except ConfigError as error:
            return [str(problem) for problem in error.problems], restart
        except NotChecked as error:
            return [f"the configuration could not be checked: {error}; run `rivven config check`"], restart


def changed_static_keys(running: Config, given: Config) -> list[str]:
    """Returns the keys in which two configurations differ, and that only a restart takes over."""
    before, after = (each.model_dump(mode="json", by_alias=True) for each in (running, given))
    return [key for key in changed_keys(before, after) if key not in _FOLLOWED]


def changed_keys(before: object, after: object, path: str = "") -> Iterator[str]:
    """Yields the paths at which two configurations differ. Values are left out, as one may be secret."""
    if before == after:
        return
    if isinstance(before, dict) and isinstance(after, dict):
        for key in before | after:
            yield from changed_keys(before.get(key), after.get(key), f"{path}.{key}" if path else key)
    else:
        yield path
