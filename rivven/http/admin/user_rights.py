"""Lists the roles and ACLs that apply to a user name, so that whoever creates the user hears of them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from rivven.cluster.metadata.acls import Acls
from rivven.cluster.metadata.family import Image
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.roles import Roles
from rivven.rights.acl import describe_rule
from rivven.rights.chain import AuthorizerChain
from rivven.rights.roles import RoleDirectory, realm_text

RIGHTS_LISTED_MAX = 100


def rights_of_name(
    user: str, groups: Sequence[str], image: MetadataImage, roles: RoleDirectory, chain: AuthorizerChain
) -> list[str]:
    """Returns one line for each role and ACL of a user name, in all namespaces for a tenant's user."""
    found = _rights(user, groups, image, roles, chain)
    listed = list(islice(found, RIGHTS_LISTED_MAX))
    more = sum(1 for _ in found)
    return [*listed, f"{more} more"] if more else listed


def _rights(
    user: str, groups: Sequence[str], image: MetadataImage, roles: RoleDirectory, chain: AuthorizerChain
) -> Iterator[str]:
    if f"User:{user}" in chain.super_users:
        yield "super user, by authorization.super_users"
    own = roles.roles_of(user, tuple(groups))
    yield from (f"role {role}" for role in own)
    members = {f"User:{user}", *(f"Group:{group}" for group in groups)}
    yield from _acls(image, members, own)
    if roles.realm:
        for namespace in image.realms.namespaces_of(roles.realm):
            inner, place = image.realms.images[namespace.name], f" in {realm_text(namespace.name)}"
            local = sorted(
                {role for role, member in inner.of(Roles).bindings() if member in members} - {*own}
            )
            yield from (f"role {role}{place}" for role in local)
            yield from (acl + place for acl in _acls(inner, members, [*own, *local]))


def _acls(image: Image, members: set[str], roles: Sequence[str]) -> Iterator[str]:
    named = {"User:*", *members, *(f"Role:{role}" for role in roles)}
    return (f"ACL {describe_rule(rule)}" for rule in image.of(Acls).bindings if rule.principal in named)
