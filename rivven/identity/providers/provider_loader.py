"""The password providers that `auth.password_provider` can name, built in or installed."""

from __future__ import annotations

from functools import partial

from rivven.config.password_provider import PasswordProviderConfig
from rivven.core.plugin_lookup import Extensions
from rivven.core.plugin_setup import build, load_settings, require_no_settings
from rivven.identity.password_provider import PasswordProvider

PASSWORD_PROVIDERS = Extensions(
    "rivven.password_providers", {"ldap": "rivven.ldap.provider:LdapProvider"}, extras={"ldap": "ldap"}
)


def load_password_provider(section: PasswordProviderConfig) -> PasswordProvider:
    """Builds the configured provider with its validated settings. Raises UnknownExtension."""
    factory = PASSWORD_PROVIDERS.load(section.name)
    key = "auth.password_provider.settings"
    settings = load_settings(factory, section.settings, key)
    if settings is None:
        require_no_settings(section.name, section.settings, key)
    create = factory if settings is None else partial(factory, settings)
    provider: PasswordProvider = build(section.name, key, create, ("check_password",))
    return provider


def no_lookup_warning(name: str, problem: str) -> str:
    """Says what it means that a provider cannot look users up."""
    return (
        f"the password provider {name} cannot look users up ({problem}): whoever is disabled, deleted or"
        " moved keeps open sessions and API tokens until you end them"
    )
