"""Asks the broker which names exist, so that commands can read other spellings and warn of wrong ones.

The answer is only advice: no command fails for the lack of it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import fields, replace
from typing import TYPE_CHECKING, Any

from rivven_cli.acl_parsing import BUILT_IN_ROLE_NAMES
from rivven_cli.output import warn
from rivven_cli.session import CliSession
from rivven_cli.unconfirmed_revocations import ALONE_SECONDS
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed
from rivven_shared.names import without_type
from rivven_shared.names.certificates import likely_name
from rivven_shared.names.coverage import describe_namespaces_left_out
from rivven_shared.names.principals import denial_key, split_principal
from rivven_shared.names.unknown_names import LOOKED_UP_AT_ONCE, NOT_CHECKED, KnownNames
from rivven_shared.realms import data_realm

if TYPE_CHECKING:
    from rivven_client.admin.security import Rule
    from rivven_shared.admin_answers import KnownNamesInfo


def parse_known_names(answer: Mapping[str, Any]) -> KnownNames:
    return KnownNames(
        **{field.name: answer[field.name] for field in fields(KnownNames) if field.name in answer}
    )


def ask_for_names(session: CliSession) -> KnownNamesInfo:
    """Waits only briefly, because ACLs work without the Admin API. Raises ClientFailed."""
    from rivven_client.admin.http import AdminApi

    connection = session.connection
    return rest.known_names(AdminApi.of(connection, min(connection.timeout_s, ALONE_SECONDS)))


def known_names(session: CliSession) -> KnownNames:
    if session.connection.profile.admin_url:
        with suppress(ClientFailed):
            return parse_known_names(ask_for_names(session))
    return names_by_kafka(session)


def with_denied_looked_up(session: CliSession, known: KnownNames, rules: Iterable[Rule]) -> KnownNames:
    """Has the broker check at its password provider how the principals of these denials are spelled."""
    waiting = known.to_look_up({rule.principal for rule in rules if rule.permission == "deny"})
    doubts: dict[str, str] = {}
    while waiting:
        query = [("denied", each) for each in waiting[:LOOKED_UP_AT_ONCE]]
        try:
            doubts |= rest.known_names(session.admin, query=query).get("looked_up", {})
        except ClientFailed as failure:
            doubts |= {each: f"{NOT_CHECKED} for {each}: {failure.reason}" for each in waiting}
            break
        del waiting[:LOOKED_UP_AT_ONCE]
    return replace(known, looked_up=doubts)


def names_by_kafka(session: CliSession) -> KnownNames:
    from rivven_client.admin.security import list_users

    users = []
    # In a tenant, the right to create ACLs may not cover its users, and asking would be audited as a denial.
    if not session.may_be_a_tenant:
        with suppress(ClientFailed):
            users = [each.user for each in list_users(session.connection)]
    known = KnownNames(users=users, roles=BUILT_IN_ROLE_NAMES)
    tenant = session.connection.profile.realm
    if not tenant or "/" in tenant:
        return known
    default = data_realm(tenant)
    return replace(known, realm=default, left_out=[describe_namespaces_left_out("denial", default, None)])


def normalize_principal(session: CliSession, principal: str) -> str:
    """Returns a principal as the broker writes it, and says so if that differs. See `KnownNames`."""
    name = split_principal(principal)[1]
    if "=" not in name or likely_name(name) == name:
        return principal
    meant = known_names(session).respelled(principal)
    if meant != principal:
        warn(f"warning: {principal} is read as {meant}; check it with `rivven tls principal-test`")
    return meant


def other_spellings(principal: str, stored: Iterable[str]) -> list[str]:
    """Returns those of the `stored` principals that write the same subject in another way."""
    same = {each for each in stored if denial_key(each) == denial_key(principal)}
    return sorted(each for each in same if split_principal(each) != split_principal(principal))


def plain_name(session: CliSession, kind: str, text: str) -> str:
    """Returns ``carl`` for ``user:carl`` if `kind` is ``User``, unless somebody is really called that."""
    name = without_type(kind, text)
    if name == text or known_names(session).principal(kind, text) is None:
        return text
    return name


def existing_user(session: CliSession, text: str) -> str:
    """Like `plain_name`, but takes no guess: the command may delete this user."""
    name = without_type("user", text)
    if name == text:
        return text
    users = known_names(session).users
    return name if name in users and text not in users else text


def why_no_request_meets(rule: Rule) -> list[str]:
    from rivven.rights.ineffective_denials import why_ineffective

    return why_ineffective(rule.operation, rule.resource_type, rule.host)


def acl_warnings(known: KnownNames, rule: Rule) -> list[str]:
    prefixed, denies = rule.pattern == "prefixed", rule.permission == "deny"
    found = known.acl_warnings(
        rule.principal, rule.resource_type, rule.resource, prefixed=prefixed, denies=denies
    )
    if denies:
        found += why_no_request_meets(rule)
    return found


def warn_of_acls(session: CliSession, rules: Sequence[Rule], *, allow: bool) -> None:
    # A wrong Allow shows at its first use, so it is not worth a second login at the Admin API.
    known = names_by_kafka(session) if allow else with_denied_looked_up(session, known_names(session), rules)
    for why in dict.fromkeys(why for rule in rules for why in acl_warnings(known, rule)):
        warn(f"warning: the ACL {known.how_it_misses(why)}: {why}")
    warn_of_left_out(known, rules)


def warn_of_left_out(known: KnownNames, rules: Iterable[Rule]) -> None:
    """Says which tenants or namespaces the denials among these ACLs do not reach."""
    denied = (rule.principal for rule in rules if rule.permission == "deny")
    for sentence in dict.fromkeys(each for name in denied for each in known.left_out_by_denial(name)):
        warn(f"warning: {sentence}")
