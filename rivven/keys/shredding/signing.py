"""Signs erasure certificates with a secret key of the key store, and keeps all its public keys.

Calls block. The private key is in memory only while something is signed.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from rivven.keys.public_keys import PublicKey
from rivven.keys.secrets import ERASURE_SIGNING, Secrets
from rivven.keys.shredding.certificate import (
    PENDING,
    CertificateRefused,
    certificate_of,
    completion_of,
    key_id_of,
    signed,
    signing_key_of,
    verify,
)
from rivven.keys.shredding.record import Erasure

_SEED_BYTES = 32


class ErasureSigning:
    """Signs certificates with the current key, created on first use. Thread-safe. Raises KeyProviderError."""

    def __init__(self, kept: Secrets, entropy: Callable[[int], bytes]) -> None:
        self._secrets = kept
        self._entropy = entropy
        self._lock = threading.Lock()
        """Without the lock, two first uses would each create a key through the same temporary file."""

    def certificate(self, erasure: Erasure) -> bytes:
        """Sign the certificate of a finished erasure. The public key is stored before this returns."""
        key, key_id = self._current_key()
        return certificate_of(erasure, key_id, key.sign)

    def signed(self, fields: dict[str, Any]) -> bytes:
        key, key_id = self._current_key()
        return signed(fields, key_id, key.sign)

    def completion(
        self, pending: bytes, certificate_id: str, completed_ms: int, destroyed: Collection[str]
    ) -> bytes:
        """Sign the completion of a pending certificate whose keys are all in `destroyed`. Raises
        CertificateRefused if no key of this key store signed it, so that unproven claims are never signed."""
        signed_with = signing_key_of(pending)
        pem = self._secrets.public.all(ERASURE_SIGNING).get(signed_with)
        if pem is None:
            raise CertificateRefused(
                f"the certificate was signed with key {signed_with[:80]},"
                " which is not in this node's key store"
            )
        fields = verify(pending, pem).fields
        if fields["state"] != PENDING:
            raise CertificateRefused("the certificate is not pending, so it cannot be completed")
        waiting = {key["key_id"] for key in fields["key_encryption_keys"] if not key["destroyed"]}
        if not waiting <= set(destroyed):
            raise CertificateRefused("the pending certificate names other keys than those that are destroyed")
        key, key_id = self._current_key()
        return completion_of(fields, certificate_id, completed_ms, key_id, key.sign)

    def public_keys(self) -> list[PublicKey]:
        """Returns the public keys that verify certificates: the current key first, then the former ones."""
        with self._lock:
            current = self._store_public_key(self._load())
            old = sorted(self._secrets.public.all(ERASURE_SIGNING).items())
        return [
            current,
            *(PublicKey(key, pem.decode("ascii"), False) for key, pem in old if key != current.key_id),
        ]

    def rotate(self) -> PublicKey:
        """Replaces the signing key and returns the new public key. The old public key is kept."""
        with self._lock:
            self._store_public_key(self._load())
            return self._store_public_key(_private_key(self._secrets.rotate(ERASURE_SIGNING, self._new_seed)))

    def _current_key(self) -> tuple[Ed25519PrivateKey, str]:
        """The current signing key and its id. Its public key is stored before anything is signed."""
        with self._lock:
            key = self._load()
            return key, self._store_public_key(key).key_id

    def _load(self) -> Ed25519PrivateKey:
        return _private_key(self._secrets.load_or_create(ERASURE_SIGNING, self._new_seed))

    def _store_public_key(self, key: Ed25519PrivateKey) -> PublicKey:
        public = key.public_key()
        pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        key_id = key_id_of(public.public_bytes_raw())
        if key_id not in self._secrets.public.all(ERASURE_SIGNING):
            self._secrets.public.keep(ERASURE_SIGNING, key_id, pem)
        return PublicKey(key_id, pem.decode("ascii"), True)

    def _new_seed(self) -> bytes:
        return self._entropy(_SEED_BYTES)


def _private_key(seed: bytes) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(seed)
