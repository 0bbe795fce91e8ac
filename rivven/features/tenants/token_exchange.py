"""Decides the realm and the scope of the token that a token exchange issues (RFC 8693).

A caller's *wishes* are (action, object) pairs, and must all lie in one realm. The new token's *scope* is what
the wishes, the caller's present rights and the scope of the caller's own token have in common. A scope only
limits a token and grants nothing, so one that is wider than the caller's rights does no harm.

A scope names no namespace, so that of a token for a whole tenant joins what the caller holds anywhere in it.
The response's `scope` must not read as if all of that held everywhere, and so says where each part holds.

`Rights` map each resource pattern to a bit field of operations.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import reduce
from string import punctuation
from typing import NamedTuple
from urllib.parse import quote

from rivven.api.realm_security import LiveRealms, Realm
from rivven.cluster.metadata.tenants.realms import DEFAULT_NAMESPACE
from rivven.core.permission_actions import (
    CLUSTER,
    ERASE,
    EVERY_NAMESPACE,
    POLICY_ACTIONS,
    RBAC_ACTIONS,
    UNMASK,
    Grant,
    Permit,
    WordError,
    grants_of,
    parse_object,
    permits_within,
    policies_of,
)
from rivven.protocol.namespaces import tenant_of
from rivven.rights.authorizer import Subject
from rivven.rights.rbac import SCOPE_ENTRIES_MAX, parse_entry
from rivven.rights.token_scope_narrowing import (
    Rights,
    intersect_rights,
    is_cluster_admin,
    rights_held,
    rights_of,
    rights_of_scope,
    scope_of,
)
from rivven.types import WILDCARD, ResourceType

NAMESPACES_COMPARED_MAX = 32
"""The most namespaces whose permissions are evaluated to narrow the scope of a tenant-wide token."""

WISHES_MAX = 200
"""The most (action, object) pairs that one token exchange may request.

Limit (Tenants): (action, object) pairs in a token exchange. Refusal: 422; 400.
"""

SCOPE_CHARACTERS_MAX = 8_192
"""The longest scope, as JSON. It leaves room for groups in a token of 16 KiB.

Limit (Tenants): `perms` of an exchanged token, in characters. Refusal: 422; 400.
"""

Wish = tuple[str | None, str | None]
"""A requested (action, object) pair in the tenants' RBAC grammar. None stands for any."""

_TOO_MANY = f"An exchange asks for at most {WISHES_MAX} pairs of an action and an object."
_MANAGING = ("tenant.manage", "ns.manage")
_CLUSTER = ResourceType.CLUSTER
_OF_TENANT = (ResourceType.USER, ResourceType.DELEGATION_TOKEN)
_EVERYTHING = ("*", *RBAC_ACTIONS)
_IN_OAUTH_SCOPE = punctuation.replace('"', "").replace("\\", "")
"""The characters that RFC 6749 3.3 allows in a scope token, besides letters and digits."""


class Narrowed(NamedTuple):
    """The tenant or namespace of a new token, and its scope."""

    realm: Realm
    scope: tuple[str, ...]
    by_realm: dict[str, tuple[str, ...]]
    """What holds in all of `realm`, and for a tenant what holds only in single namespaces, as scopes."""


def requested_permissions(actions: Sequence[str], objects: Sequence[str]) -> list[Wish]:
    """Returns every (action, object) combination. Raises WordError if there are too many."""
    if len(actions) * len(objects) > WISHES_MAX:
        raise WordError(_TOO_MANY)
    return [(action, each) for action in (actions or (None,)) for each in (objects or (None,))]


def parse_oauth_scope(words: Iterable[str], resources: Sequence[str]) -> list[Wish]:
    """Parses OAuth's `scope`: actions, objects, and pairs like ``stream.publish:stream:acme/prod/orders``."""
    actions, objects, pairs = [], list(resources), list[Wish]()
    for word in words:
        first, colon, rest = word.partition(":")
        if not colon:
            actions.append(word)
        elif "." in first or first in (UNMASK, ERASE):
            pairs.append((first, rest))
        else:
            objects.append(word)
    return pairs + (requested_permissions(actions, objects) if actions or objects or not pairs else [])


def narrow_realm_and_scope(live: LiveRealms, subject: Subject, wishes: Sequence[Wish]) -> Narrowed | None:
    """Returns the tenant or namespace, and the scope, of a token that has those of the requested permissions
    (`wishes`) which `subject` holds. Returns None if it holds none. Raises WordError.
    """
    name, asked = _requested_realm(subject.principal.realm, wishes)
    realm = live.of(name)
    if realm is None or not realm.active:
        return None
    realms, unscoped = _granting_realms(live, realm), replace(subject, scope=None)
    ceiling = None if subject.scope is None else rights_of_scope(subject.scope, realm.roles)
    # `exact` has only what the caller holds now. `rough` has all that was asked for within the ceiling, and
    # is used if `exact` needs too many entries.
    exact: Rights = {}
    rough: Rights = {}
    held: dict[str, Rights] = {}
    for granting in realms or [realm]:
        wanted = _to_permits(asked, granting.name if is_cluster_admin(unscoped, granting.chain) else "")
        # Users and tokens belong to the tenant, so a namespace's token has no rights on them.
        if realm is not realm.tenant:
            wanted = {each: field for each, field in wanted.items() if each.resource_type not in _OF_TENANT}
        wanted = wanted if ceiling is None else intersect_rights(wanted, ceiling)
        _add_permits(rough, wanted)
        held[granting.name] = rights_held(wanted, unscoped, granting.chain) if realms else wanted
        _add_permits(exact, held[granting.name])
    if not scope_of(exact):
        return None
    for scope in map(scope_of, (exact, rough)):
        if len(scope) <= SCOPE_ENTRIES_MAX and len(json.dumps(scope)) <= SCOPE_CHARACTERS_MAX:
            by_realm = _split_by_realm(realm, unscoped, held) if realm is realm.tenant else {name: scope}
            return Narrowed(realm, scope, by_realm)
    raise WordError("The token would name too many permissions: ask for fewer resources.")


def _split_by_realm(tenant: Realm, subject: Subject, held: dict[str, Rights]) -> dict[str, tuple[str, ...]]:
    """Returns the scope that holds in the whole tenant, and what each namespace adds to it."""
    of_tenant = held[tenant.name]
    whole = {each: field for each, field in of_tenant.items() if each.resource_type is not _CLUSTER}
    # `held` may be only an upper bound, but whether the caller manages the tenant must be exact.
    on_cluster = {each: field for each, field in of_tenant.items() if each.resource_type is _CLUSTER}
    whole |= rights_held(on_cluster, subject, tenant.chain)
    in_namespaces = {
        name: {each: field for each, field in rights.items() if each.resource_type not in _OF_TENANT}
        for name, rights in held.items()
        if name != tenant.name
    }
    if in_namespaces:
        common = reduce(intersect_rights, in_namespaces.values())
        _add_permits(
            whole, {each: field for each, field in common.items() if each.resource_type is not _CLUSTER}
        )
    scopes = {tenant.name: scope_of(whole)}
    for name, rights in in_namespaces.items():
        added = {
            each: field for each, field in rights.items() if not _covers_permissions(whole, {each: field})
        }
        scopes[name] = scope_of(added)
    return scopes


def oauth_scope(token: Narrowed, wishes: Sequence[Wish], requested: Sequence[str]) -> str:
    """Returns the response's `scope` (RFC 8693 2.2.1): the `requested` words if all were granted, since some
    clients fail on any other text. Otherwise it lists the token's actions with their objects.
    """
    realm = token.realm.name
    anywhere = rights_of_scope(token.scope, token.realm.roles)
    everywhere = rights_of_scope(token.by_realm[realm], token.realm.roles)
    if not requested or not all(
        _grants_requested_permission(anywhere if wish[0] is None else everywhere, realm, wish)
        for wish in wishes
    ):
        words: set[str] = set()
        for name, scope in token.by_realm.items():
            for permit in map(parse_entry, scope):
                if isinstance(permit, Permit):
                    words.update(_to_oauth_scopes(name, permit))
        requested = sorted(words)
    return " ".join(quote(word, _IN_OAUTH_SCOPE) for word in requested)


def _grants_requested_permission(granted: Rights, realm: str, wish: Wish) -> bool:
    """Whether the permissions `granted` satisfy one (action, object) pair that a token exchange has
    requested. If the pair names no action, any permission on the object satisfies it.
    """
    name, asked = _requested_realm(realm, [wish])
    wanted = _to_permits(asked, tenant_of(realm))
    if "/" in realm:
        wanted = {each: field for each, field in wanted.items() if each.resource_type not in _OF_TENANT}
    if name != realm or (wish[0] in _MANAGING and not wanted):
        return False
    return (
        bool(intersect_rights(wanted, granted)) if wish[0] is None else _covers_permissions(granted, wanted)
    )


def _covers_permissions(granted: Rights, wanted: Rights) -> bool:
    both = intersect_rights(wanted, granted)
    return all(both.get(pattern, 0) == field for pattern, field in wanted.items())


def _to_oauth_scopes(realm: str, permit: Permit) -> list[str]:
    """Converts one entry of a token's scope into `action:object` words, as a request writes them."""
    granted, pairs = rights_of(grants_of(permit), implied=True), list[tuple[str, str]]()
    for word in {word for word, _ in POLICY_ACTIONS.values()} - {WILDCARD}:
        [pair] = policies_of(realm, part := Permit(permit.resource, (word,)))
        fits = pair[0] in POLICY_ACTIONS and pair[1].partition(":")[0] in POLICY_ACTIONS[pair[0]][1]
        if fits and _covers_permissions(granted, rights_of(grants_of(part), implied=False)):
            pairs.append(pair)
    if permit.resource == CLUSTER and WILDCARD in permit.actions:
        pairs += policies_of(realm, Permit(WILDCARD, (WILDCARD,)))
    elif not pairs:  # The grammar has no action for this right, such as Describe alone.
        pairs = policies_of(realm, permit)
    # In a whole tenant, the grammar writes "every stream" as an action on every namespace.
    return [
        f"{action}:namespace:{realm}/*" if each == f"stream:{realm}/*/*" else f"{action}:{each}"
        for action, each in pairs
    ]


def _requested_realm(own: str, wishes: Sequence[Wish]) -> tuple[str, list[tuple[str | None, str]]]:
    """Returns the one tenant or namespace, within the caller's `own`, that the requested (action, object)
    pairs name, and its pairs.
    """
    if len(wishes) > WISHES_MAX:
        raise WordError(_TOO_MANY)
    whole = f"{'namespace' if '/' in own else 'tenant'}:{own}"
    by_realm: dict[str, list[tuple[str | None, str]]] = {}
    for action, given in wishes:
        each = whole if given is None else given
        # Raises for an unknown action or object.
        permits_within("ns.manage" if action is None else action, each)
        name = parse_object(each).realm
        if own in (name, tenant_of(name)):
            by_realm.setdefault(name, []).append((action, each))
    if len(by_realm) > 1:
        raise WordError(
            "The requested resources lie in several namespaces, but a token is for one namespace,"
            " or for the whole tenant: ask for one at a time."
        )
    return next(iter(by_realm.items()), ("", []))


def _granting_realms(live: LiveRealms, realm: Realm) -> list[Realm]:
    """Returns the tenant and namespaces whose permissions apply to a token for `realm`, or [] if they are too
    many to compare.
    """
    if realm.tenant is not realm:
        return [realm]
    realms = realm.metadata.image.realms
    names = [
        each.name
        for each in realms.namespaces_of(realm.name)
        if realms.images[each.name].has_changed or each.name.endswith(f"/{DEFAULT_NAMESPACE}")
    ]
    if len(names) > NAMESPACES_COMPARED_MAX:
        return []
    # The namespaces without rules of their own are all alike, so one stands for them.
    alike = [each.name for each in realms.namespaces_of(realm.name) if each.name not in names][:1]
    return [realm, *filter(None, map(live.of, [*names, *alike]))]


def _to_permits(asked: Iterable[tuple[str | None, str]], managed: str) -> Rights:
    """Converts the requested (action, object) pairs of a token exchange to rights. An action that manages a
    tenant or namespace counts only if the caller manages one, which `managed` names.
    """
    grants: list[Grant] = []
    for action, each in asked:
        if action in _MANAGING and (not managed or (action == "tenant.manage" and "/" in managed)):
            continue
        if action is None:
            permits = [Permit(parse_object(each).resource, _EVERYTHING)]
        else:
            permits = [placed.permit for placed in permits_within(action, each)]
        for permit in permits:
            # A scope names no realm, so in a tenant's token, a namespace's cluster grant would cover the
            # tenant.
            wide = permit.resource == EVERY_NAMESPACE
            grants += (g for g in grants_of(permit) if not (wide and g.pattern.resource_type is _CLUSTER))
    return rights_of(grants, implied=False)


def _add_permits(rights: Rights, more: Rights) -> None:
    for pattern, field in more.items():
        rights[pattern] = rights.get(pattern, 0) | field
