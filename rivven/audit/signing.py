"""The key that signs checkpoints, and the current and earlier public keys stored beside the log.

The key (PKCS 8, PEM) comes from the secret store and becomes a `Signer`. Its public key is appended to
``signing.pub`` (SubjectPublicKeyInfo, PEM, oldest first), so that lines signed before a rotation can still be
verified.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass, field
from typing import Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)

from rivven.audit.chain import Sign
from rivven.audit.sinks import SinkFailed
from rivven.log import framed_file
from rivven.log.files import Files

PUBLIC_NAME: Final = "signing.pub"
KEYS_MAX: Final = 1_000
"""The most public keys in a file, 113 bytes each: enough for weekly rotation over about twenty years."""
_PUBLIC_BYTES_MAX: Final = KEYS_MAX * 256
_PEM: Final = re.compile(rb"-----BEGIN PUBLIC KEY-----[^-]{1,400}-----END PUBLIC KEY-----\n?")


@dataclass(frozen=True, slots=True)
class Signer:
    """The key that signs the audit trail.

    `sign` makes Ed25519 signatures, and `key_id` names the key in signed lines.
    """

    key_id: str
    sign: Sign = field(repr=False)
    public_pem: bytes


def new_secret() -> bytes:
    """Generate an Ed25519 signing key, as PKCS 8 PEM for the secret store."""
    made = Ed25519PrivateKey.generate()
    return made.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def load_signer(secret: bytes) -> Signer:
    """Returns the signer of a stored key. An unreadable key raises SinkFailed and is never replaced, because
    a replacement would allow history to be forged."""
    try:
        key = load_pem_private_key(secret, None)
    except ValueError, TypeError:
        raise SinkFailed("the signing key is not a private key; restore it from a backup") from None
    if not isinstance(key, Ed25519PrivateKey):
        raise SinkFailed("the signing key is not an Ed25519 key")
    public = key.public_key()
    pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return Signer(key_id(public), lambda data: key.sign(data), pem)


def key_id(public: Ed25519PublicKey) -> str:
    """The first 16 hex digits of the SHA-256 of the raw public key."""
    return hashlib.sha256(public.public_bytes_raw()).hexdigest()[:16]


def public_keys(content: bytes) -> list[bytes]:
    """Each public key (PEM) of a file that holds one or several, in order. Raises ValueError."""
    found = _PEM.findall(content)
    if not found or b"".join(found).split() != content.split():
        raise ValueError("the file must hold public keys in PEM format, and nothing else")
    if len(found) > KEYS_MAX:
        raise ValueError(f"the file has more than {KEYS_MAX} public keys")
    return list(found)


def publish_public_key(files: Files, directory: str, signer: Signer) -> None:
    """Appends the signer's public key to the file of public keys beside the audit log, unless it is the last
    one there already.

    It blocks. Raises SinkFailed and OSError.
    """
    if not files.exists(directory):
        files.make_directory(directory)
    path = f"{directory}/{PUBLIC_NAME}"
    content = b""
    if files.exists(path):
        content = files.open(path, "read").read(_PUBLIC_BYTES_MAX, 0)
        try:
            if public_keys(content)[-1].split() == signer.public_pem.split():
                return
        except ValueError as error:
            raise SinkFailed(f"{path}: {error}") from None
    framed_file.replace(files, path, content + signer.public_pem)
