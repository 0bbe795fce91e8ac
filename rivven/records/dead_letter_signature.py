"""Signs the headers that the broker adds to a dead letter, so that masking can tell them from a producer's
headers with the same names.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable

SEAL_HEADER = "rivven.dlq.seal"


def signing_key(secret: bytes, namespace: str) -> bytes:
    """Derives the key that signs a namespace's dead letters.

    It differs from the key for masking tokens, because a producer can get the token of any text, and could
    then forge a signature.
    """
    return hmac.digest(secret, b"rivven letter-seal 1 " + namespace.encode(), "sha256")


def sign_headers(key: bytes, headers: Iterable[tuple[bytes, bytes | None]]) -> bytes:
    """Returns the HMAC of these headers. It is the value of the header `rivven.dlq.seal`, which follows
    them.
    """
    parts = (part for header in headers for part in header)
    text = b"".join(b"-" if part is None else b"%d:%s" % (len(part), part) for part in parts)
    return hmac.digest(key, text, "sha256")[:16].hex().encode()
