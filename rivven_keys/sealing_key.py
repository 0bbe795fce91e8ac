"""The key that seals a keyring, derived from its passphrase. `keyring` has the layout."""

from __future__ import annotations

import hmac

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from rivven_keys.keyring import KEY_BYTES, MAGIC, PassphraseCosts
from rivven_shared.extras import CLIENT_PACKAGES, importing


class SealingKey:
    """Argon2id of a passphrase. It can recognise that passphrase, but does not keep it."""

    def __init__(self, passphrase: str, costs: PassphraseCosts) -> None:
        with importing("passphrases", CLIENT_PACKAGES):
            from argon2.low_level import Type, hash_secret_raw

        self.costs = costs
        self._key = hash_secret_raw(
            passphrase.encode(), costs.salt, costs.passes, costs.memory_kib, costs.lanes, KEY_BYTES, Type.ID
        )
        self._fingerprint = self._fingerprint_of(passphrase)

    def is_of(self, passphrase: str) -> bool:
        """Whether it was derived from this passphrase. That costs no second derivation."""
        return hmac.compare_digest(self._fingerprint, self._fingerprint_of(passphrase))

    def seal(self, content: bytearray, nonce: bytes) -> bytes:
        head = self.costs.encode()
        return head + nonce + AESGCM(self._key).encrypt(nonce, bytes(content), MAGIC + head)

    def open(self, nonce: bytes, sealed: bytes) -> bytes:
        """Raises InvalidTag."""
        return AESGCM(self._key).decrypt(nonce, sealed, MAGIC + self.costs.encode())

    def _fingerprint_of(self, passphrase: str) -> bytes:
        return hmac.digest(self._key, passphrase.encode(), "sha256")
