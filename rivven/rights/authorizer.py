"""The interface of authorisation engines: subjects, actions and decisions.

Engines (ACLs, roles, policies) implement `Authorizer`; several form a chain in which any DENY wins (see
`authorizer_chain`). Nothing here knows an engine, an API or a socket.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import NamedTuple, Protocol

from rivven.types import GroupSets, Operation, Principal, ResourceType
from rivven_shared.names.hosts import canonical_host as canonical_host

NAME_CHARACTERS_KEPT = 512
"""Decisions about longer resource names are not cached. No topic has such a name, but any user can ask about
32 KiB names, and tens of thousands of those would take gigabytes."""


@dataclass(frozen=True, slots=True)
class Subject:
    """The principal of a session, its groups, and how it connected.

    `scope` is a ceiling on whatever else would be allowed, None without one. `client_id` is chosen by the
    client and must not be trusted. `key` identifies everything that address- and name-based rules can depend
    on, `session_key` everything at all; caches use them.
    """

    principal: Principal
    host: str
    listener: str = ""
    groups: tuple[str, ...] = ()
    mechanism: str = ""
    tls: bool = False
    client_id: str = ""
    scope: tuple[str, ...] | None = None
    token_id: str = ""
    """The API token of the login, for the audit trail. No decision depends on it."""
    owner_groups: GroupSets = ()
    """Groups that count only for denials: those of a token's owner, or all of a login that has deny-only
    groups. They give nothing, but the subject may do only what it could also do with each of these sets in
    place of `groups`.
    """
    with_suspended_roles: bool = False
    """Set only by the chain, for a second question whose answer can take rights away, but gives none."""
    key: tuple[str, ...] = field(init=False, compare=False, repr=False, default=())
    session_key: tuple[object, ...] = field(init=False, compare=False, repr=False, default=())

    def __post_init__(self) -> None:
        object.__setattr__(self, "host", canonical_host(self.host))
        # The mark goes with the address, because a login could imitate it among the groups.
        host = f"{self.host} suspended" if self.with_suspended_roles else self.host
        key = (str(self.principal), host, *self.groups)
        for groups in self.owner_groups:
            key += ("", *groups)  # No group has an empty name.
        object.__setattr__(self, "key", key)
        way_in = (self.listener, self.mechanism, self.tls, self.client_id)
        object.__setattr__(self, "session_key", (key, self.scope, *way_in))

    @property
    def all_groups(self) -> tuple[str, ...]:
        """The groups whose denials apply, sorted."""
        return tuple(sorted(set(self.groups).union(*self.owner_groups)))

    def as_owner(self, groups: tuple[str, ...]) -> Subject:
        """The same subject, with one of the sets of `owner_groups`."""
        return replace(self, groups=groups, owner_groups=())


class Action(NamedTuple):
    """What a subject wants: one operation on one named resource."""

    operation: Operation
    resource_type: ResourceType
    resource_name: str


class SentAction(Action):
    """An action on a resource whose name the client has sent itself, rather than an id that the broker
    resolved. Showing the user such a denial reveals no name that the user did not know.
    """

    __slots__ = ()


class Verdict(Enum):
    """One engine's verdict. NO_OPINION defers to the other engines, and denies if none has an opinion."""

    ALLOW = "allow"
    DENY = "deny"
    NO_OPINION = "no opinion"


@dataclass(frozen=True, slots=True)
class Decision:
    """The answer about one action. `reason` is for the operator (logs, audit), never for the client.

    `engine` is the configured name of the deciding engine. `rule` identifies the rule, role or policy, with
    ``file:line`` if it comes from a file. Both are empty if nothing decided.
    """

    allowed: bool
    reason: str
    verdict: Verdict
    engine: str = ""
    rule: str = ""

    def __post_init__(self) -> None:
        if self.allowed is not (self.verdict is Verdict.ALLOW):
            raise ValueError(
                f"a Decision with allowed={self.allowed} contradicts the verdict {self.verdict.value}"
            )

    @classmethod
    def allow(cls, reason: str, *, engine: str = "", rule: str = "") -> Decision:
        return cls(True, reason, Verdict.ALLOW, engine, rule)

    @classmethod
    def deny(cls, reason: str, *, engine: str = "", rule: str = "") -> Decision:
        return cls(False, reason, Verdict.DENY, engine, rule)

    @classmethod
    def no_opinion(cls, reason: str, *, engine: str = "") -> Decision:
        return cls(False, reason, Verdict.NO_OPINION, engine)


class Authorizer(Protocol):
    """An authorization engine. Its methods are synchronous, use only local state and never raise."""

    def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        """Decides whether the subject may perform each action. Returns one decision per action, in order."""
        ...

    def authorize_any(self, subject: Subject, operation: Operation, resource_type: ResourceType) -> Decision:
        """Whether some resource of the type exists (or could) on which the operation is allowed (KIP-679)."""
        ...
