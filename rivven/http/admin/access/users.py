"""Routes for what Kafka's API cannot do with users: enabling, groups and password complexity checks.

A password arrives only over TLS, is turned into verifiers at once, and is never stored. Users from the users
file are shown, but can be changed only in that file.

`rivven apply` compares a password through a route. A stored digest would miss a change by hand, and a trial
login would count as a failure.
"""

from __future__ import annotations

import hmac
from bisect import bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field, SecretStr

from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.commands import AlterScram, ScramDeletion, StoreScram
from rivven.cluster.metadata.users import AlterUser, UserSettingsFamily, check_group, check_room
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.problem_details import Problem, not_found, wrong_field
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.identity import lockouts
from rivven.identity.authenticator import Entropy
from rivven.identity.passwords import (
    PASSWORD_LENGTH_MAX,
    complexity_problems,
    generate_password,
    verifiers_of,
)
from rivven.identity.sessions import Sessions
from rivven.identity.users import USER_NAME_LENGTH_MAX, User, check_user_name
from rivven.protocol.scram import ScramVerifier, derive_verifier
from rivven.rights.grants import GrantFinder, abbreviate_lines
from rivven.types import Operation

if TYPE_CHECKING:
    from rivven.api.realm_security import Realm
    from rivven.http.admin.services import AdminServices

AUDITED = "user_change"

GROUPS_MAX = 100
"""The most groups of one user, which is the metadata's own limit."""

Group = Annotated[str, Field(min_length=1, max_length=256)]


class UserInfo(BaseModel):
    """A user's name, state, groups, roles and login mechanisms."""

    name: str
    enabled: bool
    groups: list[str]
    roles: list[str] = Field(description="Roles the users file gives; bindings are listed with the roles.")
    source: str = Field(description="file or metadata; a file's users are changed there.")
    mechanisms: dict[str, int] = Field(description="SCRAM mechanisms with their iterations.")
    super_user: bool = Field(
        description="The first administrator, who may do all but erase; authorization.super_users is apart."
    )
    acts_as_super_user: bool = Field(
        default=False, description="No denial binds it, by `super_user` or by authorization.super_users."
    )


class ChangedUser(UserInfo):
    """A user after a change."""

    warnings: list[str] = Field(
        default=[], description="Groups that seem misspelt, or change an external group's rights."
    )


class NewUser(Input):
    """A user to be made."""

    name: str = Field(min_length=1, max_length=USER_NAME_LENGTH_MAX)
    password: SecretStr | None = Field(
        default=None,
        max_length=PASSWORD_LENGTH_MAX,
        description="8 characters with upper and lower case, a digit and another sign; null: a random one.",
    )
    groups: list[Group] = Field(default=[], max_length=GROUPS_MAX)


class NewPassword(Input):
    """A user's new password. Without one, the broker generates it."""

    password: SecretStr | None = Field(
        default=None, max_length=PASSWORD_LENGTH_MAX, description="As for a new user; null: a random one."
    )


class PasswordToCompare(Input):
    password: SecretStr = Field(max_length=PASSWORD_LENGTH_MAX)


class PasswordCompared(BaseModel):
    same: bool = Field(description="Whether the user has this password, for each of its mechanisms.")


class UserChange(Input):
    """Changes to a user. Fields that are null or empty change nothing."""

    enabled: bool | None = None
    add_groups: list[Group] = Field(default=[], max_length=GROUPS_MAX)
    remove_groups: list[Group] = Field(default=[], max_length=GROUPS_MAX)
    super_user: Literal[False] | None = Field(
        default=None, description="false: ACLs and roles then hold for it. Nobody is made one here."
    )


class PasswordSet(BaseModel):
    """The user after its creation or a password change, with the password if the broker generated it."""

    user: UserInfo
    password: str | None = Field(
        repr=False, description="The random password, shown once; null for a given one."
    )
    rights: list[str] = Field(default=[], description="The roles and ACLs that already apply to a new user.")
    warnings: list[str] = Field(
        default=[], description="New names that seem misspelt, or displace external ones."
    )


class RightsQuery(BaseModel):
    """The groups to assume when listing a user name's roles and ACLs. Unknown parameters are refused."""

    model_config = ConfigDict(extra="forbid")

    groups: list[Group] = Field(default=[], max_length=GROUPS_MAX, description="Groups that it would be in.")


class UserRights(BaseModel):
    """The roles and ACLs that apply to a user name, whether or not such a user exists."""

    rights: list[str] = Field(description="One line for each role, ACL and policy.")
    references: list[str] = Field(description="What names the user itself, and outlives it.")
    tokens: list[str] = Field(description="The valid API tokens that it owns, or has made for others.")
    lockouts: list[str] = Field(
        default=[],
        description="Who would lose a login or rights to the names that are new.",
        exclude_if=lambda value: not value,
    )
    after_deletion: list[str] = Field(
        default=[],
        description="The external groups that would gain rights, because it is the last local member.",
        exclude_if=lambda value: not value,
    )


class UserRoutes:
    """The handlers of the user routes. `iterations` is the SCRAM iteration count for chosen passwords."""

    def __init__(
        self, own: AdminServices | Realm, entropy: Entropy, iterations: int, sessions: Sessions
    ) -> None:
        self._authentication = own.authentication
        self._tenant = own.roles.realm
        self._sessions = sessions
        self._lookup = own.lookup
        self._metadata = own.metadata
        self._tokens = own.tokens
        self._grants = GrantFinder(lambda: own.metadata.image, own.roles, own.chain)
        self._chain = own.chain
        self._users = own.authentication.users
        self._passwords = own.authentication.passwords
        self._entropy = entropy
        self._iterations = iterations

    async def listing(self, call: AdminRequest[object, PageQuery]) -> Listing[UserInfo]:
        """List the users."""
        names = self._users.names()
        start = bisect_right(names, call.query.after)
        return page(
            names[start : start + call.query.limit + 1],  # The one beyond tells `page` that more follow.
            lambda name: name,
            lambda name: self._user_info(self._require_user(name)),
            call.query,
        )

    async def show(self, call: AdminRequest) -> UserInfo:
        """Describe the user that the path names."""
        return self._user_info(self._require_user(call.path["name"]))

    async def create(self, call: AdminRequest[NewUser]) -> PasswordSet:
        """Create a user. Raises the 409 problem if the name is taken."""
        name = call.body.name
        try:
            check_user_name(name)
        except ValueError as error:
            raise wrong_field("body.name", str(error)) from None
        for group in call.body.groups:
            check_group(group)
        if self._users.find(name) is not None:
            raise Problem(
                409, "there is a user of this name already", error=ErrorCode.DUPLICATE_RESOURCE.name
            )
        self._refuse_own_group(call, call.body.groups)
        locked_out = self._find_lockouts(name, call.body.groups)
        check_room(self._metadata.image, 1)  # before its password costs a second of processor time
        made = await self._set_password(name, call.body.password, new=True, groups=tuple(call.body.groups))
        made.rights = self._rights(name, call.body.groups)
        principals = [f"User:{name}", *(f"Group:{group}" for group in call.body.groups)]
        made.warnings = [*self._grants.misspelling_warnings(principals), *locked_out]
        made.rights += abbreviate_lines(
            line
            for _, line in self._grants.tokens_of([f"User:{name}"], call.now_ms, self._tokens.is_suspended)
        )
        return made

    async def rights(self, call: AdminRequest[object, RightsQuery]) -> UserRights:
        user = self._users.find(call.path["name"])
        groups = [*call.query.groups, *(user.groups if user else ())]
        principals = [f"User:{call.path['name']}"]
        tokens = self._grants.tokens_of(
            principals, call.now_ms, self._tokens.is_suspended, owned=user is None or user.enabled
        )
        return UserRights(
            rights=self._rights(call.path["name"], groups),
            references=abbreviate_lines(line for _, line in self._grants.rules_naming(principals)),
            tokens=abbreviate_lines(line for _, line in tokens),
            lockouts=self._find_lockouts(call.path["name"], call.query.groups),
            after_deletion=self._find_groups_released_by_deletion(user),
        )

    def _find_lockouts(self, user: str, groups: Sequence[str]) -> list[str]:
        """Says who would lose a login or rights, if this user existed and were in these groups."""
        found: list[str] = []
        new = [f"Group:{group}" for group in self._find_new_groups(groups)]
        if self._users.find(user) is None:
            tenants = [self._tenant] if self._tenant else self._metadata.image.realms.tenants
            found += lockouts.describe_taken_login(user, tenants)
            new.append(f"User:{user}")
        if new:
            connected = lockouts.find_connected_principals(self._sessions.all(), self._tenant)
            in_rules = self._grants.find_named_principals()
            found += lockouts.describe_external_losses(new, self._external_prefixes(), in_rules, connected)
        return found

    def _find_new_groups(self, groups: Sequence[str]) -> list[str]:
        """Returns those of the groups that no local user is in."""
        known = self._users.known_groups()
        return [group for group in dict.fromkeys(groups) if group not in known]

    def _external_prefixes(self) -> tuple[str, ...]:
        prefixes = lockouts.prefixes_of_issuers(self._authentication.issuers.all())
        provider = self._lookup.provider
        if provider is None:
            return prefixes
        return *prefixes, f"User:{provider.section.prefix}", f"Group:{provider.section.own_group_prefix}"

    def _refuse_own_group(self, call: AdminRequest, groups: Sequence[str]) -> None:
        """The caller might lose the right to take the change back."""
        for group in self._find_new_groups(groups):
            if group in call.subject.groups:
                raise Problem(
                    422,
                    f"you are in the external group {group}, and a local group of that name would take its"
                    " rights from all its members; choose another name",
                )

    def _find_released_groups(self, groups: Sequence[str]) -> list[str]:
        """Says which of the groups that a user has left now give their rights to an external group."""
        return self._describe_released_groups(self._find_new_groups(groups))

    def _find_groups_released_by_deletion(self, user: User | None) -> list[str]:
        if user is None or user.source == "file":
            return []
        # Only a group that would be worth a warning is worth a look at all users.
        in_question = (group for group in user.groups if self._describe_released_groups([group]))
        last = [group for group in in_question if self._users.is_last_member(user.name, group)]
        return self._describe_released_groups(last)

    def _describe_released_groups(self, groups: Sequence[str]) -> list[str]:
        prefixes = ("Group:",) if self._lookup.has_installed_mechanisms else self._external_prefixes()
        if not groups or not prefixes:
            return []
        return list(lockouts.describe_released_groups(groups, prefixes, self._grants.find_named_principals()))

    def _rights(self, name: str, groups: Sequence[str]) -> list[str]:
        return abbreviate_lines(self._grants.of_user(name, groups))

    async def set_password(self, call: AdminRequest[NewPassword]) -> PasswordSet:
        """Replace the password of a user for every mechanism; its sessions end."""
        return await self._set_password(self._require_editable_user(call).name, call.body.password)

    async def compare_password(self, call: AdminRequest[PasswordToCompare]) -> PasswordCompared:
        """Check whether a password is the user's current one, without logging in or ending any session."""
        stored = self._metadata.image.scram_credentials(self._require_editable_user(call).name)
        password = call.body.password.get_secret_value()

        def matches(known: ScramVerifier) -> bool:
            derived = derive_verifier(known.mechanism, password, known.salt, known.iterations)
            return hmac.compare_digest(derived.stored_key, known.stored_key)

        return PasswordCompared(same=await self._passwords.work(lambda: all(map(matches, stored))))

    async def change(self, call: AdminRequest[UserChange]) -> ChangedUser:
        """Enable or disable a user, or change its groups."""
        name, body = self._require_editable_user(call).name, call.body
        command = AlterUser(
            name,
            body.enabled,
            tuple(body.add_groups),
            tuple(body.remove_groups),
            demote=body.super_user is False,
        )
        self._refuse_own_group(call, body.add_groups)
        locked_out = self._find_lockouts(name, body.add_groups)
        left = [group for group in self._require_user(name).groups if group in body.remove_groups]
        await call.submit(self._metadata, command)
        warnings = self._grants.misspelling_warnings([f"Group:{group}" for group in body.add_groups])
        released = self._find_released_groups(left)
        changed = self._user_info(self._require_user(name))
        return ChangedUser(**changed.model_dump(), warnings=[*warnings, *locked_out, *released])

    async def delete(self, call: AdminRequest) -> None:
        """Delete a user with all its credentials, settings and roles, and end its sessions."""
        user = self._require_editable_user(call)
        deletions = tuple(ScramDeletion(user.name, mechanism.code) for mechanism, _ in user.mechanisms)
        results = await self._metadata.submit(AlterScram(deletions=deletions))
        refusal: RivvenError | None = results[user.name]
        if refusal is not None:
            raise refusal

    def _user_info(self, user: User) -> UserInfo:
        return UserInfo(
            name=user.name,
            enabled=user.enabled,
            groups=list(user.groups),
            roles=list(user.roles),
            source=user.source,
            mechanisms={mechanism.value: iterations for mechanism, iterations in user.mechanisms},
            super_user=self._metadata.image.of(UserSettingsFamily).settings(user.name).super_user,
            acts_as_super_user=f"User:{user.name}" in self._chain.super_users,
        )

    def _require_user(self, name: str) -> User:
        user = self._users.find(name)
        if user is None:
            raise not_found("there is no such user")
        return user

    def _require_editable_user(self, call: AdminRequest) -> User:
        """Returns the user in the path. Raises 404, or 409 for a user of the users file."""
        user = self._require_user(call.path["name"])
        if user.source == "file":
            raise Problem(409, "the user is in the users file and can only be changed there")
        return user

    async def _set_password(
        self, name: str, given: SecretStr | None, *, new: bool = False, groups: tuple[str, ...] = ()
    ) -> PasswordSet:
        generated = generate_password(self._entropy) if given is None else None
        password = generated or ("" if given is None else given.get_secret_value())
        verifiers = await self._passwords.work(self._verifier_factory(password, generated is not None))
        await self._metadata.submit(StoreScram(name, verifiers, new, groups))
        return PasswordSet(user=self._user_info(self._require_user(name)), password=generated)

    def _verifier_factory(self, password: str, generated: bool) -> Callable[[], tuple[ScramVerifier, ...]]:
        if generated:
            return lambda: verifiers_of(password, self._entropy)
        problems = complexity_problems(password)
        if problems:
            raise wrong_field("body.password", f"the password needs {', '.join(problems)}")
        return lambda: verifiers_of(password, self._entropy, self._iterations)


def routes(
    own: AdminServices | Realm, entropy: Entropy, iterations: int, sessions: Sessions
) -> list[AnyRoute]:
    users = UserRoutes(own, entropy, iterations, sessions)
    may_describe, change = Permission(Operation.DESCRIBE), Permission(Operation.ALTER)
    return [
        Route(
            "GET",
            "/v1/users",
            Reach.TENANT,
            may_describe,
            users.listing,
            "All users",
            Listing[UserInfo],
            query=PageQuery,
        ),
        Route(
            "POST",
            "/v1/users",
            Reach.TENANT,
            change,
            users.create,
            "Create a user",
            PasswordSet,
            request=NewUser,
            status=201,
            audited=AUDITED,
            names=lambda call: f"user:{call.body.name}",
            facts=lambda call: {"change": "create", "groups": call.body.groups},
        ),
        Route("GET", "/v1/users/{name}", Reach.TENANT, may_describe, users.show, "One user", UserInfo),
        Route(
            "GET",
            "/v1/users/{name}/rights",
            Reach.TENANT,
            change,  # The answer spans all namespaces of a tenant.
            users.rights,
            "The roles and ACLs that apply to a name, also before the user exists",
            UserRights,
            query=RightsQuery,
        ),
        *_single_user_routes(users, change),
    ]


def _single_user_routes(users: UserRoutes, change: Permission) -> list[AnyRoute]:
    of_a_user = partial(Route, audited=AUDITED, target="user:{name}", revokes=True)
    return [
        Route(
            "POST",
            "/v1/users/{name}/password/compare",
            Reach.TENANT,
            change,
            users.compare_password,
            "Whether a user has this password; nothing changes",
            PasswordCompared,
            request=PasswordToCompare,
            audited=AUDITED,  # Otherwise an administrator could guess passwords without a trace.
            target="user:{name}",
            facts=lambda _call: {"test": "compare credential"},
        ),
        of_a_user(
            "PATCH",
            "/v1/users/{name}",
            Reach.TENANT,
            change,
            users.change,
            "Enable or disable a user, change its groups",
            ChangedUser,
            request=UserChange,
            facts=lambda call: call.body.model_dump(exclude_defaults=True),
            has_dry_run=True,
        ),
        of_a_user(
            "PUT",
            "/v1/users/{name}/password",
            Reach.TENANT,
            change,
            users.set_password,
            "Replace a user's password; its sessions are closed",
            PasswordSet,
            request=NewPassword,
            facts=lambda _call: {"change": "set credential"},
        ),
        of_a_user(
            "DELETE",
            "/v1/users/{name}",
            Reach.TENANT,
            change,
            users.delete,
            "Delete a user with its sessions, tokens and role grants",
            status=204,
        ),
    ]
