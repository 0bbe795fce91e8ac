"""The keys of one topic in memory, and how data keys are wrapped under them. Pure but for the entropy given.

Each segment is encrypted with a data key of its own, which the segment's header holds wrapped (encrypted)
under a key of the ring.

    ring        version u8 = 1 | number of keys u8 | for each, oldest first: key id 16, key 32

The provider wraps the whole ring, so that one call opens a topic. A data key is wrapped with AES-256-GCM
under the topic's newest key whatever the segment's own algorithm is; associated data is the header's binding,
so that a header moved to another segment does not open.

Remote keys, which all replicas of a tiered topic share, stand first, so that none is ever the newest.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Iterable, Sequence
from typing import Final
from uuid import UUID

from rivven.keys.key_store import KEYS_MAX
from rivven.log.encryption.sealing import (
    ALGORITHMS,
    DATA_KEY_BYTES,
    INCARNATION_BYTES,
    KEY_ID_BYTES,
    NONCE_BYTES,
    WRAPPED_KEY_BYTES,
    DataKey,
    KeyUnavailable,
    SegmentHeader,
    segment_sealer,
)
from rivven_keys.provider import KeyMismatch, KeyRefused

_VERSION: Final = 1
_WRAPPING: Final = ALGORITHMS["aes-256-gcm"]

Entropy = Callable[[int], bytes]


class TopicKey:
    """One key of a topic."""

    __slots__ = ("_aead", "_secret", "key_id")

    def __init__(self, key_id: bytes, secret: bytearray) -> None:
        self.key_id = key_id
        self._secret = secret
        self._aead = DataKey(bytes(secret), _WRAPPING)

    def wrap(self, data_key: bytearray, nonce: bytes, binding: bytes) -> bytes:
        """Wrap a data key for a segment's header."""
        wrapped = bytearray(WRAPPED_KEY_BYTES)
        wrapped[:NONCE_BYTES] = nonce
        self._aead.seal(nonce, data_key, binding, memoryview(wrapped)[NONCE_BYTES:])
        return bytes(wrapped)

    def unwrap(self, header: SegmentHeader) -> bytearray:
        """Decrypt the data key in a segment's header. The caller must zero it after use. Raises
        FrameRefused.
        """
        wrapped = memoryview(header.wrapped_key)
        return bytearray(self._aead.open(wrapped[:NONCE_BYTES], wrapped[NONCE_BYTES:], header.binding))

    def tag(self, message: bytes) -> bytes:
        """Returns the HMAC that authenticates a manifest in the bucket. Its key is derived from this topic
        key.
        """
        return hmac.digest(hmac.digest(self._secret, b"rivven manifest 1", "sha256"), message, "sha256")

    def rewrapped(self, header: SegmentHeader, data_key: bytearray, entropy: Entropy) -> SegmentHeader:
        """Returns `header` with its data key wrapped under this key. Zeroes the `data_key` buffer."""
        wrapped = self.wrap(data_key, entropy(NONCE_BYTES), header.binding)
        data_key[:] = bytes(len(data_key))
        return header._replace(topic_key_id=self.key_id, wrapped_key=wrapped)

    def copy(self) -> TopicKey:
        """Returns an independent copy, which stays usable after this key is wiped."""
        return TopicKey(self.key_id, bytearray(self._secret))

    def encoded(self) -> bytes:
        """Returns this key as bytes, in the form in which it is stored among the topic's keys
        (`TopicKeyring.encode`).
        """
        return self.key_id + bytes(self._secret)

    def wipe(self) -> None:
        """Overwrite the key in memory."""
        self._secret[:] = bytes(len(self._secret))


class TopicKeyring:
    """All keys of one topic. Immutable, so any thread may read it; a change makes a new ring."""

    __slots__ = ("_by_id", "keys", "remote_ids")

    def __init__(self, keys: Sequence[TopicKey], remote_ids: Iterable[bytes] = ()) -> None:
        self.keys = tuple(keys)
        self._by_id = {key.key_id: key for key in self.keys}
        self.remote_ids = tuple(key_id for key_id in remote_ids if key_id in self._by_id)

    def remote(self, key_id: bytes) -> TopicKey | None:
        """Returns a remote key by id, or None. Only remote keys are sent to peers or sign manifests."""
        return self._by_id[key_id] if key_id in self.remote_ids else None

    @property
    def newest(self) -> TopicKey:
        """The topic key that wraps the data keys of new segments."""
        return self.keys[-1]

    @property
    def key_ids(self) -> tuple[bytes, ...]:
        return tuple(key.key_id for key in self.keys)

    def encode(self) -> bytes:
        """Returns all the topic's keys as bytes, for the key provider to wrap."""
        return b"".join((bytes((_VERSION, len(self.keys))), *(key.encoded() for key in self.keys)))

    def renewed(self, entropy: Entropy) -> TopicKeyring:
        """Returns a copy of the topic's keys with a newly generated key added. Raises KeyRefused if there are
        too many.
        """
        return TopicKeyring([*self._copy_keys_for_append(), _new_key(entropy)], self.remote_ids)

    def with_remote(self, key: TopicKey) -> TopicKeyring:
        """Returns a copy of the topic's keys with a key for the bucket's objects added. Raises KeyRefused if
        there are too many.
        """
        return TopicKeyring([key.copy(), *self._copy_keys_for_append()], (key.key_id, *self.remote_ids))

    def _copy_keys_for_append(self) -> list[TopicKey]:
        if len(self.keys) >= KEYS_MAX:
            raise KeyRefused(
                f"segments of the topic use {KEYS_MAX} keys already, which is the limit: re-encrypt it first"
            )
        return [key.copy() for key in self.keys]

    def without(self, key_ids: Iterable[bytes]) -> TopicKeyring:
        """Returns a copy of the topic's keys without the given ones. The newest key always stays."""
        gone = set(key_ids) - {self.newest.key_id}
        return TopicKeyring([key.copy() for key in self.keys if key.key_id not in gone], self.remote_ids)

    def create(
        self, topic_id: UUID, partition: int, algorithm: int, entropy: Entropy
    ) -> tuple[SegmentHeader, DataKey]:
        """Generate the data key of a new segment. Returns the segment's header, which has that key wrapped,
        and the cipher.
        """
        newest = self.newest
        header = SegmentHeader(
            algorithm,
            topic_id,
            partition,
            entropy(INCARNATION_BYTES),
            newest.key_id,
            bytes(WRAPPED_KEY_BYTES),
        )
        secret = bytearray(entropy(DATA_KEY_BYTES))
        wrapped = newest.wrap(secret, entropy(NONCE_BYTES), header.binding)
        sealer = segment_sealer(bytes(secret), algorithm)
        secret[:] = bytes(DATA_KEY_BYTES)
        return header._replace(wrapped_key=wrapped), sealer

    def data_key(self, header: SegmentHeader) -> bytearray:
        """Decrypt the data key in a segment's header. The caller must zero it after use. Raises
        KeyUnavailable or FrameRefused.
        """
        key = self._by_id.get(header.topic_key_id)
        if key is None:
            raise KeyUnavailable(f"topic {header.topic_id} has no key {header.topic_key_id.hex()} any more")
        return key.unwrap(header)

    def wipe(self) -> None:
        """Overwrite every key in memory."""
        for key in self.keys:
            key.wipe()


def new_ring(entropy: Entropy) -> TopicKeyring:
    """Generates a topic's first key, and returns it as the topic's set of keys (`TopicKeyring`)."""
    return TopicKeyring([_new_key(entropy)])


def new_remote_key(number: int, entropy: Entropy) -> TopicKey:
    """Generate a key for a topic's objects in the bucket. Its id begins with `number`, the key's
    generation.
    """
    return TopicKey(number.to_bytes(4, "big") + entropy(KEY_ID_BYTES - 4), bytearray(entropy(DATA_KEY_BYTES)))


def decode_ring(content: bytes, key_ids: tuple[bytes, ...], remote_ids: Iterable[bytes] = ()) -> TopicKeyring:
    """Decodes a topic's unwrapped keys, and checks them against the key file's `key_ids`. Raises
    KeyMismatch.
    """
    size = KEY_ID_BYTES + DATA_KEY_BYTES
    if len(content) < 2 or content[0] != _VERSION or len(content) != 2 + content[1] * size:
        raise KeyMismatch("the unwrapped data holds no topic keys of a format this version reads")
    parts = [content[at : at + size] for at in range(2, len(content), size)]
    ring = TopicKeyring([decode_key(part) for part in parts], remote_ids)
    if ring.key_ids != key_ids:
        ring.wipe()
        raise KeyMismatch("the wrapped topic keys are not those that the file names")
    return ring


def decode_key(encoded: bytes) -> TopicKey:
    """The inverse of `TopicKey.encoded`. Raises KeyMismatch."""
    if len(encoded) != KEY_ID_BYTES + DATA_KEY_BYTES:
        raise KeyMismatch("the encoded topic key has the wrong length")
    return TopicKey(encoded[:KEY_ID_BYTES], bytearray(encoded[KEY_ID_BYTES:]))


def _new_key(entropy: Entropy) -> TopicKey:
    return TopicKey(entropy(KEY_ID_BYTES), bytearray(entropy(DATA_KEY_BYTES)))
