"""The interface of password providers, which check the passwords of users that the broker does not store.

A provider only asks its directory. The broker adds time-outs, threads, a cache, the limits on failed logins,
the rules for names, audit and metrics. Authors import these names from `rivven.plugins`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Protocol


@dataclass(frozen=True, slots=True)
class Identity:
    """A user who may log in.

    `name` must be the directory's own spelling, whatever was typed. Otherwise `ANN` escapes a rule for `ann`.
    `deny_only_groups` are groups that the directory cannot vouch for, such as those of another domain. A rule
    that denies them something applies to the user, and one that grants them something does not.
    `entry_id` is an id that the directory never gives twice. By it the broker tells a user who returns from a
    newcomer with the same name. If the entry has more such ids, put them into `other_entry_ids`: any one of
    them then identifies it.
    """

    name: str
    groups: Collection[str] = ()
    deny_only_groups: Collection[str] = ()
    entry_id: str = field(default="", compare=False)
    other_entry_ids: Collection[str] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True)
class Refused:
    """The directory has said no: the password is wrong, or the user is unknown or disabled.

    `reason` is for the log and the audit trail. No client sees it.

    The broker sends a refused password at most twice in 15 minutes, so that it locks no account. Set
    `password_was_tried` to False if the refusal came before any check of the password, as for an unknown or
    disabled user. That user can then log in as soon as the directory allows it.

    Set `is_disabled` if the user exists. An unknown name can be given a token, and a disabled user cannot.
    """

    reason: str
    password_was_tried: bool = True
    is_disabled: bool = False


@dataclass(frozen=True, slots=True)
class Unavailable:
    """The directory has given no answer. This counts as no failed login, and revokes nothing.

    An exception or a time-out has the same effect. `reason` is for the log and the audit trail.

    Set `password_was_tried` if the directory has got the password, and has then stayed silent. It may have
    counted a failure, so the broker holds that password back as it does a refused one.
    """

    reason: str
    password_was_tried: bool = False


ProviderAnswer = Identity | Refused | Unavailable


class PasswordProvider(Protocol):
    """Checks passwords. Each method may block, or be a coroutine function. Several calls run at once.

    The entry point, in the group ``rivven.password_providers``, names the class. If that has an attribute
    `Settings`, the constructor gets the validated settings. It must not need the network, because
    ``rivven config check`` calls it too. An optional method `close` is called when the broker stops.

    Set an attribute `ignores_case` to True if names that differ only in letter case or in spaces are one
    account. A password that was refused for one spelling is then not tried for the others.

    Set an attribute `shared_settings` to a dictionary of the settings that decide names and groups, without
    secrets. A cluster whose nodes differ in one of them is not healthy.

    If the provider logs in to the directory itself, set an attribute `account` to a `ProviderAccount`, and
    send its password only through `log_in`. The broker then reports a refusal, and does not lock the account.
    """

    def check_password(self, name: str, password: str, /) -> ProviderAnswer | Awaitable[ProviderAnswer]:
        """Checks a name and a password as a client has sent them. Neither is empty, or contains NUL."""
        ...


class UserLookup(Protocol):
    """The optional method by which the broker notices that a user was disabled, deleted or moved.

    If some settings make it impossible, the provider gives the reason in an attribute `lookup_problem`.
    """

    def look_up(self, name: str, /) -> ProviderAnswer | Awaitable[ProviderAnswer]:
        """Returns what a login would give now. `name` is that of an earlier `Identity`, or any name that an
        administrator asks about, so escape it as in `check_password`.

        `Refused` suspends the user's tokens and roles. It ends them after the grace period if it has
        `is_disabled`, or if the user had no `entry_id`. So return `Unavailable` when in doubt.
        """
        ...


class GroupLookup(Protocol):
    """The optional method by which the broker warns of a denial that misspells a group."""

    def look_up_group(self, name: str, /) -> ProviderAnswer | Awaitable[ProviderAnswer]:
        """Returns an `Identity` with the directory's spelling of the group, or `Refused` if there is none."""
        ...


StepObserver = Callable[[str], object]

STEP_OBSERVER: ContextVar[StepObserver | None] = ContextVar("step_observer", default=None)
"""Receives the steps of the current call, if somebody is trying a login."""


def report_step(text: str) -> None:
    """Shows one step to an operator who tries a login. It does nothing in ordinary logins."""
    observer = STEP_OBSERVER.get()
    if observer is not None:
        observer(text)


def why_no_lookup(provider: PasswordProvider) -> str:
    """Returns why a provider cannot look users up, or "" if it can."""
    if not callable(getattr(provider, "look_up", None)):
        return "it has no method look_up"
    return str(getattr(provider, "lookup_problem", "") or "")
