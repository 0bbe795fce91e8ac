"""The authorizers a configuration can name in ``authorization.authorizers``.

An entry is an `AuthorizerFactory`; packages add theirs as entry points of the group ``rivven.authorizers``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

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
    names: Iterable[str],
    settings: AuthorizerSettings,
    rules: AclSource,
    own_settings: Mapping[str, Mapping[str, Any]] | None = None,
) -> dict[str, Authorizer]:
    """Build the engines a configuration names, by name and in its order; raises UnknownExtension."""
    return {name: _load_engine(name, settings, rules, (own_settings or {}).get(name, {})) for name in names}


def _load_engine(
    name: str, shared: AuthorizerSettings, rules: AclSource, values: Mapping[str, Any]
) -> Authorizer:
    factory = AUTHORIZERS.load(name)
    if AUTHORIZERS.is_built_in(name) and not values:
        return cast(AuthorizerFactory, factory)(shared, rules)
    from rivven.core.plugin_setup import build, load_settings, require_no_settings

    key = f"authorization.authorizer_settings.{name}"
    settings = load_settings(factory, values, key)
    if settings is None:
        require_no_settings(name, values, key)
        return cast(Authorizer, build(name, "authorization.authorizers", partial(factory, shared, rules)))
    return cast(Authorizer, build(name, key, partial(factory, settings), ("authorize", "authorize_any")))
