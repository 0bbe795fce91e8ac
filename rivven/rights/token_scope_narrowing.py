"""Computes the scope of a token that is issued in a token exchange: the permissions that the caller requests,
as far as the caller has them now. Pure.

A token's scope only limits what the token may do, and grants nothing. Every request with the token is still
decided by the ACLs and roles of that moment.

Permissions are kept by resource *pattern*, which is a literal name or a prefix. Two patterns either do not
overlap or one contains the other, so their intersection is the narrower one.

`rights_of` and `rights_of_scope` read permissions, `intersect_rights` and `rights_held` narrow them, and
`scope_of` writes the result as a scope.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from rivven.core.permission_actions import (
    ACTIONS,
    ERASE,
    RBAC_ACTIONS,
    TYPE_WORDS,
    Grant,
    Pattern,
    Permit,
    pattern_text,
)
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Action, Subject
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.operations import ALLOWED_BITS, NAMEABLE_BITS, VALID_BITS, bits
from rivven.rights.rbac import SCOPE_ENTRIES_MAX, RbacAuthorizer, parse_entry
from rivven.rights.roles import RoleDirectory, rules_of
from rivven.rights.user_resources import in_request_spelling
from rivven.types import CLUSTER_NAME, WILDCARD, AclBinding, Operation, PatternType, Permission, ResourceType

COMPARISONS_MAX = 10_000
"""The most (requested resource pattern, ACL) pairs that a token exchange compares in one tenant or namespace.
They take a few milliseconds.
"""

Rights = dict[Pattern, int]
"""Permissions, as a bit field of allowed operations for each resource pattern."""

_RBAC_BITS = bits(RBAC_ACTIONS.values())


def rights_of(grants: Iterable[Grant], *, implied: bool) -> Rights:
    """Converts grants to a bit field of operations for each resource pattern.

    Implied operations, such as Describe with Read, are included only if `implied`. Requested permissions
    leave them out, or a request to produce and a permission to consume would overlap in Describe.
    """
    rights: Rights = {}
    for operation, pattern in grants:
        operation_bits = ALLOWED_BITS[operation] if implied or operation is Operation.ALL else 1 << operation
        rights[pattern] = rights.get(pattern, 0) | operation_bits & (
            NAMEABLE_BITS[pattern.resource_type] | _RBAC_BITS
        )
    return rights


def rights_of_scope(scope: Iterable[str], roles: RoleDirectory) -> Rights:
    """The permissions that a token's scope lets through, with the roles that it names resolved."""
    permits: list[Permit] = []
    for parsed in map(parse_entry, scope):
        if isinstance(parsed, str):
            permits += (permit for role in roles.parts_of(parsed) for permit in role.permits)
        else:
            permits.append(parsed)
    return _rights_allowed_by(
        rule for rule, _ in rules_of("Scope:", permits, in_namespace=roles.in_namespace)
    )


def _rights_allowed_by(rules: Iterable[AclBinding]) -> Rights:
    grants = (Grant(r.operation, Pattern(r.resource_type, r.resource_name, r.pattern_type)) for r in rules)
    return rights_of(grants, implied=True)


def intersect_rights(first: Rights, second: Rights) -> Rights:
    """The intersection of two sets of permissions. Of two nested patterns, the narrower one remains."""
    both: Rights = {}
    for one, its_bits in first.items():
        for other, other_bits in second.items():
            if one.resource_type is other.resource_type and its_bits & other_bits:
                if _contains(one, other):
                    narrower = other
                elif _contains(other, one):
                    narrower = one
                else:
                    continue
                both[narrower] = both.get(narrower, 0) | its_bits & other_bits
    return both


def rights_held(wanted: Rights, subject: Subject, chain: AuthorizerChain) -> Rights:
    """The part of `wanted` that the subject's roles and ACLs allow and do not wholly deny.

    With too many rules to compare, all of `wanted` is returned. That is safe, because a token's scope only
    limits permissions and grants none.
    """
    engines = [each for each in chain.engines.values() if isinstance(each, AclAuthorizer | RbacAuthorizer)]
    allowing: list[AclBinding] = []
    for engine in engines:
        view = engine.view(subject)
        for kind in {pattern.resource_type for pattern in wanted}:
            rules = engine.book.index.of_type(view.principals, view.host, kind)
            allowing += (rule for rule in rules if rule.permission is Permission.ALLOW)
    if len(allowing) * len(wanted) > COMPARISONS_MAX:
        return wanted
    found = intersect_rights(wanted, _rights_allowed_by(allowing))
    # The result would not fit a token.
    if len(found) > SCOPE_ENTRIES_MAX:
        return wanted
    for engine in engines:
        if isinstance(engine, AclAuthorizer):  # Roles cannot deny.
            found = {
                pattern: operation_bits & ~_denied_operation_bits(engine, subject, pattern)
                for pattern, operation_bits in found.items()
            }
    return {pattern: operation_bits for pattern, operation_bits in found.items() if operation_bits}


def is_cluster_admin(subject: Subject, chain: AuthorizerChain) -> bool:
    """Whether the subject has Alter on the cluster in this authorizer chain, and so administers the chain's
    tenant or namespace.
    """
    return chain.decide(subject, Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)).allowed


def scope_of(rights: Rights) -> tuple[str, ...]:
    """Write permissions as the entries of a token's scope. A resource name that contains ``*`` cannot be
    written in a scope, and is left out.
    """
    return tuple(
        sorted(
            f"{pattern_text(*pattern)}:{','.join(_action_words(pattern, operation_bits))}"
            for pattern, operation_bits in rights.items()
            if operation_bits and (_is_wildcard(pattern) or WILDCARD not in pattern.name)
        )
    )


def _action_words(pattern: Pattern, operation_bits: int) -> Sequence[str]:
    """The action words of a scope entry for the operations in a bit field, without implied ones."""
    kind = pattern.resource_type
    beyond_wildcard = {**RBAC_ACTIONS, ERASE: Operation.ERASE}
    words = [word for word, operation in beyond_wildcard.items() if operation_bits & 1 << operation]
    if operation_bits & VALID_BITS[kind] == VALID_BITS[kind]:
        return [WILDCARD, *words]
    named = {ACTIONS[word].get(TYPE_WORDS[kind]): word for word in ("produce", "consume")}
    left = [operation for operation in Operation if operation_bits & VALID_BITS[kind] & 1 << operation]
    # Leave out an operation that another one implies, such as Describe beside Read.
    left = [each for each in left if not any(ALLOWED_BITS[o] & 1 << each for o in left if o is not each)]
    return [*(named.get((operation,), operation.name) for operation in left), *words]


def _denied_operation_bits(acls: AclAuthorizer, subject: Subject, pattern: Pattern) -> int:
    """Returns the bit field of the operations that ACLs deny on every resource that `pattern` matches. A
    prefix is tested with a name that no resource has.
    """
    pattern = in_request_spelling(pattern)
    literal = pattern.pattern_type is PatternType.LITERAL and not _is_wildcard(pattern)
    name = pattern.name if literal else pattern.name + "\0"
    return bits(
        each for each in Operation if acls.denials(subject, Action(each, pattern.resource_type, name))
    )


def _is_wildcard(pattern: Pattern) -> bool:
    return pattern.name == WILDCARD and pattern.pattern_type is PatternType.LITERAL


def _contains(outer: Pattern, inner: Pattern) -> bool:
    outer, inner = in_request_spelling(outer), in_request_spelling(inner)
    if outer.pattern_type is PatternType.LITERAL:
        return _is_wildcard(outer) or outer == inner
    return not _is_wildcard(inner) and inner.name.startswith(outer.name)
