"""The SASL mechanisms a listener can name, and the one loader for built-in and installed ones.

An entry is an `AuthenticatorFactory`; packages add theirs as entry points of the group
``rivven.authenticators``, named as the mechanism is named on the wire, in any letter case.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from rivven.core.plugin_lookup import Extensions
from rivven.identity.authenticator import AuthenticatorFactory

AUTHENTICATORS = Extensions(
    "rivven.authenticators",
    {
        "OAUTHBEARER": "rivven.identity.oauthbearer:oauthbearer",
        "PLAIN": "rivven.identity.plain:plain",
        "SCRAM-SHA-256": "rivven.identity.scram:scram_sha_256",
        "SCRAM-SHA-512": "rivven.identity.scram:scram_sha_512",
    },
    upper_case=True,
)


def load_authenticators(
    mechanisms: Iterable[str], settings: Mapping[str, Mapping[str, Any]] | None = None
) -> dict[str, AuthenticatorFactory]:
    """The factories of the mechanisms all listeners together offer; raises UnknownExtension."""
    return {name: _load_factory(name, (settings or {}).get(name, {})) for name in mechanisms}


def _load_factory(name: str, values: Mapping[str, Any]) -> AuthenticatorFactory:
    factory: AuthenticatorFactory = AUTHENTICATORS.load(name)
    if AUTHENTICATORS.is_built_in(name) and not values:
        return factory
    from rivven.core.plugin_setup import load_settings, require_no_settings

    key = f"auth.mechanism_settings.{name}"
    settings = load_settings(factory, values, key)
    if settings is None:
        require_no_settings(name, values, key)
        return factory
    with_settings: Any = factory
    return partial(with_settings, settings)
