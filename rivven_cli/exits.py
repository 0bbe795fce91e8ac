"""How the command ends: exit codes and one-line errors with a hint."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum

import click

from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.journal_priorities import is_journal, with_priority


class Exit(IntEnum):
    """Exit codes; 3 to 9 and 17 are also those of the server process (rivven.core.start_failures)."""

    OK = 0
    FAILED = 1
    USAGE = 2
    CONFIG = 3
    ADDRESS = 4
    DATA_DIRECTORY = 5
    NO_CREDENTIALS = 6
    STORAGE = 7
    KEYS = 8
    UNFINISHED = 9
    UNREACHABLE = 10
    AUTHENTICATION = 11
    DENIED = 12
    NOT_FOUND = 13
    EXISTS = 14
    TIMEOUT = 15
    REFUSED = 16
    CLUSTER = 17
    INTERRUPTED = 130


_BY_KIND = {
    FailureKind.UNREACHABLE: Exit.UNREACHABLE,
    FailureKind.AUTHENTICATION: Exit.AUTHENTICATION,
    FailureKind.TLS: Exit.AUTHENTICATION,
    FailureKind.CERTIFICATE: Exit.AUTHENTICATION,
    FailureKind.DENIED: Exit.DENIED,
    FailureKind.NOT_FOUND: Exit.NOT_FOUND,
    FailureKind.EXISTS: Exit.EXISTS,
    FailureKind.BUSY: Exit.EXISTS,  # Scripts rely on this exit code.
    FailureKind.DISK: Exit.STORAGE,
    FailureKind.TIMEOUT: Exit.TIMEOUT,
    FailureKind.INVALID: Exit.REFUSED,
    FailureKind.SETTINGS: Exit.REFUSED,
    FailureKind.OTHER: Exit.FAILED,
}


class CommandFailed(Exception):
    """A command that cannot go on: a one-line reason, a hint (may be empty) and the exit code."""

    def __init__(self, reason: str, hint: str = "", code: int = Exit.FAILED) -> None:
        super().__init__(reason)
        self.reason = reason
        self.hint = hint
        self.code = code


def print_error(line: str, level: str = "ERROR") -> None:
    """Prints to standard error, under systemd with the journal's priority."""
    click.echo(with_priority(line, level) if is_journal(sys.stderr) else line, err=True)


@contextmanager
def timeout_hint(hint: str) -> Iterator[None]:
    """Replaces the hint of a timeout, for a call whose work outlasts the server's answer."""
    try:
        yield
    except ClientFailed as failure:
        if failure.kind is FailureKind.TIMEOUT:
            failure.hint = hint
        raise


def from_client_failure(failure: ClientFailed) -> CommandFailed:
    """Converts a ClientFailed into a CommandFailed with the hint and exit code of its kind."""
    hint = failure.hint or failure.kind.value
    if failure.code == FailureCode.ADVERTISED_UNREACHABLE:
        hint = "clients go on to the advertised address after their first request; `rivven doctor` tries each"
    return CommandFailed(failure.reason, hint, _BY_KIND[failure.kind])
