"""The interface to the keys of a partition's remote objects, and the format of a manifest's signed head. No
I/O.

    signed head    "RVRS" | id of the remote key 16 | HMAC-SHA-256 32 | the head

The head holds the digest of every page and footer, so its signature covers the whole manifest.

The *remote key* is the topic's key for its data in the bucket. It signs the head, and wraps each segment's
data key.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from typing import Final, Protocol
from uuid import UUID

from rivven.log.encryption.sealing import KEY_ID_BYTES, KeyUnavailable, Sealer, SegmentHeader
from rivven.remote.bucket import Altered

_MAGIC: Final = b"RVRS"
_TAG_AT: Final = len(_MAGIC) + KEY_ID_BYTES
_HEAD_AT: Final = _TAG_AT + 32

Tag = Callable[[bytes], bytes]
"""A function that returns the HMAC of a message under one remote key."""


class RetiredSigner(Altered):
    """A manifest is signed with a key that a re-encryption has since destroyed, so nobody can read it."""


class PieceKeys(Protocol):
    """The keys of one partition's objects. KeyUnavailable means retry later; its message gives the cause."""

    async def admit(self, header: SegmentHeader | None) -> bytes:
        """Checks that a segment with this encryption header may be uploaded. Call it before each upload.

        Returns the header to store in the manifest, with its data key wrapped by the topic's key for remote
        data. For an unencrypted segment `header` is None, and the result is empty.
        """

    async def sign(self, content: bytes) -> bytes:
        """Returns the encoded manifest head in its stored form, signed if the partition has keys."""

    async def verify(self, stored: bytes) -> bytes:
        """Checks and strips the signature of a manifest's head. Raises Altered if it is wrong, or required
        but absent.
        """

    def sealer(self, header: SegmentHeader) -> Sealer:
        """Returns the cipher that decrypts an uploaded piece with this encryption header. Never blocks. May
        raise FrameRefused.
        """


class NoKeys:
    """Implements `PieceKeys` for unencrypted logs only."""

    async def admit(self, header: SegmentHeader | None) -> bytes:
        if header is not None:
            raise KeyUnavailable("an encrypted segment cannot be uploaded without the topic's remote key")
        return b""

    async def sign(self, content: bytes) -> bytes:
        return content

    async def verify(self, stored: bytes) -> bytes:
        if signer_of(stored) is not None:
            raise KeyUnavailable("the manifest is signed, and this node has no keys to verify it")
        return stored

    def sealer(self, header: SegmentHeader) -> Sealer:
        raise KeyUnavailable("the object in the bucket is encrypted, and this node has no keys")


def sign_head(content: bytes, topic_id: UUID, partition: int, key_id: bytes, tag: Tag) -> bytes:
    """Returns a manifest head with its signature, which binds the head to its topic and partition."""
    return b"".join((_MAGIC, key_id, tag(topic_id.bytes + partition.to_bytes(4, "big") + content), content))


def signer_of(stored: bytes) -> bytes | None:
    """The id of the key that a manifest's head claims to be signed with, or None if it is unsigned."""
    return stored[len(_MAGIC) : _TAG_AT] if stored.startswith(_MAGIC) else None


def strip_signature(stored: bytes) -> bytes:
    """Strips the signature from a manifest's head without verifying it, for callers that have no keys and
    only report.
    """
    return stored if signer_of(stored) is None else stored[_HEAD_AT:]


def verify_head(stored: bytes, topic_id: UUID, partition: int, tag: Tag) -> bytes:
    """Verifies the signature of a manifest's head and returns its content. `tag` must use the key that the
    signature names. Raises Altered.
    """
    content = stored[_HEAD_AT:]
    if not hmac.compare_digest(
        sign_head(content, topic_id, partition, signer_of(stored) or b"", tag), stored
    ):
        raise Altered("the signature of the manifest does not match")
    return content
