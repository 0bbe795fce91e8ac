"""Warns of the denials and quotas in apply files that would match nothing, once the files are applied."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace

from rivven_cli.applying.access import member_of, rule_of
from rivven_cli.applying.resources import ApplySite, DeclaredResource, ResourceKey
from rivven_cli.known_names import acl_warnings, known_names, warn_of_left_out, with_denied_looked_up
from rivven_cli.output import warn
from rivven_shared.names import without_type
from rivven_shared.names.principals import read_principal
from rivven_shared.names.unknown_names import NOT_CHECKED, KnownNames


def warn_of_unknown_names(site: ApplySite, wanted: Mapping[ResourceKey, DeclaredResource]) -> None:
    for key, thing in wanted.items():
        if key.kind == "user":
            _warn_of_types_in_names(thing)
    checked = [key for key in wanted if _is_checked(key)]
    if not checked:
        return
    known = _names_after_apply(known_names(site.session), wanted)
    rules = [rule_of(key) for key in checked if key.kind == "acl"]
    known = with_denied_looked_up(site.session, known, rules)
    warnings = [
        f"{wanted[key].where}: warning: the {key.kind} {_how_it_misses(why)}: {why}"
        for key in checked
        for why in _unmatched_reasons(known, key)
    ]
    for warning in dict.fromkeys(warnings):
        warn(warning)
    warn_of_left_out(known, rules)


def _how_it_misses(why: str) -> str:
    return "may match nothing" if NOT_CHECKED in why else "matches nothing"


def _warn_of_types_in_names(user: DeclaredResource) -> None:
    for word, names in (("user", [user.key.name]), ("group", user.members.get("groups", ()))):
        for name in names:
            if (plain := without_type(word, name)) != name:
                warn(f"{user.where}: warning: {word}: is part of the name {name}; did you mean {plain}?")


def _is_checked(key: ResourceKey) -> bool:
    if key.kind == "acl":
        rule = rule_of(key)
        return not rule.doubt() and (rule.permission == "deny" or "=" in rule.principal)
    return key.kind == "quota" or (key.kind == "member" and "=" in key.name)


def _unmatched_reasons(known: KnownNames, key: ResourceKey) -> list[str]:
    if key.kind == "acl":
        return acl_warnings(known, rule_of(key))
    if key.kind == "quota":
        return known.quota_warnings(json.loads(key.name))
    unknown = known.misspelt(member_of(key)[1])
    return [unknown.as_clause()] if unknown else []


def _names_after_apply(known: KnownNames, wanted: Mapping[ResourceKey, DeclaredResource]) -> KnownNames:
    def keys_of_kind(kind: str) -> list[ResourceKey]:
        return [key for key in wanted if key.kind == kind]

    groups = [group for key in keys_of_kind("user") for group in wanted[key].members.get("groups", ())]
    granted = [read_principal(member_of(key)[1]) for key in keys_of_kind("member")]
    granted += [rule.principal for rule in map(rule_of, keys_of_kind("acl")) if rule.permission == "allow"]
    return replace(
        known,
        users=[*known.users, *(key.name for key in keys_of_kind("user"))],
        groups=[*known.groups, *groups],
        roles=[*known.roles, *(key.name for key in keys_of_kind("role"))],
        topics=[*known.topics, *(key.name for key in keys_of_kind("topic"))],
        granted=[*known.granted, *granted],
    )
