"""The unencrypted bootstrap file of the data directory, which holds the wrapped metadata key. Calls block.

JSON: ``{"version": 1, "cluster": ..., "provider": ..., "kek": ..., "wrapped": base64}``. Everything else that
is sealed outside of topics has its own key derived from the metadata key (HKDF-SHA256, RFC 5869), so that no
two formats ever share one. A damaged file is reported by name and never replaced.
"""

from __future__ import annotations

import json
import threading
from base64 import b64decode, b64encode
from collections.abc import Callable
from typing import Any, Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from rivven.keys import key_file
from rivven.keys.key_file import KeyFileRefused, disk_failures
from rivven.keys.metered_provider import MeteredProvider
from rivven.log.files import Files
from rivven_keys.provider import (
    BLOB_BYTES_MAX,
    KeyContext,
    KeyMismatch,
    KeyRefused,
    WrappedKey,
)

BOOTSTRAP_NAME: Final = "encryption.key"
VERSION: Final = 1
KEY_BYTES: Final = 32

_BYTES_MAX: Final = 2 * BLOB_BYTES_MAX + 8_192
"""The file's size limit: the largest wrapped key in base64, and the names beside it."""
_JOURNAL: Final = b"rivven metadata journal 1"
_SECRETS: Final = b"rivven secrets 1"
_BACKUP: Final = b"rivven key store backup 1"

Entropy = Callable[[int], bytes]


class MetadataKey:
    """The metadata key in memory, and the file it is kept in. Safe to use from several threads."""

    def __init__(
        self, files: Files, path: str, cluster_id: str, wrapped: WrappedKey, secret: bytearray
    ) -> None:
        self._files = files
        self._path = path
        self._cluster_id = cluster_id
        self._wrapped = wrapped
        self._secret = secret
        self._lock = threading.Lock()

    @classmethod
    def load(cls, files: Files, path: str, provider: MeteredProvider, cluster_id: str) -> MetadataKey | None:
        """Unwraps the metadata key in `path`; None if the file is missing. Raises KeyProviderError."""
        content = _read(files, path)
        if content is None:
            return None
        if content["cluster"] != cluster_id:
            raise KeyFileRefused(
                f"{path}: the metadata key file belongs to cluster {content['cluster']}, not to {cluster_id}"
            )
        previous = provider.previous
        if content["provider"] not in (provider.name, previous and previous.name):
            raise KeyRefused(
                f"{path}: the metadata key was wrapped by the provider {content['provider']}, "
                f"storage.encryption.key_source is {provider.name}; to move, name the old provider under"
                " storage.encryption.previous"
            )
        wrapped = WrappedKey(content["provider"], content["kek"], content["wrapped"])
        secret = bytearray(provider.unwrap(wrapped, KeyContext(cluster_id).metadata()))
        if len(secret) != KEY_BYTES:
            raise KeyMismatch(f"{path}: the key provider unwrapped something that is no metadata key")
        return cls(files, path, cluster_id, wrapped, secret)

    @classmethod
    def load_or_create(
        cls, files: Files, path: str, provider: MeteredProvider, cluster_id: str, entropy: Entropy
    ) -> MetadataKey:
        """Like `load`, but creates the key and its file if they are missing. Raises KeyProviderError."""
        found = cls.load(files, path, provider, cluster_id)
        if found is not None:
            return found
        secret = bytearray(entropy(KEY_BYTES))
        wrapped = provider.wrap("", bytes(secret), KeyContext(cluster_id).metadata())
        made = cls(files, path, cluster_id, wrapped, secret)
        made._store(wrapped)
        return made

    @property
    def kek_id(self) -> str:
        """The id of the KEK that wraps the metadata key."""
        return self._wrapped.key_id

    @property
    def wrapped(self) -> WrappedKey:
        """The metadata key as this process has last read or written it."""
        return self._wrapped

    @property
    def context(self) -> KeyContext:
        """Makes the contexts that this cluster's keys are bound to."""
        return KeyContext(self._cluster_id)

    def on_disk(self) -> WrappedKey | None:
        """The wrapped key that the file has now, or None if the file is missing or unusable.

        Raises ProviderUnavailable if the disk fails.
        """
        try:
            content = _read(self._files, self._path)
        except KeyFileRefused:
            return None
        if content is None or content["cluster"] != self._cluster_id:
            return None
        return WrappedKey(content["provider"], content["kek"], content["wrapped"])

    def journal_key(self) -> bytes:
        """The key of metadata journals and snapshots, 32 bytes."""
        return self._derive(_JOURNAL)

    def secrets_key(self) -> bytes:
        """The 32-byte key that encrypts the secrets in the key store."""
        return self._derive(_SECRETS)

    def backup_key(self) -> bytes:
        """The key of the key store's copy in the bucket, 32 bytes."""
        return self._derive(_BACKUP)

    def rewrap(self, provider: MeteredProvider) -> bool:
        """Durably wrap the key under the newest KEK. Returns False if the file opens with that already.

        Raises KeyProviderError.
        """
        with self._lock:
            secret, context = bytes(self._secret), self.context.metadata()
            is_newest = provider.current_id("") == self._wrapped.key_id
            if (
                is_newest
                and self.on_disk() == self._wrapped
                and provider.opens(self._wrapped, secret, context)
            ):
                return False
            wrapped = provider.wrap("", secret, context)
            self._store(wrapped)
            self._wrapped = wrapped
            return True

    def wipe(self) -> None:
        """Overwrite the key in memory. Derived keys that callers hold are not affected."""
        self._secret[:] = bytes(len(self._secret))

    def _derive(self, purpose: bytes) -> bytes:
        return HKDF(SHA256(), KEY_BYTES, salt=None, info=purpose).derive(bytes(self._secret))

    def _store(self, wrapped: WrappedKey) -> None:
        content = {
            "version": VERSION,
            "cluster": self._cluster_id,
            "provider": wrapped.provider,
            "kek": wrapped.key_id,
            "wrapped": b64encode(wrapped.blob).decode(),
        }
        key_file.replace_plain(self._files, self._path, json.dumps(content, indent=1).encode() + b"\n")


def _read(files: Files, path: str) -> dict[str, Any] | None:
    with disk_failures(path):
        if not files.exists(path):
            return None
        raw = files.open(path, "read").read(_BYTES_MAX + 1, 0)
    if not raw:
        raise KeyFileRefused(f"{path}: the metadata key file is empty; restore it from the newest backup")
    try:
        content = json.loads(raw)
        version = content["version"]
        if version != VERSION:
            raise KeyFileRefused(f"{path}: the file has format {version}, this version reads {VERSION}")
        content["wrapped"] = b64decode(content["wrapped"], validate=True)
        for name in ("cluster", "provider", "kek"):
            if not isinstance(content[name], str):
                raise TypeError(name)
    except ValueError, KeyError, TypeError:
        raise KeyFileRefused(
            f"{path}: the metadata key file is damaged; restore it from the newest backup"
        ) from None
    found: dict[str, Any] = content
    return found
