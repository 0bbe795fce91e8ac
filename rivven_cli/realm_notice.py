"""Names the tenant or namespace in which a command acts, before its first change and in each question.

No command does this itself. `pass_session` gives each one a `RealmNotice`, which hears of the first Kafka
client and of every HTTP request. A command counts as a change in the login's namespace unless it is listed
here, so a new one cannot be forgotten. The line goes to standard error, and nothing is said in the root.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum, auto
from typing import Protocol

import click

from rivven_cli.exits import print_error
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import Profile, ProfileError
from rivven_shared.realms import data_realm, describe_realm

NOTICE = "rivven.notice"
"""The key of the running command's `RealmNotice` in `Context.meta`."""


class Reach(Enum):
    """Where a command changes something, given the realm of its login."""

    NAMESPACE = auto()
    """In the login's namespace, which is `default` if it names only a tenant."""
    LOGIN = auto()
    """In the login's namespace, or in the whole tenant if it names only that."""
    TENANT = auto()
    """In the whole tenant, whichever namespace the login names."""
    NONE = auto()
    """In no tenant: the command reads, or changes the cluster or local files."""


_READS = (
    "audit, authz, consume, doctor, export, policy, query, top, whoami, bridge consents, bridge export,"
    " cache get, erase certificate, erase export-public-key, rules history, rules scan, rules test,"
    " schema check, schema contexts, schema diff, schema versions, tenant usage, topic exports,"
    " topic imports, transform logs, wasm key, wasm vendors"
)
_OUTSIDE_TENANTS = (
    "cluster, connect, debug, keys, profile, remote, tenant alter, tenant create, tenant initialize,"
    " tenant recover-admin, tenant resume, tenant suspend"
)
REACHES = {
    **dict.fromkeys(("apply", "auth token create", "rbac", "role", "session"), Reach.LOGIN),
    **dict.fromkeys(("auth token", "namespace", "revocation", "tenant", "user"), Reach.TENANT),
    **dict.fromkeys(f"{_READS}, {_OUTSIDE_TENANTS}".split(", "), Reach.NONE),
}
"""The commands, and groups of commands, whose reach is not `NAMESPACE`. The longest name counts."""


def reach_of(command: str, *, has_group: bool = False) -> Reach:
    """Returns the reach of a command such as "topic delete". `has_group` is whether it is given --group."""
    if command == "consume" and has_group:  # It commits offsets.
        return Reach.NAMESPACE
    words = command.split()
    if words[-1] in ("list", "describe"):
        return Reach.NONE
    names = (" ".join(words[:length]) for length in range(len(words), 0, -1))
    return next((REACHES[name] for name in names if name in REACHES), Reach.NAMESPACE)


class RealmSource(Protocol):
    """The part of a `CliSession` that finds where its command acts."""

    @property
    def profile(self) -> Profile: ...
    def find_realm(self, *, kafka_first: bool = False) -> str: ...
    def find_kafka_realm(self, *, new_connection: bool = False) -> str: ...


class RealmNotice:
    """Says once where one run of a command acts."""

    def __init__(self, session: RealmSource, reach: Reach, *, dry_run: bool) -> None:
        self._session = session
        self._reach = reach
        self._dry_run = dry_run
        self._named = ""
        self._is_asking = False

    def name(self, realm: str) -> None:
        """Prints where the command acts, unless that is the root or has been said."""
        from rivven.text import visible

        if realm and not self._named:
            self._named = realm
            print_error(visible(f"rivven: acting in {describe_realm(realm)}"), "INFO")

    def name_also(self, realms: Iterable[str]) -> None:
        """Prints the further places in which a command acts that has named its own."""
        from rivven.text import visible

        for realm in sorted(set(realms) - {self._named}) if self._named else ():
            print_error(visible(f"rivven: also acting in {describe_realm(realm)}"), "INFO")

    def before_kafka_client(self, is_admin: bool) -> None:
        """Names the realm of the Kafka login. Raises ClientFailed."""
        if self._reach is Reach.NONE:
            return
        session = self._session
        if is_admin:
            kafka = session.find_kafka_realm()
        else:
            try:
                kafka = session.find_kafka_realm(new_connection=True)
            except ClientFailed:
                # A producer needs no controller, and reports a failure together with the fate of its records.
                if not session.profile.looks_like_root:
                    raise
                return
        realm = session.find_realm() if self._reach is Reach.LOGIN else kafka
        if data_realm(realm) != kafka:
            raise ClientFailed(
                f"this login acts in {describe_realm(kafka)} over Kafka's protocol, but names"
                f" {describe_realm(realm)}: add --namespace",
                FailureKind.INVALID,
            )
        self._name_reach(realm)

    def before_request(self, find_realm: Callable[[], str], is_read: bool) -> None:
        """Names the realm of the Admin API before a change, or a dry run's request. Raises ClientFailed."""
        if self._reach is Reach.NONE or self._named or self._is_asking or (is_read and not self._dry_run):
            return
        self._is_asking = True  # The question is a request too.
        try:
            self._name_reach(find_realm())
        finally:
            self._is_asking = False

    def add_to_question(self, question: str) -> str:
        """Begins a question with where the command acts. Raises ClientFailed or ProfileError."""
        if self._reach is not Reach.NONE and not self._named:
            self._name_reach(self._session.find_realm(kafka_first=self._reach is not Reach.LOGIN))
        return f"In {describe_realm(self._named)}: {question}" if self._named else question

    def _name_reach(self, realm: str) -> None:
        if self._reach is Reach.TENANT:
            self.name(realm.partition("/")[0])
        else:
            self.name(data_realm(realm) if self._reach is Reach.NAMESPACE else realm)


def add_realm(question: str, *, is_asked: bool) -> str:
    """Begins a question of the running command with where that acts.

    If the broker cannot tell, a question that `is_asked` raises its failure. One that is only quoted in a
    usage error stays as it is.
    """
    context = click.get_current_context(silent=True)
    notice: RealmNotice | None = None if context is None else context.meta.get(NOTICE)
    if notice is not None:
        with suppress(*(() if is_asked else (ClientFailed, ProfileError))):
            return notice.add_to_question(question)
    return question
