"""The shadow authorization section, and the parts it shares with `authorization`: roles and Cedar."""

from __future__ import annotations

from pydantic import Field, field_validator

from rivven.config.value_types import FilePath, Strict
from rivven_shared.names.principals import USER, split_principal

SUPER_USERS_MAX = 100  # looked up on every decision, shown in every start-up report
"""Limit (Configuration): super users of the shadow authorization. Refusal: exit code 3; the error names file
and key. Setting: authorization.shadow.super_users."""


def super_user_names(names: list[str]) -> list[str]:
    """Normalize super users to Kafka's form ``User:name``. Raises ValueError for any other form."""
    for name in names:
        kind, user = split_principal(name)
        if kind != USER or not user.strip():
            raise ValueError(f"{name!r} is not of the form User:name")
    return ["User:" + split_principal(name)[1].strip() for name in names]


class RbacConfig(Strict):
    """Roles from a file."""

    file: FilePath | None = Field(
        default=None,
        description="A roles file (rbac.yaml): roles, and their users and groups. Reloaded when it changes; "
        "if it is invalid, the previous roles stay in use.",
    )


class CedarConfig(Strict):
    """Where the policies of the authorizer `cedar` are."""

    policy_dir: FilePath | None = Field(
        default=None, description="Directory with *.cedar files; reloaded when it changes."
    )
    schema_path: FilePath | None = Field(
        default=None,
        description="Cedar schema for validating policies; replaces the shipped one (`rivven policy "
        "schema`).",
    )


class AclFileConfig(Strict):
    """A file of ACLs for shadow authorization, which are evaluated but not enforced."""

    file: FilePath | None = Field(
        default=None,
        description="ACLs as `rivven acl list -o json` prints them; reloaded when the file changes.",
    )


class ShadowConfig(Strict):
    """Candidate access rules that are evaluated beside the active ones, but not enforced.

    Decisions that differ are counted and recorded.
    """

    authorizers: list[str] | None = Field(
        default=None,
        min_length=1,
        max_length=8,
        description="Authorizers evaluated without effect; the live ones by default.",
    )
    super_users: list[str] | None = Field(
        default=None, max_length=SUPER_USERS_MAX, description="Shadow super users; the live ones by default."
    )
    allow_everyone_if_no_acl_found: bool | None = Field(
        default=None,
        description="Whether the shadow policy allows resources without ACLs; the live setting by default.",
    )
    acl: AclFileConfig = Field(default=AclFileConfig(), description="Shadow ACLs; the live ones by default.")
    rbac: RbacConfig = Field(
        default=RbacConfig(), description="The shadow policy's roles; the live ones by default."
    )
    cedar: CedarConfig = Field(
        default=CedarConfig(), description="The shadow Cedar policies; the live ones by default."
    )

    @property
    def given(self) -> bool:
        """Whether any shadow authorization setting is configured."""
        parts = (self.authorizers, self.super_users, self.allow_everyone_if_no_acl_found)
        files = (self.acl.file, self.rbac.file, self.cedar.policy_dir)
        return any(part is not None for part in (*parts, *files))

    @field_validator("super_users")
    @classmethod
    def _normalize_super_users(cls, names: list[str] | None) -> list[str] | None:
        return None if names is None else super_user_names(names)
