"""Collects the names that exist on this broker, and logs the denials and quotas that match none of them.

Kafka's protocol has no room for a warning, so new denials and quotas are reviewed here. That
happens a moment later: an import then costs one review, and may bring its users last.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterator
from dataclasses import replace
from itertools import islice
from typing import Any

from rivven.api.realm_security import Realm
from rivven.app.services import Services
from rivven.cluster.metadata.acls import AclsAdded, why_never_matches
from rivven.cluster.metadata.quotas import QuotasChanged
from rivven.cluster.metadata.tenants.idp_issuers import IdpIssuer, IdpIssuers
from rivven.cluster.metadata.tenants.realms import RealmEvent, Tenant
from rivven.cluster.metadata.topics import Topics
from rivven.config.oidc import OidcIssuerConfig
from rivven.core.permission_actions import TYPE_WORDS
from rivven.identity.authenticator import OWN_MECHANISMS
from rivven.identity.lockouts import describe_released_groups
from rivven.identity.oidc.issuers import TrustedIssuer
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.grants import GrantFinder
from rivven.rights.ineffective_denials import why_ineffective
from rivven.types import AclBinding, PatternType, Permission
from rivven_shared.names import without_type
from rivven_shared.names.coverage import describe_tenants_left_out
from rivven_shared.names.principals import PRINCIPAL_TYPES, ROLE, split_principal
from rivven_shared.names.unknown_names import KnownNames

_log = logging.getLogger("rivven.authorization")

_REVIEW_AFTER_SECONDS = 0.5
_REVIEWED_AT_ONCE = 1_000
_TOLD_AT_ONCE = 100
"""`rivven doctor` finds what a review leaves out."""


class BrokerNames:
    """Implements `http.admin.resource_name_listing.NameSource`, on the event loop."""

    def __init__(self, s: Services) -> None:
        self._s = s

    def known(self, realm: Realm | None = None) -> KnownNames:
        """Returns a copy of the names in the root, or in a tenant or namespace."""
        own = realm or self._s
        users, acls = own.authentication.users, own.metadata.image.acls[1]
        bindings = own.roles.bindings()
        granted = {acl.principal for acl in acls if acl.permission is Permission.ALLOW}
        granted.update(binding.member for binding in bindings)
        # The owner of a token need not be a user. Only owners whom a rule names anyway are given away.
        owners = {token.owner.name for token in own.tokens.all() if str(token.owner) in granted}
        return KnownNames(
            users={*users.names(), *owners},
            groups=users.known_groups(),
            roles={role.name for role in own.roles.roles()} | {binding.role for binding in bindings},
            topics=self._topics(realm),
            granted=granted,
            super_users=() if realm else self._super_users(),
            complete=PRINCIPAL_TYPES,
            tenants=[realm.tenant.name] if realm else list(own.metadata.image.realms.tenants),
            realm=realm.name if realm else "",
            looked_up={},
            **self._prefixes(realm),
        )

    async def look_up(self, denied: Collection[str]) -> dict[str, str]:
        """Returns, by principal, why a denial in the root may miss the provider's user or group."""
        # The owner of a token need not be a user.
        owners = {str(token.owner) for token in self._s.tokens.all() if token.owner_groups is None}
        return await self._s.authentication.lookup.doubts_about(denied, may_be_absent=owners)

    def released_group_warnings(self, groups: Collection[str]) -> list[str]:
        """Names those of the root's former local groups whose rights an external group may get."""
        s = self._s
        prefixes = tuple(f"Group:{prefix}" for prefix in self._prefixes(None)["group_prefixes"])
        in_rules = GrantFinder(lambda: s.metadata.image, s.roles, s.chain).find_named_principals()
        return list(describe_released_groups(sorted(groups), prefixes, in_rules))

    def file_warnings(self) -> list[str]:
        """Names what matches nothing in the users file, the roles file and the super users."""
        return list(islice(self._file_warnings(), _TOLD_AT_ONCE))

    def _super_users(self) -> list[str]:
        # At a start, the policies are read before the chain exists.
        return list(self._s.chain.super_users) if hasattr(self._s, "chain") else []

    def _topics(self, realm: Realm | None) -> list[str]:
        topics = self._s.metadata.image.of(Topics)
        if not self._s.realms.exist:
            return list(topics.by_name)
        prefix = realm.prefix if realm else ""
        return [name.removeprefix(prefix) for name in topics.in_namespace(prefix)]

    def _prefixes(self, realm: Realm | None) -> dict[str, set[str]]:
        config = self._s.config
        users, groups, subjects = set[str](), set[str](), set[str]()
        issuers: list[IdpIssuer | TrustedIssuer | OidcIssuerConfig]
        any_name = any(set(listener.sasl) - OWN_MECHANISMS for listener in config.listeners)
        if realm is not None:
            issuers = [*realm.tenant.metadata.image.of(IdpIssuers).by_name.values()]
        elif hasattr(self._s, "oidc"):
            issuers = [*self._s.oidc.issuers.all()]
        else:  # At a start, the policies are read before the issuers' file.
            issuers = [*config.auth.oidc.known_issuers]
            any_name |= config.auth.oidc.issuers_file is not None
        for issuer in issuers:
            users.add(issuer.prefix)
            if issuer.groups_claim:
                groups.add(issuer.prefix if issuer.group_prefix is None else issuer.group_prefix)
        if realm is None and (provider := config.auth.password_provider):
            users.add(provider.prefix)
            groups.add(provider.own_group_prefix)
        if any_name:
            users.add("")
            groups.add("")
        if realm is None and config.other_name_sources:
            mapping = config.auth.mtls_mapping
            if mapping.type in ("distinguished_name", "rules"):
                subjects.add(mapping.prefix)
            if mapping.type != "distinguished_name":
                users.add(mapping.prefix)
        return {"user_prefixes": users, "group_prefixes": groups, "subject_prefixes": subjects}

    def _file_warnings(self) -> Iterator[str]:
        s, known = self._s, self.known()
        roles = KnownNames(roles=self._meaningful_role_names(), complete=(ROLE,))
        for binding in s.roles.bindings():
            if binding.source == "users-file" and (unknown := roles.principal(ROLE, binding.role)):
                yield f"auth.users_file: {binding.member}: {unknown.as_clause()}"
            elif binding.source == "file" and (unknown := known.misspelt(binding.member)):
                yield f"{binding.where}: {unknown.as_clause()}"
        for principal in s.config.authorization.super_users:
            if unknown := known.misspelt(principal):
                yield f"authorization.super_users: {unknown.as_clause()}"
        for word, names in (("user", known.users), ("group", known.groups)):
            for name in names:
                if without_type(word, name) != name and f"{word.title()}:{name}" not in known.granted:
                    yield f"the {word} {name!r} has {word}: in its name, so rules for {name} miss it"

    def _meaningful_role_names(self) -> set[str]:
        """A role needs no definition if an ACL or a policy names it."""
        s = self._s
        named = set(map(split_principal, {acl.principal for acl in s.metadata.image.acls[1]}))
        for engine in s.chain.engines.values():
            if isinstance(engine, CedarAuthorizer):
                named.update(uid for policy in engine.policies for uid in policy.mentions.entities)
        return {role.name for role in s.roles.roles()} | {name for kind, name in named if kind == ROLE}


class NameLog:
    """Logs what matches nothing in the broker's files, and in new denials and quotas.

    It also logs the groups that stop being local, and so leave their rights to an external group.
    """

    def __init__(self, s: Services) -> None:
        self._s = s
        self._names = BrokerNames(s)
        self._new: dict[str, list[AclBinding | QuotasChanged]] = {}
        """What awaits the review, by tenant or namespace. The root is ""."""
        self._has_warned_of_forbids = False
        self._local_groups = s.authentication.users.known_groups()

    def start(self) -> None:
        self._log_forbids_outside_tenants()
        self._log_file_warnings()
        self._s.authentication.users.on_file_change.append(self._log_file_warnings)
        self._s.roles.on_file_change.append(self._log_file_warnings)
        self._s.authentication.users.on_change.append(self._log_released_groups)
        self._s.metadata.on_commit(self._on_commit)

    def _log_released_groups(self) -> None:
        before = self._local_groups
        self._local_groups = self._s.authentication.users.known_groups()
        if released := before - self._local_groups:
            for warning in self._names.released_group_warnings(released):
                _log.warning("%s", warning)

    def _log_file_warnings(self) -> None:
        for warning in self._names.file_warnings():
            _log.warning("%s", warning)

    def _log_forbids_outside_tenants(self) -> None:
        """Warns once if there are tenants, and the operator forbids things only in the root."""
        s = self._s
        tenants = s.metadata.image.realms.tenants
        if self._has_warned_of_forbids or not tenants or s.config.tenants.policy_dir is not None:
            return
        engines = (each for each in s.chain.engines.values() if isinstance(each, CedarAuthorizer))
        if any(not policy.permits for engine in engines for policy in engine.policies):
            self._has_warned_of_forbids = True
            left_out = describe_tenants_left_out("denial", None)
            _log.warning("authorization.cedar.policy_dir has a forbid: %s", left_out)

    def _on_commit(self, events: tuple[Any, ...]) -> None:
        waiting = bool(self._new)
        for each in events:
            if isinstance(each, Tenant):
                self._log_forbids_outside_tenants()
            realm, event = (each.realm, each.event) if isinstance(each, RealmEvent) else ("", each)
            if new := _denials_and_quotas(event):
                own = self._new.setdefault(realm, [])
                own += new[: _REVIEWED_AT_ONCE - len(own)]
        if self._new and not waiting:
            self._s.tasks.spawn(self._warn_of_unmatched(), "review new denials and quotas")

    async def _warn_of_unmatched(self) -> None:
        await asyncio.sleep(_REVIEW_AFTER_SECONDS)
        by_realm, self._new = self._new, {}
        for name, new in by_realm.items():
            realm = self._s.realms.of(name)
            if name and realm is None:  # It was deleted meanwhile.
                continue
            known, warnings = self._names.known(realm), set[str]()
            if realm is None:
                denied = sorted({each.principal for each in new if isinstance(each, AclBinding)})
                known = replace(known, looked_up=await self._names.look_up(denied[:_TOLD_AT_ONCE]))
            for each in new:
                warnings.update(_unmatched_name_warnings(each, known))
                await asyncio.sleep(0)  # The search for a similar name may take milliseconds.
            if realm is None:
                for warning in sorted(warnings)[:_TOLD_AT_ONCE]:
                    _log.warning("%s", warning)
            elif warnings:  # One line, so that no tenant fills the operator's log.
                _log.warning("in %s, %s (`rivven doctor` there names all)", name, min(warnings))


def _denials_and_quotas(event: object) -> list[AclBinding | QuotasChanged]:
    if isinstance(event, AclsAdded):
        return [acl for acl in event.bindings if acl.permission is Permission.DENY]
    return [event] if isinstance(event, QuotasChanged) and event.values else []


def _unmatched_name_warnings(new: AclBinding | QuotasChanged, known: KnownNames) -> list[str]:
    if isinstance(new, QuotasChanged):
        return [f"a quota matches nothing: {why}" for why in known.quota_warnings(dict(new.entity))]
    if why_never_matches(new):  # The request's handler has logged that.
        return []
    kind, prefixed = TYPE_WORDS[new.resource_type], new.pattern_type is PatternType.PREFIXED
    found = known.acl_warnings(new.principal, kind, new.resource_name, prefixed=prefixed, denies=True)
    found += why_ineffective(new.operation.name, kind, new.host)
    return [f"a Deny for {new.principal} {known.how_it_misses(why)}: {why}" for why in found]
