"""Finds the key provider that the configuration names: built-in ones first, then entry points.

At start-up only. A provider whose package is not installed stops the start with the line that installs it.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from rivven.config.storage import EncryptionConfig
from rivven.core.extensions import Extensions, UnknownExtension
from rivven.keys.observed_provider import ObservedProvider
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


def load_factory(config: EncryptionConfig, providers: Extensions = PROVIDERS) -> Any:
    """Import the configured provider and no other. Raises UnknownExtension with what to install."""
    return (_GOOGLE if config.kms.provider == "gcp" else providers).load(config.key_source)


def load_provider(
    config: EncryptionConfig, data_dir: Path, providers: Extensions = PROVIDERS
) -> ObservedProvider:
    """The provider of `storage.encryption`; its factory gets the section with `key_directory` filled in.

    Imports packages, and blocks where the factory does. Raises UnknownExtension with what to install, and
    KeyProviderError.
    """
    factory = load_factory(config, providers)
    section = config.model_copy(update={"key_directory": config.key_directory_of(data_dir)})
    try:
        return ObservedProvider(factory(section))
    except KeyProviderError:
        raise
    except ImportError as error:
        raise UnknownExtension(
            f"storage.encryption.key_source {config.key_source!r}: {error.name} is not installed"
        ) from None
    except Exception as error:  # noqa: BLE001 - its text may hold secrets
        raise KeyRefused(
            f"the key provider {config.key_source} cannot be made: {type(error).__name__}"
        ) from None
