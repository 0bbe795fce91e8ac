"""Derives the keys that sign a tenant's tokens from one secret, the tenant's number and a generation.

Every node that has the secret derives the same keys, and none is stored. A tenant number is never reused, so
a recreated tenant has other keys.
"""

from __future__ import annotations

import base64
import hashlib
import json

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

ALGORITHM = "EdDSA"


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def derive_key(secret: bytes, purpose: str) -> bytes:
    """Derives an independent 32-byte key for `purpose` from the secret, with HKDF-SHA256."""
    return HKDF(SHA256(), 32, salt=None, info=f"rivven token-signing 1 {purpose}".encode()).derive(secret)


class TenantKey:
    """One Ed25519 key. Its `kid` is its thumbprint (RFC 7638), which does not reveal the generation."""

    def __init__(self, seed: bytes) -> None:
        self._private = Ed25519PrivateKey.from_private_bytes(seed)
        self._public = self._private.public_key()
        members = {"crv": "Ed25519", "kty": "OKP", "x": base64url(self._public.public_bytes_raw())}
        self.kid = base64url(hashlib.sha256(json.dumps(members, separators=(",", ":")).encode()).digest())
        self.jwk = members | {"kid": self.kid, "alg": ALGORITHM, "use": "sig"}

    def sign(self, data: bytes) -> bytes:
        return self._private.sign(data)

    def verifies(self, data: bytes, signature: bytes) -> bool:
        try:
            self._public.verify(signature, data)
        except InvalidSignature:
            return False
        return True


class TenantKeySet:
    """A tenant's valid signing keys: the previous one unless it was dropped, the current one, and the next.

    The next key is accepted too, because another node may have learnt of a rotation earlier.
    """

    def __init__(self, secret: bytes, tenant: int | str, current: int, oldest: int) -> None:
        keys = [TenantKey(derive_key(secret, f"{tenant!r} {each}")) for each in range(oldest, current + 2)]
        self.current = keys[-2]
        self.by_kid = {key.kid: key for key in keys}
