"""Lets a keyring that was saved before a restore open the backups that are made after it.

A restored node, and each node that joins it, has new KEKs that nobody has a copy of. So it also puts what a
restore needs into *envelopes* for the saved keyring: its metadata key, and its topics' remote keys. An
envelope is encrypted with HPKE (RFC 9180) to a public key, whose private half the restore has wrapped with a
*saved KEK* (`SavedKek`). So no running node needs the saved keyring, or can open an envelope.

Why it is safe
--------------
- A saved KEK stands in for one KEK of one node, its *successor*, and gets only keys that this KEK wraps. Once
  a rotation or a shredding has moved them to another KEK, the next upload has no envelope for them.
- A replaced node has a first KEK again, so a retired saved KEK is removed from the metadata. A cluster's
  order to rotate or erase does that for all nodes. Whatever else replaces a KEK, such as its age or a move,
  shows in `Envelopes.retired`, which the node reports before it uploads its key store.
- Earlier uploads stay open to the saved KEK, as do those from before the restore. Every saved KEK is
  therefore among the cluster's former KEKs, which the certificates of erasure name.
- No KEK is uploaded, and no key of a local segment.
- The public key is only in the encrypted metadata, so write access to the bucket forges no envelope.
- If the node's own keyring is lost, the upload fails, and the last one keeps its envelopes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple
from uuid import UUID

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from msgspec import msgpack

from rivven.cluster.metadata.bucket_key_holders import SavedKek
from rivven.features.tiered_storage.backup.object_format import Envelope
from rivven.keys.former_keks import FORMER_KEKS_NAME
from rivven.keys.key_store import StoredTopic
from rivven.keys.key_store_backup import keks_in, remote_keys_in, topics_in
from rivven.keys.topic_keyring import TopicKey, decode_key
from rivven_keys.keyring import is_first_kek, key_name_in
from rivven_keys.keyring_file import KeyringFile
from rivven_keys.provider import (
    BuiltInProvider,
    KeyContext,
    KeyGone,
    KeyMismatch,
    KeyProvider,
    KeyRefused,
    WrappedKey,
)

ENVELOPES_NAME: Final = "envelopes"
"""The entry of an uploaded key store that has the envelopes with remote keys, by key name."""

_SUITE: Final = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
_INFO: Final = b"rivven envelope 1 "


class Envelopes(NamedTuple):
    """What one upload of a key store has for saved keyrings."""

    saved_keks: tuple[str, ...] = ()
    """The saved KEKs whose successors are still in use."""
    of_metadata_key: tuple[Envelope, ...] = ()
    files: Mapping[str, bytes] = {}
    """The entries to add to the key store."""
    retired: tuple[str, ...] = ()
    """The saved KEKs whose successors the node has replaced."""


def make_saved_kek(keyring: KeyringFile, kek: str, node: int, key_name: str, cluster_id: str) -> SavedKek:
    """Makes a key pair under the keyring's current version of `kek`. Blocks. Raises KeyProviderError."""
    private = X25519PrivateKey.generate()
    wrapped = keyring.wrap(key_name_in(kek), private.private_bytes_raw(), _context(cluster_id))
    return SavedKek(node, key_name, wrapped.key_id, private.public_key().public_bytes_raw(), wrapped.blob)


def seal_envelopes(
    saved_keks: Sequence[SavedKek],
    files: Mapping[str, bytes],
    metadata_key: WrappedKey,
    provider: BuiltInProvider,
    cluster_id: str,
) -> Envelopes:
    """Returns the envelopes for a copy of a node's key store. Blocks. Raises KeyProviderError."""
    if not saved_keks:
        return Envelopes()
    topics: dict[str, list[StoredTopic]] = {}
    for stored in topics_in(files).values():
        topics.setdefault(stored.key_name, []).append(stored)
    history: dict[str, set[str]] = {}
    for kek, name in keks_in(files).items():
        history.setdefault(name, set()).add(kek)

    has_moved = FORMER_KEKS_NAME in files
    in_force: set[str] = set()
    replaced: set[str] = set()
    of_metadata_key: list[Envelope] = []
    of_topics: dict[str, list[Envelope]] = {}
    for saved in saved_keks:
        named = topics.get(saved.key_name, [])
        covered = [each for each in named if _is_successor(each.wrapped.key_id, saved, has_moved)]
        if covered:
            in_force.add(saved.kek)
            content = msgpack.encode(dict(_unwrap_remote_keys(covered, provider, cluster_id)))
            of_topics.setdefault(saved.key_name, []).append(_seal(saved, content, cluster_id))
        current = _current_keks(provider, saved.key_name)
        used = current | {each.wrapped.key_id for each in named}
        if not saved.key_name:
            used.add(metadata_key.key_id)
            if _is_successor(metadata_key.key_id, saved, has_moved):
                in_force.add(saved.kek)
                secret = provider.unwrap(metadata_key, KeyContext(cluster_id).metadata())
                of_metadata_key.append(_seal(saved, secret, cluster_id))
        elif _covers_next_topic(current.union(history.get(saved.key_name, ())), saved, has_moved):
            in_force.add(saved.kek)
        if saved.kek not in used and (has_moved or not all(map(is_first_kek, used))):
            replaced.add(saved.kek)
    added = {ENVELOPES_NAME: msgpack.encode(of_topics)} if of_topics else {}
    return Envelopes(
        tuple(sorted(in_force)), tuple(of_metadata_key), added, tuple(sorted(replaced - in_force))
    )


def _current_keks(provider: BuiltInProvider, key_name: str) -> set[str]:
    """Returns the keyring's current KEK of a name, if it has one. A key service has no successors."""
    if provider.name == KeyringFile.name:
        with suppress(KeyGone, KeyRefused):
            return {provider.current_id(key_name)}
    return set()


def _covers_next_topic(keks: set[str], saved: SavedKek, has_moved: bool) -> bool:
    """`keks` are those that the node has had of this key name, whose first topic may be yet to come."""
    if not keks:
        return not (saved.successor or has_moved)
    return all(_is_successor(kek, saved, has_moved) for kek in keks)


def _is_successor(kek: str, saved: SavedKek, has_moved: bool) -> bool:
    """`has_moved` says that the node has left a keyring, so its present one is not the one it joined with."""
    if kek == saved.kek:
        return False  # The node has the saved keyring itself.
    if saved.successor:
        return kek == saved.successor
    return is_first_kek(kek) and not has_moved


def _unwrap_remote_keys(
    topics: Sequence[StoredTopic], provider: BuiltInProvider, cluster_id: str
) -> Iterator[tuple[UUID, list[bytes]]]:
    """Leaves out keys that are damaged or destroyed, which the node's own keyring would not open either."""
    for stored in (each for each in topics if each.remote_ids):
        try:
            keys = remote_keys_in(stored, provider, cluster_id)
        except KeyMismatch:
            continue
        except KeyGone:
            if provider.state(stored.wrapped.key_id) == "destroyed":
                continue
            raise
        yield stored.topic_id, [key.encoded() for key in keys]
        for key in keys:
            key.wipe()


def envelopes_in(files: Mapping[str, bytes]) -> dict[str, list[Envelope]]:
    """Returns the envelopes with remote keys of an uploaded key store, by key name."""
    if ENVELOPES_NAME not in files:
        return {}
    return msgpack.decode(files[ENVELOPES_NAME], type=dict[str, list[Envelope]])


def decode_remote_keys(content: bytes) -> dict[UUID, list[TopicKey]]:
    """Decodes the content of an envelope with remote keys."""
    encoded = msgpack.decode(content, type=dict[UUID, list[bytes]])
    return {topic_id: [decode_key(each) for each in keys] for topic_id, keys in encoded.items()}


def open_envelope(envelope: Envelope, provider: KeyProvider, cluster_id: str) -> bytes:
    """Blocks. Raises KeyProviderError, which is KeyGone if the provider lacks the saved KEK."""
    wrapped = WrappedKey(KeyringFile.name, envelope.kek, envelope.wrapped)
    private = X25519PrivateKey.from_private_bytes(provider.unwrap(wrapped, _context(cluster_id)))
    try:
        return _SUITE.decrypt(envelope.sealed, private, info=_INFO + cluster_id.encode())
    except InvalidTag:
        raise KeyMismatch(f"the keys for the saved KEK {envelope.kek} are damaged or were altered") from None


def _seal(saved: SavedKek, content: bytes, cluster_id: str) -> Envelope:
    recipient = X25519PublicKey.from_public_bytes(saved.public)
    sealed = _SUITE.encrypt(content, recipient, info=_INFO + cluster_id.encode())
    return Envelope(saved.kek, saved.wrapped, sealed)


def _context(cluster_id: str) -> dict[str, str]:
    return {"cluster": cluster_id, "purpose": "envelopes"}
