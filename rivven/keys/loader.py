"""Finds the key provider that the configuration names: built-in ones first, then entry points.

If a provider's package is missing, the start fails and prints the install command.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any, Final

from rivven.config.storage import BUILT_IN_SOURCES, EncryptionConfig, provider_location
from rivven.core.plugin_lookup import Extensions, UnknownExtension
from rivven.keys.metered_provider import MeteredProvider
from rivven_keys.provider import ENTRY_POINTS, KeyProviderError, KeyRefused

PROVIDERS: Final = Extensions(
    ENTRY_POINTS,
    {
        "file": "rivven.keys.keyring_file:open_keyring",
        "kms": "rivven.keys.kms:open_kms",
        "vault": "rivven.keys.vault:open_vault",
        "pkcs11": "rivven.keys.pkcs11:open_pkcs11",
    },
)
_GOOGLE: Final = Extensions(ENTRY_POINTS, {"kms": "rivven.keys.gcp_kms:open_gcp_kms"})

_SECTION: Final = "storage.encryption"
_PREVIOUS_SECTION: Final = "storage.encryption.previous"


class FactoryFailed(KeyRefused):
    """A factory has raised an error of its own, which does not tell a refusal from an outage."""


def load_factory(config: EncryptionConfig, providers: Extensions = PROVIDERS) -> Any:
    """Imports only the configured provider's factory. Raises UnknownExtension, naming what to install."""
    return (_GOOGLE if config.kms.provider == "gcp" else providers).load(config.key_source)


def check_providers(config: EncryptionConfig, *, only: str | None = None) -> None:
    """Loads the provider and the previous one without contacting them. Raises UnknownExtension."""
    for section, key in ((config, _SECTION), (config.with_previous_provider(), _PREVIOUS_SECTION)):
        if section is not None and only in (None, section.key_source):
            _build_with_settings(load_factory(section), section, key)


def _build_with_settings(factory: Any, config: EncryptionConfig, section: str) -> Any:
    """Returns None for a factory that declares no settings. That one may contact its service at once."""
    if config.key_source in BUILT_IN_SOURCES:
        return None
    from rivven.core.plugin_setup import build, load_settings, text_options

    key = f"{section}.options"
    settings = load_settings(factory, config.options, key)
    if settings is None:
        text_options(config.options, key)
        return None
    return build(config.key_source, key, partial(factory, settings), ("current_id", "wrap", "unwrap"))


def load_provider(
    config: EncryptionConfig,
    data_dir: Path,
    providers: Extensions = PROVIDERS,
    *,
    read_only: bool = False,
    section_key: str = _SECTION,
) -> MeteredProvider:
    """Creates the provider of `storage.encryption`, together with the previous one.

    A factory without `Settings` gets that section with `key_directory` set. With `read_only`, a keyring is
    never written.

    This imports packages, and blocks if a factory does. Raises KeyProviderError, or UnknownExtension with
    the package to install.
    """
    section = config.model_copy(update={"key_directory": config.key_directory_of(data_dir)})
    previous = None
    if (before := section.with_previous_provider()) is not None:
        previous = load_provider(
            before, data_dir, providers, read_only=read_only, section_key=_PREVIOUS_SECTION
        )
    factory = load_factory(config, providers)
    if (built := _build_with_settings(factory, config, section_key)) is not None:
        return MeteredProvider(built, provider_location(config), config.key_names, previous)
    options = {"read_only": True} if read_only and config.key_source == "file" else {}
    try:
        return MeteredProvider(
            factory(section, **options), provider_location(config), config.key_names, previous
        )
    except KeyProviderError:
        raise
    except ImportError as error:
        raise UnknownExtension(
            f"storage.encryption.key_source {config.key_source!r}: {error.name} is not installed"
        ) from None
    except Exception as error:  # noqa: BLE001 - its text may hold secrets
        raise FactoryFailed(
            f"the key provider {config.key_source} cannot be made: {type(error).__name__}"
        ) from None
