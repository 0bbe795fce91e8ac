"""The finding that a stored rule matches nothing, and how an ACL is judged. Pure.

The broker's checks use it, and so does `rivven doctor` for the ACLs of a broker that has no such checks.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from rivven_shared.findings import Finding, FindingCode, Severity
from rivven_shared.names import never_matches
from rivven_shared.names.resources import why_acl_never_matches
from rivven_shared.names.unknown_names import NOT_CHECKED, KnownNames

RULE_MATCHES_NOTHING: Final = FindingCode(
    "RULE_MATCHES_NOTHING",
    Severity.WARNING,
    "rules",
    "An ACL, a role, a role's member, a token's scope, a quota, a policy or a name in a node's files"
    " matches nothing, mostly because it is misspelt. A Deny rule with such a name protects nothing."
    " Without the Admin API, `rivven doctor` checks the ACLs itself.",
    "correct it",
)


class AclWords(NamedTuple):
    """An ACL in the words of `rivven acl list`."""

    principal: str
    host: str
    resource_type: str
    resource: str
    pattern: str
    operation: str
    permission: str


def judge_rule(rule: str, remedy: str, *, doubt: str = "", unknown: Sequence[str] = ()) -> Iterator[Finding]:
    """Yields a finding if there is a `doubt` about the rule's form, or if it has `unknown` names."""
    if doubt:
        yield RULE_MATCHES_NOTHING.finding(never_matches(doubt), subject=rule, remedy=remedy)
    elif unknown:
        text = f"it matches nothing: {'; '.join(unknown)}"
        yield RULE_MATCHES_NOTHING.finding(text, subject=rule, remedy=remedy)


def judge_acl(known: KnownNames, acl: AclWords, ineffective: Sequence[str]) -> Iterator[Finding]:
    """`ineffective` says why no request has the ACL's operation or host. That matters only for a denial."""
    prefixed = acl.pattern == "prefixed"
    if acl.permission == "deny":
        unknown = known.acl_warnings(
            acl.principal, acl.resource_type, acl.resource, prefixed=prefixed, denies=True
        )
        unknown += ineffective
    else:
        unknown = misspellings(known, acl.principal)
    resource = f"{acl.resource_type}:{acl.resource}{'*' if prefixed else ''}"
    yield from judge_rule(
        f"ACL {acl.permission} {acl.principal} {acl.operation} {resource}",
        "create the intended ACL, then `rivven acl delete` this one",
        doubt=why_acl_never_matches(acl.principal, acl.resource_type, acl.resource, prefixed),
        unknown=unknown,
    )


def misspellings(known: KnownNames, principal: str) -> list[str]:
    """Says how the principal of a grant is misspelt, if it is."""
    unknown = known.misspelt(principal)
    return [unknown.as_clause()] if unknown else []


def with_confirmed_doubts(known: KnownNames, looked_up: Mapping[str, str]) -> KnownNames:
    """Adds the provider's answers. What it could not check was said when the denial was made."""
    return replace(known, looked_up={name: why for name, why in looked_up.items() if NOT_CHECKED not in why})
