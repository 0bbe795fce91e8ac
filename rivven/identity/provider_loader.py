"""The password providers that `auth.password_provider` can name, built in or installed."""

from __future__ import annotations

from rivven.config.password_provider import PasswordProviderConfig
from rivven.config.plugin_settings import settings_arguments
from rivven.core.plugin_lookup import Extensions, UnknownExtension
from rivven.identity.password_provider import PasswordProvider

PASSWORD_PROVIDERS = Extensions("rivven.password_providers", {})


def load_password_provider(section: PasswordProviderConfig) -> PasswordProvider:
    """Builds the configured provider with its validated settings. Raises UnknownExtension."""
    factory = PASSWORD_PROVIDERS.load(section.name)
    try:
        arguments = settings_arguments(factory, section.settings, "auth.password_provider.settings")
    except ValueError as error:
        raise UnknownExtension(str(error)) from None
    try:
        provider: PasswordProvider = factory(*arguments)
    except Exception as error:
        raise UnknownExtension(f"the password provider {section.name!r} cannot start: {error}") from error
    if not callable(getattr(provider, "check_password", None)):
        raise UnknownExtension(f"the password provider {section.name!r} has no method check_password")
    return provider
