"""The secret that the nodes of a cluster share, and the keys that are derived from it."""

from __future__ import annotations

import base64
import os

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from rivven.config.cluster import ClusterConfig
from rivven.config.secrets import SecretReference

SECRET_BYTES = 32
"""The minimum size of a cluster secret. Anyone who reaches the peer port gets a certificate, against which
guesses of the secret can be tested offline.
"""

DISTINCT_BYTES_MIN = 16
"""The fewest distinct bytes in a secret, to catch placeholders. Random bytes fail with p < 10^-12."""


def new_secret() -> str:
    """A random cluster secret."""
    return base64.b64encode(os.urandom(SECRET_BYTES)).decode()


class Secret:
    """One cluster secret. Its `id` may be shown to anybody. Raises ValueError for a weak one."""

    def __init__(self, text: str) -> None:
        digits = "".join(text.split()).rstrip("=").replace("-", "+").replace("_", "/")
        try:
            self._bytes = base64.b64decode(digits + "=" * (-len(digits) % 4), validate=True)
        except ValueError:
            self._bytes = b""
        if len(self._bytes) < SECRET_BYTES or len(set(self._bytes)) < DISTINCT_BYTES_MIN:
            raise ValueError(
                f"the cluster secret is too weak: it must be at least {SECRET_BYTES} random bytes in base64"
            )
        self.id = self.key(b"rivven secret id 1")[:8].hex()

    def key(self, purpose: bytes) -> bytes:
        """Derives a key of 32 bytes for one purpose from the secret. It reveals nothing about the keys for
        other purposes.
        """
        return HKDF(SHA256(), 32, salt=None, info=purpose).derive(self._bytes)


def read_secrets(cluster: ClusterConfig) -> dict[str, Secret]:
    """The accepted secrets by id, the one in use first. Raises ValueError with a line for the operator."""
    found = [_read("cluster.secret", cluster.secret)]
    if cluster.accepted_secret is not None:
        found.append(_read("cluster.accepted_secret", cluster.accepted_secret))
    return {secret.id: secret for secret in found}


def _read(key: str, reference: SecretReference) -> Secret:
    try:
        return Secret(reference.reveal())
    except ValueError as error:
        raise ValueError(f"{key}: {error}") from None
