"""What a command that takes access away has hit, and what remains.

Sessions are listed on every node before and after the change, so that their end is seen and not assumed.
Checking never stops the change: what cannot be looked up becomes a warning.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any, Literal

import click

from rivven_cli.live_sessions import LiveSessions
from rivven_cli.output import report_done, show_one, warn
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_shared.admin_answers import SessionInfo

ENDING_SECONDS = 3.0
"""How long a command waits for sessions to end. A node ends them within a second."""

POLL_SECONDS = 0.1

ANSWER_SECONDS = 5.0
"""How long a node that hangs can delay the change."""

SessionFilter = Callable[["SessionInfo"], bool]
"""Chooses among the entries of `GET /v1/sessions`."""


class AccessChange:
    """Collects the effect of one command, and reports it."""

    def __init__(self, session: CliSession) -> None:
        self._session = session
        self.asking = session.with_short_timeout(ANSWER_SECONDS)
        """The session to look things up with."""
        self.ended: list[str] | None = None
        """The ids of the sessions that were seen to end, or None if sessions were not checked."""
        self.remaining: list[str] = []
        """One sentence for each thing that still gives access."""
        self.unchecked: list[str] = []

    @contextmanager
    def ending_sessions(self, chosen: SessionFilter) -> Iterator[None]:
        """Wraps the change that should end the `chosen` sessions."""
        nodes = LiveSessions(self.asking)
        before = None
        with self._noting_failed_check("sessions"):
            before = [live["id"] for live in nodes.fetch() if chosen(live)]
        yield
        if before is not None:
            with self._noting_failed_check("sessions"):
                self._await_end(nodes, before)
                nodes.require_complete()

    def ending_user_sessions(self, name: str, credentials: Collection[str]) -> AbstractContextManager[None]:
        """Wraps the change that should end a user's sessions with these kinds of credentials."""

        def chosen(live: SessionInfo) -> bool:
            if live["principal"] != f"User:{name}" or live["credential"] not in credentials:
                return False
            # An operator also sees namesakes in tenants.
            return not live.get("realm") or bool(self.asking.admin.find_realm())

        if self._session.logs_in_as(name):  # Checking again could count as a failed login.
            self.unchecked.append("sessions were not checked, because this command logs in as that user")
            return nullcontext()
        return self.ending_sessions(chosen)

    def _await_end(self, nodes: LiveSessions, watched: list[str]) -> None:
        deadline = time.monotonic() + ENDING_SECONDS
        left = nodes.not_ended(watched)
        while left and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
            left = nodes.not_ended(left)
        self.ended = sorted(set(watched).difference(left))
        if left:
            self.remaining.append(f"these sessions were not seen to end: {', '.join(left)}")

    def add_remaining_access(self, remaining: Callable[[], Iterable[str]]) -> None:
        """Adds the sentences of a call that may fail."""
        with self._noting_failed_check("other sources of access"):
            self.remaining.extend(remaining())

    @contextmanager
    def _noting_failed_check(self, what: str) -> Iterator[None]:
        try:
            yield
        except ClientFailed as failure:
            self.unchecked.append(f"not all {what} were checked: {failure.reason}")

    def report(self, output: str, message: str | list[str], facts: Mapping[str, Any]) -> None:
        """Prints the command's result with the sessions that ended, and warns of what remains.

        A generated password among the `facts` is shown in place of the message.
        """
        found = dict(self._session.with_unconfirmed_nodes(output, facts))
        if self.ended is not None:
            found["sessions_ended"] = self.ended
        if self.remaining:
            found["remaining"] = self.remaining
        if self.unchecked:
            found["unchecked"] = self.unchecked
        if output == "table" and "password" in facts:
            show_one(output, facts)
        elif message or output != "table":
            report_done(output, message, found)
        if output == "table" and self.ended:  # Scripts read standard output, which has only the result.
            click.echo(f"rivven: sessions ended: {len(self.ended)}", err=True)
        for line in dict.fromkeys([*self.remaining, *self.unchecked]):
            warn(f"warning: {line}")


def required_sources(sources: list[str] | None) -> list[str]:
    """A list of an answer. An earlier broker lacks it, which must not read as an empty one."""
    if sources is None:
        raise ClientFailed("the node that was asked runs an earlier version", FailureKind.NOT_FOUND)
    return sources


def role_sources(
    session: CliSession, role: str, key: Literal["references", "remaining"], member: str | None = None
) -> list[str]:
    """The `references` to a role, or the `remaining` sources of its rights. Raises ClientFailed."""
    found = rest.role_sources(session.admin, role, query={"member": member} if member else {})
    return required_sources(found.get(key))
