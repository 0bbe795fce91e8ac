"""Builds the provider `pkcs11` from `storage.encryption`. `rivven_keys.pkcs11` implements it."""

from __future__ import annotations

from typing import cast

from rivven.config.storage import EncryptionConfig
from rivven_keys.pkcs11 import Pkcs11Provider
from rivven_keys.pkcs11_session import TOKENS
from rivven_keys.settings import Pkcs11Settings


def open_pkcs11(config: EncryptionConfig) -> Pkcs11Provider:
    """The factory of `key_source: pkcs11`. Loads no module yet."""
    settings = cast(Pkcs11Settings, config.pkcs11)
    if config.key_directory is not None:
        # During a move between two tokens, a login at one must not clear the other's refused PIN.
        previous = config.previous
        has_two = previous is not None and previous.pkcs11.token not in (None, settings.token)
        note = "pin-refused-new" if has_two else "pin-refused"
        TOKENS.notes[settings.module, settings.token] = config.key_directory / note
    return Pkcs11Provider(settings, earlier_changes=True)
