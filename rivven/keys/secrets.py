"""Secrets that the broker generates once: sealed in the key store, or in private files without encryption.

When encryption is switched on, each private file is sealed. The sealed copy is durable before the file is
removed, so both exist only after a crash. Calls block. This module must not know what a secret is for.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from rivven.keys import key_file
from rivven.keys.key_file import KeyFileRefused, disk_failures
from rivven.keys.key_store import KeyStore
from rivven.keys.public_keys import PublicKeys
from rivven.log.files import Files
from rivven_shared.symlinks import warn_of_other_names

TOKEN_HASH: Final = "token-hash"  # noqa: S105 - a name
SCRAM_DECOY: Final = "scram-decoy"
TOKEN_SIGNING: Final = "token-signing"  # noqa: S105 - a name
MASK_TOKEN: Final = "mask-token"  # noqa: S105 - a name
WASM_SIGNING: Final = "wasm-signing"
BRIDGE_SEALING: Final = "bridge-sealing"
BACKUP_SEALING: Final = "backup-sealing"
RECORD_ERASURE: Final = "record-erasure"
AUDIT_SIGNING: Final = "audit-signing"
ERASURE_SIGNING: Final = "erasure-signing"

PLAIN_FILES: Final = {
    TOKEN_HASH: "token-hash.key",
    SCRAM_DECOY: "scram-decoy.key",
    TOKEN_SIGNING: "token-signing.key",
    MASK_TOKEN: "mask-token.key",
    WASM_SIGNING: "wasm-signing.key",
    BRIDGE_SEALING: "bridge-sealing.key",
    BACKUP_SEALING: "backup-sealing.key",
    RECORD_ERASURE: "record-erasure.key",
    AUDIT_SIGNING: "audit/signing.key",
    ERASURE_SIGNING: "erasure-signing.key",
}
"""Every secret, and its file below the data directory while nothing is encrypted."""

SECRET_BYTES_MAX: Final = 4_096
"""The size limit of a secret. A private key in PEM takes 120 bytes."""
_NONCE_BYTES: Final = 12
_SEALED_FILE: Final = b"RVSF\x01"

Entropy = Callable[[int], bytes]


class RotatedSecret(NamedTuple):
    """A rotated secret. `key_id` identifies a token hash key and is empty for other secrets. `kept` is the
    number of older keys that are still valid."""

    name: str
    key_id: str
    kept: int


class OlderHashKeys(NamedTuple):
    """What a rotation after a leak leaves behind. Both fields are empty except for the token hash keys."""

    tokens: int = 0
    """The number of valid API tokens that are hashed under an older key."""
    kept_ids: tuple[str, ...] = ()
    """The ids of the older keys that are still accepted."""


class SecretService(Protocol):
    """Rotates the secrets of a running broker. Raises RivvenError."""

    async def rotate(self, name: str) -> RotatedSecret: ...
    async def rotate_leaked(self, name: str, *, at_any_cost: bool, dry_run: bool) -> OlderHashKeys: ...
    async def make_signing_secret(self) -> bool: ...
    def exists(self, name: str) -> bool: ...
    def held(self) -> dict[str, str]: ...


class Secrets:
    """The secrets of one broker. `store` and its sealing `key` are given only if encryption is on."""

    def __init__(
        self, files: Files, data_dir: str, entropy: Entropy, store: KeyStore | None = None, key: bytes = b""
    ) -> None:
        self._files = files
        self._data_dir = data_dir
        self._entropy = entropy
        self._store = store
        self._key = key
        self.public = PublicKeys(files, store.public_directory if store is not None else f"{data_dir}/public")
        """Public halves of signing keys, old ones too."""

    @property
    def encrypts(self) -> bool:
        return self._store is not None

    def load(self, name: str) -> bytes | None:
        """Returns a secret, or None if it has not been created yet. Raises KeyProviderError."""
        if self._store is None:
            return self._read_plain(name)
        sealed = self._store.read_secret(name)
        plain = self._read_plain(name)
        if sealed is None:
            if plain is None:
                return None
            self._store.write_secret(name, self._seal(name, plain))
            self._remove_plain(name)
            return plain
        secret = open_secret(self._key, name, sealed)
        if plain is not None:
            self._drop_leftover(name, plain, secret)
        else:
            self._remove_plain(name)  # A crash may have interrupted the removal.
        return secret

    def read(self, name: str) -> bytes | None:
        """Returns or raises what `load` would, and changes no file."""
        sealed = None if self._store is None else self._store.read_secret(name)
        plain = self._read_plain(name)
        if sealed is None:
            return plain
        secret = open_secret(self._key, name, sealed)
        if plain is not None:
            self._check_leftover(name, plain, secret)
        return secret

    def load_or_create(self, name: str, make: Callable[[], bytes]) -> bytes:
        """Return a secret, and create it durably if there is none yet. Raises KeyProviderError."""
        secret = self.load(name)
        return self.rotate(name, make) if secret is None else secret

    def rotate(self, name: str, make: Callable[[], bytes]) -> bytes:
        """Replace a secret durably and return the new one. Raises KeyProviderError."""
        secret = make()
        if self._store is not None:
            self._store.write_secret(name, self._seal(name, secret))
            self._remove_plain(name)
            return secret
        path = self._plain_path(name)
        key_file.make_directory(self._files, path.rpartition("/")[0])
        key_file.replace_plain(self._files, path, secret)
        return secret

    # -- private files ---------------------------------------------------------------------------------------

    def _plain_path(self, name: str) -> str:
        return f"{self._data_dir}/{PLAIN_FILES[name]}"

    def _read_plain(self, name: str) -> bytes | None:
        path = self._plain_path(name)
        with disk_failures(path):
            if not self._files.exists(path):
                return None
            content = self._files.open(path, "read").read(SECRET_BYTES_MAX + 1, 0)
        if not content or len(content) > SECRET_BYTES_MAX:
            raise KeyFileRefused(
                f"{path}: its {len(content)} bytes are not a valid {name} key; restore it from a backup"
            )
        return content

    def _remove_plain(self, name: str) -> None:
        path = self._plain_path(name)
        try:
            if key_file.remove(self._files, path):
                warn_of_other_names(path)
        except KeyFileRefused as error:
            raise KeyFileRefused(
                f"{error}; the {name} key is in the key store now, so remove this file or link yourself"
            ) from None

    def _drop_leftover(self, name: str, plain: bytes, secret: bytes) -> None:
        """Removes the unencrypted file of a secret, which a crash left behind after the secret was moved into
        the key store. Raises if the file's content differs from `secret`.
        """
        self._check_leftover(name, plain, secret)
        self._remove_plain(name)

    def _check_leftover(self, name: str, plain: bytes, secret: bytes) -> None:
        if plain != secret:
            raise KeyFileRefused(
                f"{self._plain_path(name)}: differs from the {name} key in the key store; remove it if it "
                "came out of an old backup"
            )

    # -- sealing ---------------------------------------------------------------------------------------------

    def seal_file(self, name: str, content: bytes) -> bytes:
        """Returns what to store for a small file that is as private as the metadata."""
        return content if self._store is None else _SEALED_FILE + self._seal(name, content)

    def open_file(self, name: str, stored: bytes) -> bytes:
        """Undoes `seal_file`, also for a file from before encryption. Raises ValueError."""
        if not stored.startswith(_SEALED_FILE):
            return stored
        try:
            return open_secret(self._key, name, stored.removeprefix(_SEALED_FILE))
        except KeyFileRefused:
            raise ValueError("it does not open with this metadata key") from None

    def _seal(self, name: str, secret: bytes) -> bytes:
        nonce = self._entropy(_NONCE_BYTES)
        return nonce + AESGCM(self._key).encrypt(nonce, secret, _associated_data(name))


def open_secret(key: bytes, name: str, sealed: bytes) -> bytes:
    """Decrypts a sealed secret of the key store. Raises KeyFileRefused."""
    try:
        return AESGCM(key).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], _associated_data(name))
    except InvalidTag, ValueError:
        raise KeyFileRefused(
            f"the {name} key in the key store does not open with this metadata key"
        ) from None


def _associated_data(name: str) -> bytes:
    return b"rivven secret 1 " + name.encode()
