"""Runs one blocking function in a new process, which has none of the broker's caches, logins or open files.

The process imports what is installed now, as the next start would. After an upgrade that is a newer version
than the broker that asks, so the functions' names, arguments and results must stay compatible.
"""

from __future__ import annotations

import asyncio
import gc
import importlib
import json
import math
import os
import signal
import sys
from contextlib import suppress
from typing import Any, Final

from rivven.app.host_checks import available_memory
from rivven.config.load import validate
from rivven.config.models import Config

MEMORY_BYTES: Final = 96 << 20
"""The room that a memory limit must leave for the process: twice what it takes without extensions."""

END_SECONDS = 10.0
"""How long to wait for a process that was killed because it was late."""


class NotChecked(Exception):
    """A check has come to no result. The message says why, and holds nothing that the process has read."""


class NoProcess(NotChecked):
    """The process was not started, because of a limit on memory or on processes."""


async def run_in_fresh_process(
    function: str, config: Config, argument: object, seconds: float, *, brokers: int = 1
) -> Any:
    """Returns `function(config, argument)`, where `function` is written as `package.module:name`.

    The argument and the result travel as JSON. Raises NoProcess if the process has no room or cannot start,
    and NotChecked if it fails or takes longer than `seconds`.

    `brokers` is the number of the machine's broker processes. They share one memory limit, and all of them
    are asked at the same moment.
    """
    require_free_memory(MEMORY_BYTES * brokers, NoProcess)
    settings = config.model_dump(mode="json", by_alias=True, exclude_unset=True)
    order = json.dumps([function, settings, config.dev, argument, seconds]).encode()
    pipe = asyncio.subprocess.PIPE
    try:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", __name__),
            stdin=pipe,
            stdout=pipe,
            stderr=asyncio.subprocess.DEVNULL,
        )
    except OSError as error:
        raise NoProcess(f"no process can be started: {error.strerror or error}") from None
    try:
        async with asyncio.timeout(seconds):
            printed, _ = await process.communicate(order)
    except TimeoutError:
        with suppress(ProcessLookupError):
            process.kill()
        # Reading to the end closes the pipes. A process that hangs in a file system may never end.
        with suppress(TimeoutError):
            async with asyncio.timeout(END_SECONDS):
                await process.communicate()
        raise NotChecked(f"the check has not ended in {seconds:g} s") from None
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    if process.returncode or not printed:
        raise NotChecked(f"the check has ended with code {process.returncode}")
    answer = json.loads(printed)
    if "error" in answer:
        raise NotChecked(f"the check has ended with {answer['error']}")
    return answer["result"]


def require_free_memory(needed: int, refusal: type[NotChecked] = NotChecked) -> None:
    """At a container's memory limit the kernel may kill all its processes, and so the broker."""
    room = available_memory()
    if room is not None and room < needed:
        raise refusal(
            f"the check needs {needed >> 20} MiB, and the memory limit leaves {max(room, 0) >> 20} MiB"
        )


def _main() -> None:
    gc.disable()  # This short-lived process creates almost no garbage.
    function, settings, dev, argument, seconds = json.load(sys.stdin)
    signal.alarm(math.ceil(seconds) + 1)  # The broker may be killed while this process hangs.
    with os.fdopen(os.dup(1), "w") as pipe:
        os.dup2(2, 1)  # An extension may print.
        try:
            module, _, name = function.partition(":")
            config = validate(settings, "the configuration", dev=dev)
            answer = {"result": getattr(importlib.import_module(module), name)(config, argument)}
        except Exception as error:  # noqa: BLE001 - The broker reports it.
            answer = {"error": type(error).__name__}  # Its message could quote a secret.
        json.dump(answer, pipe)
    os._exit(0)  # A library's thread may still wait for a server.


if __name__ == "__main__":
    _main()
