"""Routes that list roles and their members, and change the roles that do not come from a file."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING

from pydantic import BaseModel, ConfigDict, Field

from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.roles import (
    DESCRIPTION_LENGTH_MAX,
    MEMBERS_PER_COMMAND_MAX,
    PERMISSIONS_MAX,
    DeleteRole,
    DynamicRole,
    GrantRole,
    PutRole,
    RevokeRole,
)
from rivven.core.permission_actions import EVERY_NAMESPACE, Permit, WordError, only_in_tenants, parse_member
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.rights.grants import GrantFinder, abbreviate_lines, source_text
from rivven.rights.roles import Role, member_text
from rivven.types import CLUSTER_NAME, AclBinding, Operation, ResourceType
from rivven_shared.names import never_matches
from rivven_shared.names.principals import why_principal_never_matches
from rivven_shared.names.resources import why_resource_never_matches

if TYPE_CHECKING:
    from rivven.api.realm_security import Realm
    from rivven.http.admin.services import AdminServices


class PermissionEntry(Input):
    """One permission of a role: the actions allowed on the resources that match a pattern."""

    resource: str = Field(max_length=2_048, description="topic:orders-*, group:x, cluster, or *.")
    actions: list[str] = Field(min_length=1, max_length=100, description="produce, consume, ...")


class RoleInfo(BaseModel):
    """A role, where it is defined, and its permissions."""

    name: str
    source: str = Field(description="built-in, file or metadata; in a namespace also tenant.")
    where: str = Field(description="File and line, for a role of the roles file.")
    description: str
    permissions: list[PermissionEntry]


class MemberInfo(BaseModel):
    """A user or group that has a role, and where that membership is defined."""

    member: str = Field(description="user:NAME or group:NAME.")
    source: str = Field(description="metadata, file (the roles file), users-file, issuer or tenant.")
    where: str = Field(description="File and line, for a binding of the roles file.")
    suspended: bool = Field(
        default=False,
        description="The user or the role has left its source. It grants nothing unless that one returns.",
        exclude_if=lambda value: not value,
    )


class NewRole(Input):
    """A role to create."""

    name: str = Field(max_length=100)
    description: str = Field(default="", max_length=DESCRIPTION_LENGTH_MAX)
    permissions: list[PermissionEntry] = Field(max_length=PERMISSIONS_MAX)


class RoleChange(Input):
    """The new description and permissions of a role, which replace the old ones."""

    description: str = Field(default="", max_length=DESCRIPTION_LENGTH_MAX)
    permissions: list[PermissionEntry] = Field(max_length=PERMISSIONS_MAX)


class Members(Input):
    """The users and groups to give a role to, or to take it from."""

    members: list[str] = Field(
        min_length=1, max_length=MEMBERS_PER_COMMAND_MAX, description="user:NAME or group:NAME."
    )


class ChangedMembers(BaseModel):
    """The users and groups whose membership of the role the request actually changed."""

    changed: list[str]
    warnings: list[str] = Field(
        default=[],
        description="For a grant of a role with a denial: members that may miss the provider's spelling.",
        exclude_if=lambda value: not value,
    )


class RevokedMembers(ChangedMembers):
    """The members that have lost a role, and what they keep."""

    remaining: list[str] = Field(description="What else gives them the role, or some of its rights.")


class CreatedRole(RoleInfo):
    """A new role, and what it has found under its name."""

    references: list[str] = Field(description="The members, ACLs, policies and scopes that already name it.")


class ChangedRole(RoleInfo):
    """A changed role, and what its members keep."""

    remaining: list[str] = Field(description="What else gives its members some of the removed rights.")


class RoleSourcesQuery(BaseModel):
    """Whose other sources to list. Unknown parameters are refused."""

    model_config = ConfigDict(extra="forbid")

    member: str | None = Field(
        default=None, max_length=2_048, description="user:NAME or group:NAME; without it, all members."
    )


class RoleSources(BaseModel):
    """What names a role, whether or not it exists, and what gives its rights without it."""

    references: list[str] = Field(description="The members, ACLs, policies and scopes that name it.")
    remaining: list[str] = Field(
        description="Other sources of its rights; for one member also each source of the role itself."
    )


DESCRIBE, ALTER = Permission(Operation.DESCRIBE), Permission(Operation.ALTER)


class RoleRoutes:
    """The handlers of the role routes. They read all roles, and change those stored in the metadata."""

    def __init__(self, own: AdminServices | Realm) -> None:
        self._roles = own.roles
        self._metadata = own.metadata
        self._local_groups_of = own.authentication.users.groups_of
        self._lookup = own.lookup
        self._tokens = own.tokens
        self._grants = GrantFinder(lambda: own.metadata.image, own.roles, own.chain)

    async def listing(self, call: AdminRequest[object, PageQuery]) -> Listing[RoleInfo]:
        return page(self._roles.roles(), lambda role: role.name, _role_info, call.query)

    async def show(self, call: AdminRequest) -> RoleInfo:
        return _role_info(self._find(call.path["name"]))

    async def members(self, call: AdminRequest[object, PageQuery]) -> Listing[MemberInfo]:
        name = call.path["name"]
        bindings = [each for each in self._roles.listed_bindings() if each.role == name]
        if not any(each.suspended for each in bindings):  # Those outlast a role that has left its file.
            self._find(name)
        found = {binding.member: binding for binding in reversed(bindings)}
        return page(
            found.values(),
            lambda binding: member_text(binding.member),
            lambda binding: MemberInfo(
                member=member_text(binding.member),
                source=binding.source,
                where=binding.where,
                suspended=binding.suspended,
            ),
            call.query,
        )

    async def sources(self, call: AdminRequest[object, RoleSourcesQuery]) -> RoleSources:
        name = call.path["name"]
        member = None if call.query.member is None else _parse_principal(call.query.member)
        return RoleSources(
            references=self._references(name, call.now_ms),
            remaining=await self._remaining_access(name, member),
        )

    async def create(self, call: AdminRequest[NewRole]) -> CreatedRole:
        body = call.body
        made = await self._put(body.name, body, replace=False)
        return CreatedRole(**dict(made), references=self._references(made.name, call.now_ms))

    async def replace(self, call: AdminRequest[RoleChange]) -> ChangedRole:
        role = self._find(call.path["name"])
        if role.source == "tenant":
            raise Problem(409, f"the role belongs to {role.where}: change it there")
        before = set(self._grants.rights_of(role.name))
        changed = await self._put(role.name, call.body, replace=True)
        removed = before.difference(self._grants.rights_of(role.name))
        remaining = await self._other_sources(role.name, removed, None)
        return ChangedRole(**dict(changed), remaining=abbreviate_lines(remaining))

    async def delete(self, call: AdminRequest) -> None:
        role = self._find(call.path["name"])
        self._check_dynamic(role.name)
        if role.source == "tenant":
            raise Problem(409, f"the role belongs to {role.where}: delete it there")
        await self._metadata.submit(DeleteRole(role.name))

    async def grant(self, call: AdminRequest[Members]) -> ChangedMembers:
        role = self._find(call.path["name"])
        for member in call.body.members:
            if doubt := why_principal_never_matches(member):
                raise Problem(422, never_matches(doubt))
        # A suspended membership is that of an earlier user or role. It must end, so that a new one can begin.
        earlier = [each for each in call.body.members if self._is_suspended(role.name, each)]
        if earlier:
            await self._metadata.submit(RevokeRole(role.name, tuple(earlier)))
        changed = await self._metadata.submit(GrantRole(role.name, tuple(call.body.members)))
        return ChangedMembers(
            changed=[member_text(member) for member in changed],
            warnings=await self._doubts_about_members(call, role.name),
        )

    async def _doubts_about_members(self, call: AdminRequest[Members], role: str) -> list[str]:
        """A member in another spelling escapes the role's denials, and nobody would notice.

        The look-up also notes whose entry has the role, so that a later namesake does not inherit it.
        """
        if self._lookup.provider is None:
            return []
        if not call.access.sees(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME):
            return []
        members = list(map(_parse_principal, call.body.members))
        if self._grants.has_denial(f"Role:{role}"):
            return list((await self._lookup.doubts_about(members)).values())
        await self._lookup.doubts_about(each for each in members if each.startswith("User:"))
        return []

    async def revoke(self, call: AdminRequest) -> RevokedMembers:
        """Take a role from a member. This also works if the role has been deleted."""
        name, member = call.path["name"], call.path["member"]
        principal = _parse_principal(member)
        changed = await call.submit(self._metadata, RevokeRole(name, (member,)))
        if not changed:
            held = [
                binding
                for binding in self._roles.bindings()
                if (binding.role, binding.member) == (name, principal)
            ]
            if held and held[0].source == "tenant":
                raise Problem(409, f"{member} has the role in the whole tenant: remove it there")
            if held:
                raise Problem(409, f"{member} has the role through {source_text(held[0])}: remove it there")
            groups_of, doubts = await self._look_up_groups([principal])
            others = abbreviate_lines(
                [*self._grants.remaining_memberships(name, principal, groups_of), *doubts]
            )
            if others:
                raise not_found(f"no grant to {member} itself was found; {'; '.join(others)}")
            raise not_found(f"{member} does not have the role {name}")
        return RevokedMembers(
            changed=[member_text(member) for member in changed],
            remaining=await self._remaining_access(name, principal),
        )

    async def _remaining_access(self, role: str, member: str | None) -> list[str]:
        return abbreviate_lines(await self._other_sources(role, self._grants.rights_of(role), member))

    async def _other_sources(
        self, role: str, rights: Collection[AclBinding], member: str | None
    ) -> list[str]:
        """Says what else gives `rights` to a member or to any, and for one member what gives the role."""
        if member is None and not rights:
            return []
        members = (
            [member] if member else [each.member for each in self._roles.bindings() if each.role == role]
        )
        groups_of, doubts = await self._look_up_groups(members)
        same_role = self._grants.remaining_memberships(role, member, groups_of) if member else ()
        return [*same_role, *self._grants.other_sources(role, rights, member, groups_of), *doubts]

    async def _look_up_groups(self, members: list[str]) -> tuple[Callable[[str], Sequence[str]], list[str]]:
        """Returns a function that gives a user's groups, and a sentence for each doubt about these users."""
        users = sorted({each.removeprefix("User:") for each in members if each.startswith("User:")})
        found = dict(zip(users, await self._lookup.who_are(users), strict=True))
        doubts = [
            f"user:{name} is spelled user:{who.name}" for name, who in found.items() if who.name != name
        ]
        unknown = [who for who in found.values() if who.state == "unknown"]
        if unknown and any(each.startswith("Group:") for each in self._grants.find_named_principals()):
            doubts += [
                f"user:{who.name} may keep rights through groups, which are unknown because {who.why_unknown}"
                for who in unknown
            ]
        return lambda name: found[name].groups if name in found else self._local_groups_of(name), doubts

    def _references(self, role: str, now_ms: int) -> list[str]:
        principals = [f"Role:{role}"]
        tokens = self._grants.tokens_of(principals, now_ms, self._tokens.is_suspended)
        named = [*self._grants.rules_naming(principals), *tokens]
        return abbreviate_lines([*self._grants.members_of(role), *(line for _, line in named)])

    def _is_suspended(self, role: str, member: str) -> bool:
        return bool(self._roles.suspended) and (role, _parse_principal(member)) in self._roles.suspended

    def _find(self, name: str) -> Role:
        role = self._roles.find(name)
        if role is None:
            raise not_found("there is no such role")
        return role

    def _check_dynamic(self, name: str) -> None:
        role = self._roles.find(name)
        if role is not None and role.source == "file":
            raise Problem(409, f"the role is defined in the roles file ({role.where}): change it there")
        if role is not None and role.source == "built-in":
            raise Problem(409, "the role is built in; a role of its name in the roles file replaces it")

    async def _put(self, name: str, body: NewRole | RoleChange, *, replace: bool) -> RoleInfo:
        self._check_dynamic(name)
        permits = tuple(
            Permit(permission.resource, tuple(permission.actions)) for permission in body.permissions
        )
        old = self._roles.find(name)
        stored = {permit.resource for permit in old.permits} if old else set()
        for permit in permits:
            if permit.resource not in stored and (doubt := why_resource_never_matches(permit.resource)):
                raise Problem(422, never_matches(doubt))
            if only_in_tenants(permit) and not self._roles.realm:
                raise Problem(
                    422, f"{permit.resource}:{','.join(permit.actions)} is only for a tenant's roles"
                )
            if permit.resource == EVERY_NAMESPACE and self._roles.in_namespace:
                raise Problem(422, f"a role of a namespace cannot have permissions on {EVERY_NAMESPACE}")
        await self._metadata.submit(PutRole(DynamicRole(name, permits, body.description), replace))
        return _role_info(self._find(name))


def routes(own: AdminServices | Realm) -> list[AnyRoute]:
    on = RoleRoutes(own)
    return [
        Route(
            "GET",
            "/v1/roles",
            Reach.NAMESPACE,
            DESCRIBE,
            on.listing,
            "Every role",
            Listing[RoleInfo],
            query=PageQuery,
        ),
        Route("GET", "/v1/roles/{name}", Reach.NAMESPACE, DESCRIBE, on.show, "One role", RoleInfo),
        Route(
            "GET",
            "/v1/roles/{name}/members",
            Reach.NAMESPACE,
            DESCRIBE,
            on.members,
            "Who has a role",
            Listing[MemberInfo],
            query=PageQuery,
        ),
        Route(
            "GET",
            "/v1/roles/{name}/sources",
            Reach.NAMESPACE,
            ALTER,  # The answer spans all namespaces of a tenant.
            on.sources,
            "What refers to a role, and what else grants its permissions",
            RoleSources,
            query=RoleSourcesQuery,
        ),
        *_change_routes(on),
    ]


def _change_routes(on: RoleRoutes) -> list[AnyRoute]:
    change, this = "role_change", "role:{name}"
    return [
        Route(
            "POST",
            "/v1/roles",
            Reach.NAMESPACE,
            ALTER,
            on.create,
            "Create a role",
            CreatedRole,
            NewRole,
            audited=change,
            names=lambda call: f"role:{call.body.name}",
            facts=_permissions_text,
        ),
        Route(
            "PUT",
            "/v1/roles/{name}",
            Reach.NAMESPACE,
            ALTER,
            on.replace,
            "Change a role",
            ChangedRole,
            RoleChange,
            audited=change,
            facts=_permissions_text,
            target=this,
            revokes=True,
        ),
        Route(
            "DELETE",
            "/v1/roles/{name}",
            Reach.NAMESPACE,
            ALTER,
            on.delete,
            "Delete a role, and revoke it from everybody",
            status=204,
            audited=change,
            target=this,
            revokes=True,
        ),
        Route(
            "POST",
            "/v1/roles/{name}/members",
            Reach.NAMESPACE,
            ALTER,
            on.grant,
            "Grant a role to users and groups",
            ChangedMembers,
            Members,
            audited=change,
            facts=lambda call: {"given_to": call.body.members},
            target=this,
        ),
        Route(
            "DELETE",
            "/v1/roles/{name}/members/{member}",
            Reach.NAMESPACE,
            ALTER,
            on.revoke,
            "Revoke a role from a user or group",
            RevokedMembers,
            audited=change,
            facts=lambda call: {"taken_from": call.path["member"]},
            target=this,
            revokes=True,
            has_dry_run=True,
        ),
    ]


def _parse_principal(member: str) -> str:
    try:
        return parse_member(member)
    except WordError as error:
        raise Problem(422, str(error)) from None


def _permissions_text(call: AdminRequest[NewRole | RoleChange]) -> dict[str, list[str]]:
    """A role's permissions as text for the audit log: ``topic:orders-*:produce,describe``."""
    return {
        "permissions": [
            f"{permission.resource}:{','.join(permission.actions)}" for permission in call.body.permissions
        ]
    }


def _role_info(role: Role) -> RoleInfo:
    return RoleInfo(
        name=role.name,
        source=role.source,
        where=role.where if role.source == "file" else "",
        description=role.description,
        permissions=[
            PermissionEntry(resource=permit.resource, actions=list(permit.actions)) for permit in role.permits
        ],
    )
