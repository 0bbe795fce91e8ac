"""Builds the provider `kms` from `storage.encryption`. `rivven_keys.kms` implements it."""

from __future__ import annotations

from typing import cast

from rivven.config.storage import EncryptionConfig
from rivven_keys.kms import *  # noqa: F403
from rivven_keys.kms import KmsProvider
from rivven_keys.settings import KmsSettings


def open_kms(config: EncryptionConfig) -> KmsProvider:
    """The factory of `key_source: kms`. Opens nothing yet."""
    return KmsProvider(cast(KmsSettings, config.kms), earlier_changes=True)
