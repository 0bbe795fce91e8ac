"""Finds the names in ACLs, policies and quotas that match nothing on one broker, and what was meant. Pure.

A broker knows its own users, groups and roles. Of an *external* name, which a certificate or an identity
provider gives, it knows only how it must begin. So a name is reported in three cases:

- its form is a known mistake, such as ``ext-*``, ``user:user:eve``, or a subject as keytool prints it;
- it differs from a name in use only by its spelling;
- nobody has it, and no external source could give it.

A topic that does not exist yet and a group without members are ordinary, and need a similar name to count.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import cached_property
from typing import NamedTuple

from rivven_shared.names import without_type
from rivven_shared.names.certificates import likely_name, name_key, user_key
from rivven_shared.names.principals import GROUP, PRINCIPAL_TYPES, ROLE, USER, denial_key, split_principal
from rivven_shared.names.resources import why_name_never_matches
from rivven_shared.realms import split_login

LOOKED_UP_AT_ONCE = 20
"""How many principals one request has the broker look up at the password provider."""

_SEARCHED_NAMES, _SEARCHED_CHARACTERS = 1_000, 64
"""Among more or longer names, no similar one is sought: that would hold up the event loop."""

_WILDCARD = re.compile(r"\*(?!\.[\w-]+\.\w)")
"""A star, but not that of a certificate for ``*.example.com``."""

_COMMON_NAME = re.compile(r"\bCN ?= ?([^,+/]+)")

NOT_CHECKED = "the spelling was not checked"

_STAR = "a * is no wildcard here"


class UnknownName(NamedTuple):
    """A name that matches nothing. It has the `likely` name of the same type, or `advice`, or neither."""

    kind: str
    name: str
    likely: str = ""
    advice: str = ""

    def as_clause(self, form: str = "") -> str:
        """Returns the finding as a clause. `form` writes a name, as ``User::"{}"`` does."""
        form = form or f"{self.kind.lower()}:{{}}"
        unknown = f"{form.format(self.name[:300])} is not known"
        if self.likely:
            return f"{unknown}; did you mean {form.format(self.likely[:300])}?"
        return f"{unknown}; {self.advice}" if self.advice else unknown


@dataclass(frozen=True)
class KnownNames:
    """What is known of the names in the root or in one namespace. With no arguments, only forms count."""

    users: Collection[str] = ()
    groups: Collection[str] = ()
    roles: Collection[str] = ()
    topics: Collection[str] = ()
    granted: Collection[str] = ()
    """The principals that have a role or an Allow. They show how external names are spelled."""
    user_prefixes: Collection[str] = ()
    """How external users begin. "" stands for a source that may give any name."""
    group_prefixes: Collection[str] = ()
    subject_prefixes: Collection[str] = ()
    """How users begin who are called by the subject of their certificate."""
    complete: Collection[str] = ()
    """The principal types of which all names and prefixes are given."""
    super_users: Collection[str] = ()
    """As principals."""
    tenants: Collection[str] = ()
    """In the root all tenants, and in a tenant that one."""
    realm: str = ""
    """The namespace that these names are of, or "" for the root."""
    left_out: Collection[str] = ()
    """Says which tenants or namespaces a denial that is stored here does not reach."""
    looked_up: Mapping[str, str] = field(default_factory=dict)
    """By principal: why a denial may miss the user or group of the password provider."""

    def left_out_by_denial(self, principal: str) -> list[str]:
        """Says what a denial leaves out. The root's own users, groups and roles never get into a tenant."""
        kind, name = split_principal(principal)
        is_local = name in self._local_names.get(kind, ()) and not self._check_login(name)
        return [] if is_local and not self.realm else list(self.left_out)

    def to_look_up(self, denied: Collection[str]) -> list[str]:
        """Returns those of the denied principals whose spelling only the password provider can check."""
        if self.realm:
            return []
        prefixes = [f"{USER}:{each}" for each in self.user_prefixes]
        prefixes += [f"{GROUP}:{each}" for each in self.group_prefixes]
        local = {f"{USER}:{each}" for each in self.users} | {f"{GROUP}:{each}" for each in self.groups}
        return sorted(each for each in set(denied) - local - {"User:*"} if each.startswith(tuple(prefixes)))

    def acl_warnings(
        self, principal: str, kind: str, name: str, *, prefixed: bool, denies: bool
    ) -> list[str]:
        """Says why an ACL matches nothing. An Allow often comes before its user, so that is not reported."""
        found = []
        if principal != "User:*":
            judge = self.denied if denies else self.principal
            found.append(judge(*split_principal(principal)))
        if denies and name != "*":
            found.append(self.resource(kind, name, prefixed=prefixed))
        told = [each.as_clause() for each in found if each and (denies or each.likely or each.advice)]
        if denies and not any(found[:1]) and principal in self.looked_up:
            told.insert(0, self.looked_up[principal])
        return told + self.super_user_warnings(principal) if denies else told

    def how_it_misses(self, why: str) -> str:
        """Returns the words that lead to one of `acl_warnings`. Without all names, it is only a doubt."""
        return "matches nothing" if self.complete and NOT_CHECKED not in why else "may match nothing"

    def super_user_warnings(self, denied: str) -> list[str]:
        """Says so if a denial names a super user."""
        if denied == "User:*" or denial_key(denied) not in map(denial_key, self.super_users):
            return []
        return [f"user:{split_principal(denied)[1]} is a super user, who can be denied nothing but erase"]

    def quota_warnings(self, entity: Mapping[str, str | None]) -> list[str]:
        """Says why a quota applies to nothing. `entity` has the names by type, and None for the default."""
        found = (self._check_quota_name(kind, name) for kind, name in entity.items() if name is not None)
        return [each.as_clause(f"the {each.kind.lower()} '{{}}'") for each in found if each]

    def scope_warnings(self, scope: Collection[str]) -> list[str]:
        """Names the roles in a token's scope that do not exist."""
        found = (self.principal(kind, name) for kind, name in map(split_principal, scope) if kind == ROLE)
        return [each.as_clause() for each in found if each]

    def respelled(self, principal: str) -> str:
        """Returns a principal as the broker writes it, if it is a subject as openssl or keytool print it.

        A name that somebody may have as it stands is never changed.
        """
        kind, name = split_principal(principal)
        if kind != USER or USER not in self.complete:
            return principal
        if name in self._local_names[USER] or self._may_be_external(USER, name):
            return principal
        for prefix in self.subject_prefixes:
            if subject := likely_name(name.removeprefix(prefix)):
                twin = self._equivalent_name(USER, prefix + subject)
                # Only the order is taken from a name in use. With other capitals, it is somebody else's.
                reordered = sorted(twin.removeprefix(prefix).split(",")) == sorted(subject.split(","))
                return f"{USER}:{twin if reordered else prefix + subject}"
        return principal

    def principal(self, kind: str, name: str) -> UnknownName | None:
        """Returns None if somebody has or may have this name."""
        if (
            kind not in PRINCIPAL_TYPES
            or name in self._local_names[kind]
            or (kind, name) == (USER, "ANONYMOUS")
        ):
            return None
        if mistake := self._check_form(kind, name):
            return mistake
        twin = self._equivalent_name(kind, name)
        if twin == name:
            return None
        if twin:
            return UnknownName(kind, name, twin)
        if self._may_be_external(kind, name):
            return self._check_mapped_subject(name) if kind == USER else None
        if kind != USER and kind not in self.complete:
            return None
        likely = self._by_short_name[kind].get(name.casefold()) or _similar(name, self._local_names[kind])
        if likely:
            return UnknownName(kind, name, likely)
        return self._advise_on_unknown(kind, name) if kind in self.complete else None

    def denied(self, kind: str, name: str) -> UnknownName | None:
        """Like `principal`, for a denial, which holds for a certificate's subject in any spelling."""
        unknown = self.principal(kind, name)
        # A broker that does not list its names may be an older one, which compares the text.
        if unknown is None or kind != USER or USER not in self.complete:
            return unknown
        if not user_key(name) or user_key(name) != user_key(unknown.likely):
            return unknown
        # A mapping rule may give the subject another name, unless a grant shows that it keeps its own.
        if name.startswith(tuple(self.user_prefixes)) and not self._equivalent_name(USER, unknown.likely):
            return self._check_mapped_subject(name) or unknown
        return self.principal(USER, unknown.likely)

    def misspelt(self, principal: str) -> UnknownName | None:
        """Like `principal`, for a grant: a name that is merely not there yet is fine."""
        kind, name = split_principal(principal)
        if kind not in PRINCIPAL_TYPES or name == "*" or name in self._local_names[kind]:
            return None
        if mistake := self._check_form(kind, name):
            return mistake
        twin = self._equivalent_name(kind, name)
        return None if twin in ("", name) else UnknownName(kind, name, twin)

    def user_prefix(self, start: str) -> UnknownName | None:
        """Returns None unless `start` is a misspelling of how users' names begin."""
        names = [*self._names_in_use(USER), *self.user_prefixes]
        if any(name.startswith(start) for name in names):
            return None
        if (plain := without_type(USER, start)) != start and not self._prefix_of(USER, start):
            return UnknownName(USER, start, plain)
        for name in names:
            for prefix in ("", self._prefix_of(USER, name)):
                if name.lower().startswith((prefix + start).lower()):
                    return UnknownName(USER, start, name[: len(prefix + start)])
        return None

    def resource(self, kind: str, name: str, *, prefixed: bool = False) -> UnknownName | None:
        """Returns None if a resource may have this name, or this prefix. `kind` is a word like ``topic``."""
        if kind == "user":
            return None if prefixed else self.principal(USER, name.removeprefix("User:"))
        if (plain := without_type(kind, name)) != name:
            return UnknownName(kind, name, plain)
        if "*" in name:
            return UnknownName(kind, name, advice=_STAR)
        if doubt := why_name_never_matches(kind, name, prefixed):
            return UnknownName(kind, name, advice=doubt)
        if kind != "topic":
            return None
        if prefixed:
            starts = {topic[: len(name)] for topic in self.topics}
            twins = [start for start in starts if start.lower() == name.lower()]
        else:
            twins = self._topics_in_lower_case.get(name.lower(), [])
        return UnknownName(kind, name, min(twins)) if twins and name not in twins else None

    def _check_quota_name(self, kind: str, name: str) -> UnknownName | None:
        if name in ("*", "<default>"):
            return UnknownName(kind, name, advice="the default is null, or <default> in a command")
        if kind == "ip":
            seen = _normalize_address(name)
            return None if seen == name else UnknownName(kind, name, seen)
        return self.principal(USER, name) if kind == "user" else self.resource(kind, name)

    def _check_form(self, kind: str, name: str) -> UnknownName | None:
        prefix = self._prefix_of(kind, name)
        rest = name.removeprefix(prefix)
        inner_kind, inner = split_principal(name)
        if _WILDCARD.search(name):
            return UnknownName(kind, name, advice=_STAR)
        if name != name.strip():
            return UnknownName(kind, name, name.strip())
        if prefix and rest.startswith(prefix):
            return UnknownName(kind, name, rest)
        if kind == USER and (login := self._check_login(name)):
            return login
        if inner_kind and not prefix and self._equivalent_name(kind, name) != name:
            if inner_kind == kind:
                return UnknownName(kind, name, inner)
            return UnknownName(kind, name, advice=f"a {inner_kind.lower()} cannot stand for a {kind.lower()}")
        if kind == USER and (self.subject_prefixes or USER not in self.complete):
            subject = likely_name(rest)
            if subject and subject.lower() != rest.lower():  # A mapping rule may change the case.
                return UnknownName(
                    kind, name, self._equivalent_name(USER, prefix + subject) or prefix + subject
                )
        return None

    def _check_login(self, name: str) -> UnknownName | None:
        """Finds the login of a tenant's user, as in ``bob@acme/prod``, in the place of its name."""
        user, realm = split_login(name)
        tenant, slash, _ = realm.partition("/")
        if tenant not in self.tenants and (not slash or USER in self.complete):
            return None
        advice = f"that is a login, and only rules that hold in the tenant {tenant} reach its user {user}"
        return UnknownName(USER, name, advice=f"{advice}, under that plain name")

    def _check_mapped_subject(self, name: str) -> UnknownName | None:
        """Finds a whole subject where a mapping leaves only its common name, if that name is in use."""
        if common := _COMMON_NAME.search(name):
            twin = self._equivalent_name(USER, self._prefix_of(USER, name) + common[1])
            if twin and twin not in self._local_names[USER]:
                return UnknownName(USER, name, twin)
        return None

    def _advise_on_unknown(self, kind: str, name: str) -> UnknownName | None:
        """Advises on a name that no source gives, and that is like no name in use."""
        if kind == USER and self.subject_prefixes:
            prefix = min(self.subject_prefixes)
            if subject := likely_name(name.removeprefix(prefix)):
                return UnknownName(kind, name, prefix + subject)
        prefixes = sorted(self._prefixes(kind))
        for prefix in prefixes:
            if name.lower().startswith(prefix.lower()):
                return UnknownName(kind, name, prefix + name[len(prefix) :])
        if prefixes:
            external = " or ".join(prefix + name[:300] for prefix in prefixes[:5])
            return UnknownName(kind, name, advice=f"an external {kind.lower()} would be called {external}")
        return None if kind == GROUP else UnknownName(kind, name)

    def _prefixes(self, kind: str) -> Collection[str]:
        return {USER: self.user_prefixes, GROUP: self.group_prefixes}.get(kind, ())

    def _prefix_of(self, kind: str, name: str) -> str:
        prefixes = (*self._prefixes(kind), *(self.subject_prefixes if kind == USER else ()))
        return max(filter(name.startswith, prefixes), key=len, default="")

    def _may_be_external(self, kind: str, name: str) -> bool:
        if name.startswith(tuple(self._prefixes(kind))):
            return True
        subjects = (name[len(prefix) :] for prefix in self.subject_prefixes if name.startswith(prefix))
        return kind == USER and any(likely_name(subject) == subject for subject in subjects)

    def _equivalent_name(self, kind: str, name: str) -> str:
        """Returns the name if it is in use, or else one in use that differs only by its spelling, or ""."""
        twins = [each for each in self._by_words[kind].get(_words(name), ()) if self._can_exist(kind, each)]
        if name in twins:
            return name
        return next(
            (each for each in twins if self._comparison_key(kind, each) == self._comparison_key(kind, name)),
            "",
        )

    def _can_exist(self, kind: str, name: str) -> bool:
        """A grant proves no spelling if nobody can have its name."""
        return name in self._local_names[kind] or self._may_be_external(kind, name)

    def _comparison_key(self, kind: str, name: str) -> str:
        prefix = self._prefix_of(kind, name)
        return (prefix + name_key(name.removeprefix(prefix))).casefold()

    def _names_in_use(self, kind: str) -> Iterator[str]:
        yield from sorted(self._local_names[kind])
        yield from sorted(each[len(kind) + 1 :] for each in self.granted if each.startswith(f"{kind}:"))

    @cached_property
    def _local_names(self) -> dict[str, frozenset[str]]:
        return {USER: frozenset(self.users), GROUP: frozenset(self.groups), ROLE: frozenset(self.roles)}

    @cached_property
    def _by_words(self) -> dict[str, dict[frozenset[str], list[str]]]:
        """The names in use, indexed so that only a few must be parsed to find a twin."""
        found: dict[str, dict[frozenset[str], list[str]]] = {kind: {} for kind in PRINCIPAL_TYPES}
        for kind, index in found.items():
            for name in self._names_in_use(kind):
                index.setdefault(_words(name), []).append(name)
        return found

    @cached_property
    def _by_short_name(self) -> dict[str, dict[str, str]]:
        """External names in use, by what people call them: without the prefix, or by the common name."""
        found: dict[str, dict[str, str]] = {kind: {} for kind in PRINCIPAL_TYPES}
        for kind, index in found.items():
            for name in self._names_in_use(kind):
                if prefix := self._prefix_of(kind, name):
                    index.setdefault(name.removeprefix(prefix).casefold(), name)
                if common := _COMMON_NAME.search(name):
                    index.setdefault(common[1].casefold(), name)
        return found

    @cached_property
    def _topics_in_lower_case(self) -> dict[str, list[str]]:
        found: dict[str, list[str]] = {}
        for topic in self.topics:
            found.setdefault(topic.lower(), []).append(topic)
        return found


def _words(name: str) -> frozenset[str]:
    return frozenset(re.split(r"[\W_]+", name.casefold()))


def _similar(name: str, names: Collection[str]) -> str:
    if len(names) > _SEARCHED_NAMES or len(name) > _SEARCHED_CHARACTERS:
        return ""
    return "".join(get_close_matches(name, list(names), 1, 0.75))


def _normalize_address(text: str) -> str:
    with suppress(ValueError):
        address = ipaddress.ip_address(text)
        return str(getattr(address, "ipv4_mapped", None) or address)
    return text
