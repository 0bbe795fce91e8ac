"""Runs `rivven` commands in the test's own process against a shipped broker.

A new process for each command takes about ten times as long, which is why most tests of commands are slow
ones. These helpers are for tests that are cheap enough for `make quick`.
"""

from __future__ import annotations

import gc
import json
import shlex
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, replace
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import Any

from rivven_cli.exits import Exit
from rivven_cli.main import run
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker

QUICK_LOGINS = {"auth": {"scram": {"iterations": 4096}}}


@dataclass(frozen=True)
class Printed:
    """What a command has written to standard output and to standard error."""

    out: str
    err: str


def run_command(words: list[str], code: int = Exit.OK) -> Printed:
    """Runs a command, and asserts that it ends with `code`."""
    ended, printed = run_for_any_result(words)
    assert ended == code, f"{shlex.join(words)} ended with {ended}: {printed}"
    return printed


def run_for_any_result(words: list[str]) -> tuple[int, Printed]:
    """Runs a command, and returns its exit code and what it has printed."""
    with TextIOWrapper(BytesIO(), "utf-8") as out, TextIOWrapper(BytesIO(), "utf-8") as err:
        with redirect_stdout(out), redirect_stderr(err), _clients_freed():
            ended = run(words)
        out.seek(0)
        err.seek(0)
        return ended, Printed(out.read(), err.read())


@contextmanager
def _clients_freed() -> Iterator[None]:
    """Frees the librdkafka clients that a command leaves in reference cycles, as its exit would.

    Otherwise they reconnect for ever, and each takes a second to free once the broker is gone. With the
    collector off, all that the command makes stays in the youngest generation, which is quick to collect.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.collect(0)
        gc.enable()


@dataclass(frozen=True)
class Terminal:
    """Where one user types commands. Without an account, that is the operator."""

    broker: ShippedBroker
    account: Account | None = None

    def __call__(self, line: str, code: int = Exit.OK) -> Printed:
        connection = self.broker.connection(account=self.account)
        login = connection.librdkafka_file(self.broker.directory / "terminal.properties")
        # A question that only serves a warning gets a third of the timeout.
        where = ["--command-config", str(login), "--admin-url", self.broker.admin_url(), "--timeout", "120"]
        return run_command([*where, *shlex.split(line)], code)

    def json(self, line: str, code: int = Exit.OK) -> Any:
        return json.loads(self(f"{line} -o json", code).out)

    def column(self, line: str, name: str) -> list[Any]:
        """One field of each row that a command lists."""
        return [row[name] for row in self.json(line)]

    def as_user(self, user: str, password: str) -> Terminal:
        return replace(self, account=Account(user, password))


def quick_broker(
    directory: Path, settings: Mapping[str, object] = {}
) -> AbstractContextManager[ShippedBroker]:
    """Runs a broker whose new users get the fewest hash rounds, because every command logs in anew."""
    return PlainLoginBroker(
        directory, settings={"num.partitions": 1, **settings}, extra=QUICK_LOGINS
    ).unharmed()
