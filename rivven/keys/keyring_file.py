"""Builds the provider `file` from `storage.encryption`. `rivven_keys.keyring_file` implements it."""

from __future__ import annotations

import logging
from pathlib import Path

from rivven.config.storage import EncryptionConfig
from rivven.keys.key_file import PrivateOsFiles, disk_failures
from rivven_keys.keyring_file import *  # noqa: F403
from rivven_keys.keyring_file import KEYRING_NAME, KeyringFile

_log = logging.getLogger("rivven.keys")


def keyring_path(config: EncryptionConfig, key_directory: Path) -> Path:
    return config.file.path or key_directory / KEYRING_NAME


def open_keyring(config: EncryptionConfig, *, read_only: bool = False) -> KeyringFile:
    """The factory of `key_source: file`; `key_directory` must be given. Opens nothing yet."""
    assert config.key_directory is not None
    path = keyring_path(config, config.key_directory)
    reference = config.file.passphrase
    passphrase = reference.reveal if reference is not None else None
    return KeyringFile(PrivateOsFiles(), str(path), passphrase, read_only=read_only)


def create_keyring(config: EncryptionConfig) -> None:
    """Creates the keyring, and names it in the log, because no backup has it. Raises KeyProviderError."""
    keyring = open_keyring(config)
    keyring.create()
    _log.info("keys: created the keyring %s; keep a copy elsewhere, because no backup has it", keyring.path)


def create_keyring_if_missing(config: EncryptionConfig) -> None:
    """Creates the keyring that the broker is told to move to, unless it exists. Raises KeyProviderError."""
    keyring = open_keyring(config)
    with disk_failures(keyring.path):
        exists = PrivateOsFiles().exists(keyring.path)
    if not exists:
        create_keyring(config)
