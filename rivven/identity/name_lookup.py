"""Answers "who is this name now?" for local users, files and the password provider alike.

Everything that speaks about a user who is not the caller asks here, so that no two commands disagree. The
answer may be that the name's groups cannot be known: the provider is down or has no look-up, or the name may
be that of a JWT or a plug-in, whose groups only a login shows.

A question can reach the directory. So callers check first that their own caller may inspect the user.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Iterable, Sequence
from typing import TYPE_CHECKING, Literal, NamedTuple

from rivven.identity.oidc.issuers import Issuers
from rivven.identity.password_provider import Identity, Refused
from rivven.identity.users import Users
from rivven.types import ANONYMOUS, GroupSets, Principal
from rivven_shared.names.principals import GROUP, USER, split_principal
from rivven_shared.names.unknown_names import NOT_CHECKED, UnknownName

if TYPE_CHECKING:
    from rivven.identity.providers.provider_logins import ProviderLogins

_NO_ANSWER = "the password provider does not answer"
"""The provider's own reasons are only for the log."""

_DOUBTED_AT_ONCE = 100
"""How many principals of denials one request or review has looked up."""


class Who(NamedTuple):
    """A user name, as its source has it now.

    `refused` is the provider's word for both an unknown and a disabled user. A name is `absent` if no source
    of groups could have it. A certificate or a token still may have either.
    """

    name: str
    """In the spelling that rules must have."""
    state: Literal["enabled", "disabled", "refused", "absent", "unknown"]
    groups: tuple[str, ...] = ()
    owner_groups: GroupSets = ()
    """The groups that count only for denials: see `Subject.owner_groups`."""
    why_unknown: str = ""
    is_disabled_by_provider: bool = False


class NameLookup:
    """Looks up the names of the root or of one tenant, on the event loop."""

    def __init__(self, users: Users, issuers: Callable[[], Issuers]) -> None:
        self._users = users
        self._issuers = issuers
        self.provider: ProviderLogins | None = None
        self.has_installed_mechanisms = False

    async def who_is(self, name: str) -> Who:
        if (user := self._users.find(name)) is not None:
            return Who(name, "enabled" if user.enabled else "disabled", user.groups)
        if name == ANONYMOUS.name:
            return Who(name, "enabled")
        who = await self._ask_provider(name)
        if who.state in ("refused", "absent") and (why := self._why_only_a_login_shows_groups(name)):
            return who._replace(state="unknown", why_unknown=why)
        return who

    async def who_are(self, names: Sequence[str]) -> list[Who]:
        """Looks several users up at once, so that an outage costs one time-out."""
        return await asyncio.gather(*map(self.who_is, names))

    async def doubts_about(self, denied: Iterable[str], may_be_absent: Container[str] = ()) -> dict[str, str]:
        """Returns, by principal, why a denial may miss the user or group that the provider has."""
        provider = self.provider
        if provider is None:
            return {}
        wanted = sorted(each for each in set(denied) if _may_be_provided(provider, each))
        asked, unasked = wanted[:_DOUBTED_AT_ONCE], wanted[_DOUBTED_AT_ONCE:]
        doubts = await asyncio.gather(
            *(self._doubt_about(provider, each, may_be_absent=each in may_be_absent) for each in asked)
        )
        found = {principal: doubt for principal, doubt in zip(asked, doubts, strict=True) if doubt}
        why = f"only {_DOUBTED_AT_ONCE} names are looked up at once"
        return found | {each: f"{NOT_CHECKED} for {each}, because {why}" for each in unasked}

    async def _doubt_about(self, provider: ProviderLogins, principal: str, *, may_be_absent: bool) -> str:
        kind, name = split_principal(principal)
        if kind == USER:
            who = await self._ask_provider(name)
        else:
            who = await self._which_group_is(provider, name)
        if who.state == "unknown":
            return f"{NOT_CHECKED} for {kind.lower()}:{name}, because {who.why_unknown}"
        if who.state == "refused" and not (may_be_absent or self.has_installed_mechanisms):
            advice = f"the password provider has no such {kind.lower()}"
            if kind == USER:
                advice += ", or has disabled it"
            elif "=" in name:
                advice += "; rules name a group without its DN"
            return UnknownName(kind, name, advice=advice).as_clause()
        return "" if who.name == name else UnknownName(kind, name, who.name).as_clause()

    async def _ask_provider(self, name: str) -> Who:
        provider = self.provider
        if provider is None or (own_name := provider.name_of(Principal(USER, name))) is None:
            return Who(name, "absent")
        if provider.calls.lookup_problem:
            return Who(name, "unknown", why_unknown="the password provider cannot look users up")
        answer = await provider.find_user(own_name)
        if isinstance(answer, Refused):
            return Who(name, "refused", is_disabled_by_provider=answer.is_disabled)
        if not isinstance(answer, Identity):
            return Who(name, "unknown", why_unknown=_NO_ANSWER)
        spelling = provider.section.principal_name(answer.name)
        standing = provider.standing_of(answer.name)
        # A newer answer may have refused the user, and its own spelling may be a local name.
        if standing is None or standing.groups is None or not provider.name_of(Principal(USER, spelling)):
            return Who(name, "refused")
        groups = provider.groups_of(standing)
        return Who(spelling, "enabled", groups.granting, groups.owner_groups)

    async def _which_group_is(self, provider: ProviderLogins, name: str) -> Who:
        seen = provider.groups_seen()
        if name in seen or name in self._users.known_groups():
            return Who(name, "enabled")
        prefix = provider.section.own_group_prefix
        answer = await provider.find_group(name.removeprefix(prefix))
        if isinstance(answer, Identity):
            return Who(prefix + answer.name, "enabled")
        if twins := [each for each in seen if each.casefold() == name.casefold()]:
            return Who(min(twins), "enabled")
        if isinstance(answer, Refused):
            return Who(name, "refused")
        why = _NO_ANSWER if provider.calls.finds_groups else "the password provider cannot look groups up"
        return Who(name, "unknown", why_unknown=why)

    def _why_only_a_login_shows_groups(self, name: str) -> str:
        if any(each.groups_claim and name.startswith(each.prefix) for each in self._issuers().all()):
            return "an identity provider states them only in the user's JWT"
        return "an installed mechanism states them only at a login" if self.has_installed_mechanisms else ""


def _may_be_provided(provider: ProviderLogins, principal: str) -> bool:
    kind, name = split_principal(principal)
    if kind == USER:
        return provider.name_of(Principal(USER, name)) is not None
    return kind == GROUP and name.startswith(provider.section.own_group_prefix)
