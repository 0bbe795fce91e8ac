"""Builds the provider `vault` from `storage.encryption`. `rivven_keys.vault` implements it."""

from __future__ import annotations

from typing import cast

from rivven.config.storage import EncryptionConfig
from rivven_keys.settings import VaultSettings
from rivven_keys.vault import *  # noqa: F403
from rivven_keys.vault import VaultProvider


def open_vault(config: EncryptionConfig) -> VaultProvider:
    """The factory of `key_source: vault`. Connects to nothing yet."""
    return VaultProvider(cast(VaultSettings, config.vault), earlier_changes=True)
