"""The seal by which a mask tells the broker's headers of a dead letter from a producer's with equal names."""

from __future__ import annotations

import hmac
from collections.abc import Iterable

SEAL_HEADER = "rivven.dlq.seal"


def seal_key(secret: bytes, namespace: str) -> bytes:
    """Differs from the key of tokens, because a producer can get the token of any text."""
    return hmac.digest(secret, b"rivven letter-seal 1 " + namespace.encode(), "sha256")


def seal_of(key: bytes, headers: Iterable[tuple[bytes, bytes | None]]) -> bytes:
    """The value of the last header, for all before it."""
    parts = (part for header in headers for part in header)
    text = b"".join(b"-" if part is None else b"%d:%s" % (len(part), part) for part in parts)
    return hmac.digest(key, text, "sha256")[:16].hex().encode()
