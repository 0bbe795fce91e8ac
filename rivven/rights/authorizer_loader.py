"""The authorizers a configuration can name in ``authorization.authorizers``.

An entry is an `AuthorizerFactory`; packages add theirs as entry points of the group ``rivven.authorizers``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import cast

from rivven.core.plugin_lookup import Extensions, UnknownExtension
from rivven.rights.acl import AclAuthorizer, AclSource
from rivven.rights.authorizer import Authorizer
from rivven.rights.cedar.engine import CedarAuthorizer, CompiledPolicies
from rivven.rights.rbac import RbacAuthorizer
from rivven.rights.roles import RoleDirectory


@dataclass(frozen=True, slots=True)
class AuthorizerSettings:
    """What the configuration says about authorisation, whichever engines run."""

    allow_everyone_if_no_acl_found: bool = False
    roles: RoleDirectory = field(default_factory=RoleDirectory)
    """The directory of all roles and their members."""
    policies: Callable[[], CompiledPolicies] | None = None
    """The Cedar policies in force."""
    now_ms: Callable[[], int] | None = None
    """The wall clock, for policies that ask for the hour."""


AuthorizerFactory = Callable[[AuthorizerSettings, AclSource], Authorizer]


def acl(settings: AuthorizerSettings, rules: AclSource) -> Authorizer:
    return AclAuthorizer(
        rules, settings.roles, allow_everyone_if_no_acl_found=settings.allow_everyone_if_no_acl_found
    )


def rbac(settings: AuthorizerSettings, _rules: AclSource) -> Authorizer:
    return RbacAuthorizer(settings.roles)


def cedar(settings: AuthorizerSettings, _rules: AclSource) -> Authorizer:
    if settings.policies is None or settings.now_ms is None:
        raise UnknownExtension(
            "the authorizer cedar needs policies and a clock: set authorization.cedar.policy_dir"
        )
    return CedarAuthorizer(settings.policies, settings.roles, settings.now_ms)


AUTHORIZERS = Extensions(
    "rivven.authorizers",
    {
        "acl": "rivven.rights.authorizer_loader:acl",
        "rbac": "rivven.rights.authorizer_loader:rbac",
        "cedar": "rivven.rights.authorizer_loader:cedar",
    },
)


def load_authorizers(
    names: Iterable[str], settings: AuthorizerSettings, rules: AclSource
) -> dict[str, Authorizer]:
    """Build the engines a configuration names, by name and in its order; raises UnknownExtension."""
    return {name: cast(AuthorizerFactory, AUTHORIZERS.load(name))(settings, rules) for name in names}
