"""Says at a reload what the next start would make of the configuration file.

A running broker keeps its configuration, so a changed key waits for a restart. The checks of a start run in
a process of their own: they hash passwords and load extensions, which must not disturb a broker that serves.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from rivven.app.reloading import answer
from rivven.config.load import ConfigError, validate
from rivven.config.models import Config

CHECK_SECONDS: Final = 50
"""Less than `rivven server reload` waits, so that it learns the reason."""

_FOLLOWED: Final = ("cluster.secret", "cluster.accepted_secret")
"""The keys that need no restart, because `peers.credentials` reads them from the file."""

_log = logging.getLogger("rivven.app")


class ConfigChanges:
    """Compares the configuration that `read` returns with what it has returned at the start.

    `running` is the one in force. `read` raises ConfigError, and so does the constructor.
    """

    def __init__(self, running: Config, read: Callable[[], Config]) -> None:
        self._running = running
        self._read = read
        self._at_start = read()
        self._checking = asyncio.Lock()
        self._signals = 0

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
            now = await asyncio.to_thread(self._read)
        except ConfigError as error:
            return [str(problem) for problem in error.problems], []
        before, after = (each.model_dump(mode="json", by_alias=True) for each in (self._at_start, now))
        restart = [key for key in changed_keys(before, after) if key not in _FOLLOWED]
        if now.data_dir == self._at_start.data_dir:  # The start may have found the data beside it.
            now = now.model_copy(update={"data_dir": self._running.data_dir})
        try:
            return await _start_problems(now), restart
        except TimeoutError:
            return [f"the configuration could not be checked in {CHECK_SECONDS} s"], restart
        except OSError as error:
            return [f"the configuration could not be checked: {error}"], restart


def changed_keys(before: object, after: object, path: str = "") -> Iterator[str]:
    """Yields the paths at which two configurations differ. Values are left out, as one may be secret."""
    if before == after:
        return
    if isinstance(before, dict) and isinstance(after, dict):
        for key in before | after:
            yield from changed_keys(before.get(key), after.get(key), f"{path}.{key}" if path else key)
    else:
        yield path


async def _start_problems(config: Config) -> list[str]:
    """Runs `_main` in a new process. Raises OSError, also for a timeout."""
    settings = config.model_dump(mode="json", by_alias=True, exclude_unset=True)
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", "-m", __name__, stdin=pipe, stdout=pipe, stderr=pipe
    )
    try:
        async with asyncio.timeout(CHECK_SECONDS):
            printed, _ = await process.communicate(json.dumps([settings, config.dev]).encode())
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    if process.returncode or not printed:
        raise OSError(f"the check has ended with code {process.returncode}; run `rivven config check`")
    return list(json.loads(printed))


def _main() -> None:
    from rivven.app.start_check import start_problems

    settings, dev = json.load(sys.stdin)
    with os.fdopen(os.dup(1), "w") as result:
        os.dup2(2, 1)  # An extension may print.
        failures = start_problems(validate(settings, "the configuration", dev=dev))
        json.dump([failure.reason for failure in failures], result)


if __name__ == "__main__":
    _main()
