"""Loads the broker's secrets, or creates them on first use. The start fails if neither works."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import Final

from rivven.core.start_failures import ExitCode, StartFailed
from rivven.identity.tokens.token_format import HASH_KEYS_MAX
from rivven.keys.secrets import (
    BACKUP_SEALING,
    BRIDGE_SEALING,
    MASK_TOKEN,
    RECORD_ERASURE,
    SCRAM_DECOY,
    TOKEN_HASH,
    TOKEN_SIGNING,
    WASM_SIGNING,
    Secrets,
)
from rivven_keys.provider import KeyProviderError

KEY_BYTES: Final = 32

_RESTORE_OR_ROTATE: Final = "restore the file, or remove it and rotate the secret"
_IF_UNREADABLE: Final = {
    SCRAM_DECOY: "restore the file, or remove it: unknown users then get other answers",
    TOKEN_HASH: "restore the file, or remove it: tokens made before are then refused",
    TOKEN_SIGNING: "restore the file, or remove it: tenants' exchanged tokens are then refused",
    MASK_TOKEN: f"{_RESTORE_OR_ROTATE}: all tokens of masks then change",
    WASM_SIGNING: f"{_RESTORE_OR_ROTATE}: all runners must then pin the new key",
    BRIDGE_SEALING: f"{_RESTORE_OR_ROTATE}: bridges then need their credentials again",
    BACKUP_SEALING: "restore the file from the key store's own backup",
    RECORD_ERASURE: f"{_RESTORE_OR_ROTATE}: certificates then get a new public key",
}


def decoy_key(secrets: Secrets) -> bytes:
    """Returns the key from which fake SCRAM challenges for unknown users are derived, so that they stay the
    same across restarts.

    Raises StartFailed.
    """
    return _load_key(SCRAM_DECOY, partial(secrets.load_or_create, make=_new_key))


def token_key(secrets: Secrets) -> bytes:
    """Returns the keys under which API tokens are hashed, the newest first.

    A token whose key is lost is refused as a password and as a bearer token. Raises StartFailed.
    """
    return _load_key(TOKEN_HASH, partial(secrets.load_or_create, make=_new_key))


def optional_secret(secrets: Secrets, name: str) -> bytes:
    """Loads a secret that is created at its first use. Returns no bytes before that. Raises StartFailed."""
    return _load_key(name, secrets.load)


def check_secrets(secrets: Secrets) -> None:
    """Raises StartFailed if a start would refuse one of the secrets. It only reads."""
    for name in _IF_UNREADABLE:
        _load_key(name, secrets.read)


def _new_key() -> bytes:
    return os.urandom(KEY_BYTES)


def _load_key(name: str, load: Callable[[str], bytes | None]) -> bytes:
    hint = f"{_IF_UNREADABLE[name]}. A restored file undoes later rotations of this secret, so repeat them"
    keys_max = HASH_KEYS_MAX if name == TOKEN_HASH else 1
    try:
        key = load(name)
    except KeyProviderError as error:
        raise StartFailed(f"the {name} key cannot be read: {error}", hint, ExitCode.DATA_DIRECTORY) from None
    if key is None:
        return b""
    if len(key) not in range(KEY_BYTES, keys_max * KEY_BYTES + 1, KEY_BYTES):
        reason = f"the {name} key has {len(key)} bytes instead of {KEY_BYTES}"
        raise StartFailed(reason, hint, ExitCode.DATA_DIRECTORY)
    return key
