"""The section `authorization`: who may do what."""

from __future__ import annotations

from typing import Any

from pydantic import Field, field_validator, model_validator

from rivven.config.shadow_authorization import (
    SUPER_USERS_MAX,
    CedarConfig,
    RbacConfig,
    ShadowConfig,
    super_user_names,
)
from rivven.config.value_types import Strict
from rivven_shared.names import never_matches
from rivven_shared.names.principals import why_principal_never_matches


class AuthorizationConfig(Strict):
    """The section `authorization`: the authorizers that decide requests, and the super users."""

    authorizers: list[str] = Field(
        default=["acl", "rbac"],
        min_length=1,
        max_length=8,
        description="Authorizers consulted; any denial wins.",
    )
    authorizer_settings: dict[str, dict[str, Any]] = Field(
        default={}, repr=False, description="Settings of installed authorizers, by their names."
    )
    super_users: list[str] = Field(
        default=[],
        max_length=SUPER_USERS_MAX,
        description="Principals that may do everything except erase records, written User:name.",
    )
    rbac: RbacConfig = Field(default=RbacConfig(), description="Roles, for the authorizer `rbac`.")
    allow_everyone_if_no_acl_found: bool = Field(
        default=False, description="Whether a resource without any ACL is open to every authenticated user."
    )
    cedar: CedarConfig = Field(default=CedarConfig(), description="Policies of the authorizer `cedar`.")
    shadow: ShadowConfig = Field(
        default=ShadowConfig(), description="A candidate configuration that is evaluated but never enforced."
    )

    @property
    def all_authorizers(self) -> list[str]:
        """The authorizers that are enforced, and those of the shadow."""
        return list(dict.fromkeys((*self.authorizers, *(self.shadow.authorizers or ()))))

    @model_validator(mode="after")
    def _check_settings_used(self) -> AuthorizationConfig:
        for name in self.authorizer_settings:
            if name not in self.all_authorizers:
                raise ValueError(
                    f"authorizer_settings.{name}: the setting has no effect without {name} among the"
                    " authorizers"
                )
        return self

    @field_validator("authorizers")
    @classmethod
    def _check_no_duplicates(cls, names: list[str]) -> list[str]:
        if len(set(names)) != len(names):
            raise ValueError("the list names an authorizer twice")
        return names

    @model_validator(mode="after")
    def _check_roles_used(self) -> AuthorizationConfig:
        if self.rbac.file is not None and not {"acl", "rbac", "cedar"} & set(self.authorizers):
            raise ValueError("rbac.file: the setting has no effect without rbac among the authorizers")
        return self

    def warnings(self) -> list[str]:
        """Returns warnings about configured super users that no login can match.

        The broker starts all the same.
        """
        star = "User:* is no wildcard here; name each user"
        doubts = (
            star if name == "User:*" else why_principal_never_matches(name) for name in self.super_users
        )
        return [f"authorization.super_users: {never_matches(doubt)}" for doubt in doubts if doubt]

    @field_validator("super_users")
    @classmethod
    def _normalize_super_users(cls, names: list[str]) -> list[str]:
        return super_user_names(names)

    @model_validator(mode="after")
    def _check_policies_used(self) -> AuthorizationConfig:
        tried = (self.shadow.authorizers or self.authorizers) if self.shadow.given else []
        here, there = self.cedar.policy_dir is not None, self.shadow.cedar.policy_dir is not None
        if self.shadow.acl.file is not None and "acl" not in tried:
            raise ValueError("shadow.acl.file: the setting has no effect without acl among the authorizers")
        if "cedar" in self.authorizers and not here:
            raise ValueError("cedar.policy_dir: the setting is required by the authorizer cedar")
        if here and "cedar" not in (*self.authorizers, *tried):
            raise ValueError(
                "cedar.policy_dir: the setting has no effect without cedar among the authorizers"
            )
        if "cedar" in tried and not here and not there:
            raise ValueError("shadow.cedar.policy_dir: the setting is required by the authorizer cedar")
        if there and "cedar" not in tried:
            raise ValueError(
                "shadow.cedar.policy_dir: the setting has no effect without cedar among the authorizers"
            )
        return self
