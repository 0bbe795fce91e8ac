"""Why a broker could not start: one line, a hint, an exit code.

Everything start-up can refuse becomes a `StartFailed`; `serve` prints it and exits. Codes are documented in
docs/reference/cli.md.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable
from enum import IntEnum


class ExitCode(IntEnum):
    """Exit codes of `rivven server`."""

    OK = 0
    UNEXPECTED = 1
    USAGE = 2
    CONFIG = 3
    ADDRESS = 4
    DATA_DIRECTORY = 5
    NO_CREDENTIALS = 6
    STORAGE = 7
    KEYS = 8
    UNFINISHED = 9
    CLUSTER = 17
    FORCED = 130


FINAL_CODES = (
    ExitCode.USAGE,
    ExitCode.CONFIG,
    ExitCode.DATA_DIRECTORY,
    ExitCode.NO_CREDENTIALS,
    ExitCode.CLUSTER,
)
"""The exit codes that a restart would repeat. An address, disk or key provider may recover by itself."""


class StartFailed(Exception):
    """Start-up is refused. `reason` is one line, `hint` says what to do about it."""

    def __init__(self, reason: str, hint: str, exit_code: ExitCode) -> None:
        super().__init__(reason)
        self.reason = reason
        self.hint = hint
        self.exit_code = exit_code


StartCheck = Callable[[], object]
"""One check of a start, which raises StartFailed."""


def failures_of(checks: Iterable[StartCheck]) -> list[StartFailed]:
    """Makes independent checks, and returns all their failures."""
    found = []
    for check in checks:
        try:
            check()
        except StartFailed as failure:
            found.append(failure)
    return found


def address_failure(listener: str, bind: str, error: OSError) -> StartFailed:
    """The failure for a listening address that cannot be bound."""
    hints = {
        errno.EADDRINUSE: "another process listens there; stop it, or take another port (--dev: --port N)",
        errno.EACCES: "ports below 1024 need privileges; choose a higher one",
        errno.EADDRNOTAVAIL: "this machine does not have that address",
    }
    hint = hints.get(error.errno or 0, "check the listener's bind address")
    reason = f"cannot listen on {bind} (listener {listener}): {error.strerror or error}"
    return StartFailed(reason, hint, ExitCode.ADDRESS)
