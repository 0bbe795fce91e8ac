"""The key stores and trust stores of Java clients as PEM, which librdkafka and Python both read. Pure.

PEM, PKCS#12 and JKS are told apart by their content, as Java does it with the last two.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import textwrap
import warnings
from collections.abc import Sequence
from io import BytesIO
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import pkcs12

_PEM = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)
_JKS, _JCEKS, _DER_SEQUENCE = b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce", b"\x30"
_JKS_KEY_ENTRY = 1
_JKS_DIGEST_TEXT = b"Mighty Aphrodite"
"""The constant that JKS hashes between the password and the content for its integrity digest."""
_SHA1_BYTES = 20
_CONVERT = "`keytool -importkeystore -srckeystore OLD -destkeystore NEW -deststoretype PKCS12`"


class StoreError(ValueError):
    """A Java key store or trust store cannot be used. The message says what to do, and holds no secret."""


class WrongPassword(StoreError):
    def __init__(self) -> None:
        super().__init__("the store's password is missing or wrong")


class WrongKeyPassword(StoreError):
    def __init__(self) -> None:
        super().__init__("ssl.key.password is missing or wrong")


class ClientIdentity(NamedTuple):
    """A client's private key, unencrypted, and its certificate chain, as PEM."""

    key: str
    chain: str


def read_trust_store(content: bytes, password: str) -> str:
    """The certificates of a trust store. Raises StoreError."""
    if content.startswith(_JKS):
        certificates = [chain[0] for _, chain in _jks_entries(content, password) if chain]
    elif _is_pem(content):
        certificates = _pem_certificates(content)
    else:
        certificates = _pkcs12(content, password)[1]
    if not certificates:
        raise StoreError("the trust store holds no certificate: add the certificate authority's certificate")
    if all(each.subject != each.issuer for each in certificates):
        raise StoreError(
            "the trust store has no root certificate, which librdkafka needs: add the root authority's "
            "certificate"
        )
    return _as_pem(certificates)


def read_key_store(content: bytes, password: str, key_password: str) -> ClientIdentity:
    """The key of a key store with its certificates. Raises StoreError."""
    key = None
    if content.startswith(_JKS):
        entries = [(sealed, chain) for sealed, chain in _jks_entries(content, password) if sealed]
        if len(entries) > 1:
            raise StoreError(f"the key store holds several keys: copy one with {_CONVERT} and -srcalias NAME")
        for sealed, chain in entries:
            key, certificates = _jks_key(sealed, key_password or password), chain
    elif _is_pem(content):
        key, certificates = _pem_key(content, key_password or password), _pem_certificates(content)
    else:
        key, certificates = _pkcs12(content, password or key_password)
    if key is None:
        raise StoreError("the key store holds no private key: it needs the client's key and its certificate")
    return ClientIdentity(
        _key_as_pem(key, serialization.NoEncryption()), _as_pem(_chain_of(key, certificates))
    )


def encrypted_key(pem: str, password: str) -> str:
    """Returns a client's private key as PEM, encrypted with a password."""
    key = serialization.load_pem_private_key(pem.encode(), None)
    return _key_as_pem(key, serialization.BestAvailableEncryption(password.encode()))


def _chain_of(key: PrivateKeyTypes, certificates: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """The key's certificate and those that signed it. A store may hold others, and in any order."""
    chain = [each for each in certificates if each.public_key() == key.public_key()][:1]
    if not chain:
        raise StoreError("the key store holds no certificate of its key: add the certificate")
    while signers := [
        each for each in certificates if each.subject == chain[-1].issuer and each not in chain
    ]:
        chain.append(signers[0])
    return chain


def _as_pem(certificates: Sequence[x509.Certificate]) -> str:
    return b"".join(each.public_bytes(serialization.Encoding.PEM) for each in certificates).decode()


def _key_as_pem(key: PrivateKeyTypes, encryption: serialization.KeySerializationEncryption) -> str:
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(serialization.Encoding.PEM, form, encryption).decode()


# -- PEM -----------------------------------------------------------------------------------------------------


def _is_pem(content: bytes) -> bool:
    return b"-----BEGIN " in content


def _pem_blocks(content: bytes, kind: str) -> list[bytes]:
    """Returns the PEM blocks of a kind, re-wrapped, because a properties file joins a value's lines."""
    blocks = []
    for label, body in _PEM.findall(content.decode("latin-1")):
        if label.endswith(kind):
            if ":" not in body:  # OpenSSL's old encrypted keys have header lines, which must stay.
                body = "\n" + textwrap.fill("".join(body.split()), 64) + "\n"
            blocks.append(f"-----BEGIN {label}-----{body}-----END {label}-----\n".encode("latin-1"))
    return blocks


def _pem_certificates(content: bytes) -> list[x509.Certificate]:
    try:
        return [x509.load_pem_x509_certificate(block) for block in _pem_blocks(content, "CERTIFICATE")]
    except ValueError:
        raise StoreError("a certificate in the store is damaged: copy the file anew") from None


def _pem_key(content: bytes, password: str) -> PrivateKeyTypes | None:
    for block in _pem_blocks(content, "PRIVATE KEY"):
        encrypted = b"ENCRYPTED " in block or b",ENCRYPTED" in block
        try:
            return serialization.load_pem_private_key(block, password.encode() if encrypted else None)
        except ValueError, TypeError, UnsupportedAlgorithm:
            raise (
                WrongKeyPassword()
                if encrypted
                else StoreError("the store's private key is damaged: copy the file anew")
            ) from None
    return None


# -- PKCS#12 -------------------------------------------------------------------------------------------------


def _pkcs12(content: bytes, password: str) -> tuple[PrivateKeyTypes | None, list[x509.Certificate]]:
    if content.startswith(_JCEKS):
        raise StoreError(f"a store in JCEKS format cannot be read: convert it with {_CONVERT}")
    if not content.startswith(_DER_SEQUENCE):
        raise StoreError("the store must be PEM, PKCS#12 or JKS")
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # These concern encodings that Java and OpenSSL accept.
            key, own, others = pkcs12.load_key_and_certificates(content, password.encode() or None)
    except (ValueError, UnsupportedAlgorithm) as error:
        if "deserialize" in str(error):
            raise StoreError("the store is damaged, or is not PEM, PKCS#12 or JKS: copy it anew") from None
        raise WrongPassword from None
    return key, [own, *others] if own else others


# -- JKS -----------------------------------------------------------------------------------------------------


def _jks_entries(content: bytes, password: str) -> list[tuple[bytes, list[x509.Certificate]]]:
    """Parses a JKS store, and returns each entry's encrypted key and its certificates.

    The key is empty for a trusted certificate. Like Java, this checks the store's digest only when there is a
    password.
    """
    body, digest = content[:-_SHA1_BYTES], content[-_SHA1_BYTES:]
    if password and not hmac.compare_digest(digest, _sha1(password, _JKS_DIGEST_TEXT + body)):
        raise WrongPassword
    stream = BytesIO(body[len(_JKS) :])

    def number(size: int) -> int:
        if len(read := stream.read(size)) < size:
            raise ValueError
        return int.from_bytes(read)

    def certificate() -> x509.Certificate:
        if version > 1:
            stream.read(number(2))  # its type, which is X.509
        return x509.load_der_x509_certificate(stream.read(number(4)))

    entries = []
    try:
        version = number(4)
        for _ in range(number(4)):
            has_key = number(4) == _JKS_KEY_ENTRY
            stream.read(number(2) + 8)  # the alias and the time
            sealed = stream.read(number(4)) if has_key else b""
            entries.append((sealed, [certificate() for _ in range(number(4) if has_key else 1)]))
    except ValueError:
        raise StoreError("the JKS store is damaged: copy it anew") from None
    return entries


def _jks_key(sealed: bytes, password: str) -> PrivateKeyTypes:
    """Decrypts a JKS key: a salt, the key XORed with a hash chain of the password, and a checksum."""
    try:
        _algorithm, rest = _der_value(_der_value(sealed)[0])
        data = _der_value(rest)[0]
        block, cipher, check = data[:_SHA1_BYTES], data[_SHA1_BYTES:-_SHA1_BYTES], data[-_SHA1_BYTES:]
        pad = b""
        while len(pad) < len(cipher):
            block = _sha1(password, block)
            pad += block
        plain = bytes(left ^ right for left, right in zip(cipher, pad, strict=False))
        if hmac.compare_digest(check, _sha1(password, plain)):
            return serialization.load_der_private_key(plain, None)
    except ValueError, IndexError, UnsupportedAlgorithm:
        raise StoreError(
            f"the store's private key cannot be read: convert the store with {_CONVERT}"
        ) from None
    raise WrongKeyPassword


def _der_value(data: bytes) -> tuple[bytes, bytes]:
    """Splits DER bytes into the content of their first value and the bytes after that value."""
    start, size = 2, data[1]
    if size & 0x80:
        start += size & 0x7F
        size = int.from_bytes(data[2:start])
    return data[start : start + size], data[start + size :]


def _sha1(password: str, data: bytes) -> bytes:
    return hashlib.sha1(password.encode("utf-16-be") + data, usedforsecurity=False).digest()
