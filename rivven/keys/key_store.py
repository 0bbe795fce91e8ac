"""The key store: a directory of its own with wrapped topic keys, sealed secrets and old public keys.

Do not back it up with the data. Erasing a topic relies on the data being unreadable without the key store,
even with a live KEK. Nothing in it is readable by itself. Calls block.

    topics/<topic id>.keys     "RVKT", JSON: the keys of one incarnation of a topic, wrapped together
    secrets/<name>             "RVKS", nonce 12 | AES-256-GCM under the metadata key | tag 16
    public/<name>-<id>.pub     PEM, every public key there ever was
    state                      "RVKO", JSON: cluster id, and the operation that is under way
    lock                       held while a process uses the store

Every write is durable before it takes effect. A damaged file is reported by name and never replaced.

Terms
-----
- A KEK stays with the key provider. A *key name* stands for a series of KEKs, of which the newest wraps
  (encrypts) new keys.
- A *topic key* wraps the *data keys* of the topic's segments. Those are in the segments' headers, not here.
- The *metadata key* encrypts the broker's secrets. `keys.bootstrap` keeps it, wrapped by a KEK.

A file is replaced as a whole (`key_file.replace`), so a crash leaves its old or its new content. All keys of
a topic are in one file, so no change of them spans two. `state` is written last when a store is created, and
its presence tells a store from an empty mount point.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID

from rivven.keys import key_file
from rivven.keys.key_file import KeyFileRefused, disk_failures
from rivven.keys.public_keys import safe_name
from rivven.log.files import Files, Lock
from rivven_keys.provider import (
    BLOB_BYTES_MAX,
    KEY_ID_CHARACTERS_MAX,
    KeyProviderError,
    KeyRefused,
    ProviderUnavailable,
    WrappedKey,
)

TOPIC_MAGIC: Final = b"RVKT"
SECRET_MAGIC: Final = b"RVKS"
STATE_MAGIC: Final = b"RVKO"
KEYS_MAX: Final = 64
"""The most keys of one topic. Together with their ids they must fit into one wrap call of a KMS.

Limit (Keys of encrypted storage): keys of a topic that segments still use. Refusal: 422.
"""

FORMER_NAMES_MAX: Final = 64
"""Most former key names of a topic. A name has at most 2,048 characters, and the file at most 4 MiB."""

STATE_NAME: Final = "state"
_TOPICS, _SECRETS, _PUBLIC = "topics", "secrets", "public"
_SUFFIX: Final = ".keys"


@dataclass(frozen=True, slots=True)
class StoredTopic:
    """The wrapped keys of one topic, as its file in the key store has them. `key_ids` and `created_ms` have
    an entry for each key, and the last key encrypts new segments.
    """

    topic_id: UUID
    key_name: str
    """The provider's name of the KEK, as in the topic's `encryption.key`."""
    key_ids: tuple[bytes, ...]
    created_ms: tuple[int, ...]
    wrapped: WrappedKey
    """All keys of the topic, wrapped together so that one call to the provider opens them."""
    rewriting: bool = False
    """Re-encryption of the topic was asked for and is not complete."""
    former_names: tuple[str, ...] = ()
    """The key names whose KEKs wrapped the topic's keys earlier. Backups of the store may still use them."""
    only_sealed: bool = False
    """True if every segment of the topic is encrypted, so that an unencrypted one must be a forgery. False
    means unknown.
    """
    remote_ids: tuple[bytes, ...] = ()
    """The ids in `key_ids` of remote keys, which encrypt objects in the bucket and which replicas share."""


class KeyStore:
    """A key store, locked by this process until `close`. Calls block, and are not thread-safe per file."""

    def __init__(self, files: Files, path: str, cluster_id: str, lock: Lock) -> None:
        self._files = files
        self.path = path
        self._cluster_id = cluster_id
        self._lock = lock
        self.changes = 0
        """A counter of writes, by which the backup detects that its copy is stale."""

    def close(self) -> None:
        """Release the lock, so that another process can use the store."""
        self._lock.release()

    # -- topics ----------------------------------------------------------------------------------------------

    def topics(self) -> tuple[dict[UUID, StoredTopic], dict[UUID, str]]:
        """Returns, by topic id, the stored keys, and the errors of the key files that cannot be read."""
        found: dict[UUID, StoredTopic] = {}
        refused: dict[UUID, str] = {}
        for topic_id in self._topic_ids():
            try:
                stored = self.read_topic(topic_id)
            except KeyProviderError as error:
                refused[topic_id] = str(error)
                continue
            if stored is not None:
                found[topic_id] = stored
        return found, refused

    def write_topic(self, stored: StoredTopic) -> None:
        """Store the keys of a topic durably. Raises KeyProviderError."""
        payload = json.dumps(_topic_content(stored)).encode()
        key_file.replace(self._files, self.topic_path(stored.topic_id), TOPIC_MAGIC, payload)
        self.changes += 1

    def remove_topic(self, topic_id: UUID) -> None:
        """Remove the keys of a topic durably. Raises KeyProviderError."""
        key_file.remove(self._files, self.topic_path(topic_id))
        self.changes += 1

    def read_topic(self, topic_id: UUID) -> StoredTopic | None:
        """Returns a topic's wrapped keys, or None if it has none. Raises KeyProviderError."""
        path = self.topic_path(topic_id)
        found = key_file.read(self._files, path, TOPIC_MAGIC, "file of topic keys")
        if found is None:
            return None
        try:
            stored = topic_of(json.loads(found[1]))
        except ValueError, KeyError, TypeError:
            raise KeyFileRefused(f"{path}: the file does not hold the keys of a topic") from None
        if stored.topic_id != topic_id:
            raise KeyFileRefused(
                f"{path}: the file holds the keys of {stored.topic_id}, which is another topic"
            )
        return stored

    def _topic_ids(self) -> list[UUID]:
        directory = f"{self.path}/{_TOPICS}"
        with disk_failures(directory):
            names = self._files.list(directory)
        ids = []
        for name in names:
            if name.endswith(_SUFFIX):
                try:
                    ids.append(UUID(name.removesuffix(_SUFFIX)))
                except ValueError:
                    continue  # The key store did not write this file.
        return ids

    def topic_path(self, topic_id: UUID) -> str:
        return f"{self.path}/{_TOPICS}/{topic_id}{_SUFFIX}"

    # -- secrets and public keys -----------------------------------------------------------------------------

    def read_secret(self, name: str) -> bytes | None:
        """Returns a secret's ciphertext, or None if it is not stored. Raises KeyProviderError."""
        found = key_file.read(self._files, self._secret_path(name), SECRET_MAGIC, "sealed secret")
        return None if found is None else found[1]

    def write_secret(self, name: str, sealed: bytes) -> None:
        """Stores an encrypted secret durably. Raises KeyProviderError."""
        key_file.replace(self._files, self._secret_path(name), SECRET_MAGIC, sealed)
        self.changes += 1

    @property
    def public_directory(self) -> str:
        """Where the public halves of signing keys are kept."""
        return f"{self.path}/{_PUBLIC}"

    def _secret_path(self, name: str) -> str:
        return f"{self.path}/{_SECRETS}/{safe_name(name)}"

    # -- the operation that is under way ---------------------------------------------------------------------

    def operation(self) -> dict[str, Any] | None:
        """Returns the key operation, such as a shredding, that the previous broker process left unfinished,
        or None. Raises KeyProviderError.
        """
        found: dict[str, Any] | None = _read_state(self._files, self.path).get("operation")
        return found

    def set_operation(self, operation: Mapping[str, Any] | None) -> None:
        """Durably store the running operation as plain values; None clears it. Raises KeyProviderError."""
        _write_state(self._files, self.path, self._cluster_id, operation)
        self.changes += 1


def open_key_store(files: Files, path: str, cluster_id: str, *, may_create: bool) -> KeyStore:
    """Open a cluster's store. A missing one is created only if `may_create`, because a data directory that
    was ever encrypted needs its original store, not an empty one. Raises KeyProviderError."""
    with disk_failures(path):
        there = files.exists(f"{path}/{STATE_NAME}")
    if not there and not may_create:
        raise KeyRefused(f"{path}: there is no key store; mount it, or restore it from its own backup")
    for directory in (path, *(f"{path}/{name}" for name in (_TOPICS, _SECRETS, _PUBLIC))):
        key_file.make_directory(files, directory)
    with disk_failures(path):
        lock = files.lock(f"{path}/lock")
    if lock is None:
        raise KeyRefused(f"{path}: the key store is in use by another process")
    try:
        if not there:
            _write_state(files, path, cluster_id, None)
        found = _read_state(files, path).get("cluster")
        if found != cluster_id:
            raise KeyRefused(f"{path}: is the key store of cluster {found}, not of {cluster_id}")
    except KeyProviderError:
        lock.release()
        raise
    return KeyStore(files, path, cluster_id, lock)


def require_secrets(files: Files, path: str) -> None:
    """Raises KeyFileRefused if a store in use has lost its secrets, which a start would silently replace."""
    with disk_failures(path):
        if files.exists(f"{path}/{STATE_NAME}") and not files.exists(f"{path}/{_SECRETS}"):
            raise KeyFileRefused(f"{path}/{_SECRETS}: is missing from the key store")


def _write_state(files: Files, path: str, cluster_id: str, operation: Mapping[str, Any] | None) -> None:
    payload = json.dumps({"cluster": cluster_id, "operation": operation}).encode()
    key_file.replace(files, f"{path}/{STATE_NAME}", STATE_MAGIC, payload)


def _read_state(files: Files, path: str) -> dict[str, Any]:
    state = f"{path}/{STATE_NAME}"
    found = key_file.read(files, state, STATE_MAGIC, "state of a key store")
    if found is None:
        raise ProviderUnavailable(f"{state}: the file is gone, but the key store needs it")
    try:
        content = json.loads(found[1])
    except ValueError:
        content = None
    if not isinstance(content, dict):
        raise KeyFileRefused(f"{state}: does not hold the state of a key store")
    return content


def _topic_content(stored: StoredTopic) -> dict[str, Any]:
    return {
        "topic": str(stored.topic_id),
        "key": stored.key_name,
        "rewriting": stored.rewriting,
        "keys": [
            {"id": key_id.hex(), "created_ms": created_ms}
            for key_id, created_ms in zip(stored.key_ids, stored.created_ms, strict=True)
        ],
        "provider": stored.wrapped.provider,
        "kek": stored.wrapped.key_id,
        "wrapped": b64encode(stored.wrapped.blob).decode(),
        "former": list(stored.former_names),
        "only_sealed": stored.only_sealed,
        **({"remote": [key_id.hex() for key_id in stored.remote_ids]} if stored.remote_ids else {}),
    }


def topic_of(content: dict[str, Any]) -> StoredTopic:
    """Parse the JSON of a topic's key file. Raises ValueError, KeyError or TypeError if it is malformed."""
    keys = content["keys"]
    blob = b64decode(content["wrapped"], validate=True)
    wrapped = WrappedKey(str(content["provider"]), str(content["kek"]), blob)
    if not 1 <= len(keys) <= KEYS_MAX:
        raise ValueError(f"a topic's key file must list 1 to {KEYS_MAX} keys")
    if len(blob) > BLOB_BYTES_MAX or len(wrapped.key_id) > KEY_ID_CHARACTERS_MAX:
        raise ValueError("the wrapped keys or the KEK's id in a topic's key file are too long")
    return StoredTopic(
        topic_id=UUID(content["topic"]),
        key_name=str(content["key"]),
        key_ids=tuple(bytes.fromhex(key["id"]) for key in keys),
        created_ms=tuple(int(key["created_ms"]) for key in keys),
        wrapped=wrapped,
        rewriting=bool(content["rewriting"]),
        former_names=tuple(str(name) for name in content.get("former", ())),
        only_sealed=content.get("only_sealed", False) is True,
        remote_ids=tuple(bytes.fromhex(key_id) for key_id in content.get("remote", ())),
    )
