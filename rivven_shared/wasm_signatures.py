"""Signatures of Wasm modules, and the signed statements that they are made of. Pure.

A statement is the text `KEY_ID.SIGNATURE.JSON`. Its Ed25519 signature also covers a domain, so one kind of
statement never passes for another. The id only chooses among the keys that the caller trusts: no key is ever
taken from what is being verified. Keys are their raw 32 bytes.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from rivven_shared.varints import uvarint

VENDOR_SECTION: Final = b"rivven.signature"
CLUSTER_SECTION: Final = b"rivven.cluster.signature"

MODULE_BYTES_MAX: Final = 16 << 20
"""The size limit of a module without its signatures.

Limit (Admin API): code of a Wasm module, in bytes. Refusal: 413 or 422.
"""
SIGNATURE_BYTES_MAX: Final = 1_024
"""The size limit of one signature in a Wasm module.

Limit (Admin API): a signature of a Wasm module, in bytes. Refusal: 422.
"""

FILE_BYTES_MAX: Final = MODULE_BYTES_MAX + 2 * SIGNATURE_BYTES_MAX
"""The size limit of a Wasm module's file, including its signatures.

Limit (Admin API): a Wasm module with its signatures, in bytes. Refusal: 413.
"""

SECTIONS_MAX: Final = 1_000
"""The most sections that a Wasm module may have.

Limit (Admin API): sections of a Wasm module. Refusal: 422.
"""

TOO_LARGE: Final = f"the module is larger than {MODULE_BYTES_MAX >> 20} MiB"

_HEADER: Final = b"\0asm\1\0\0\0"
_STATEMENT: Final = re.compile(r"([0-9a-f]{32})\.([0-9a-f]{128})\.(\{[ -~]*\})")
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_PRIME: Final = 2**255 - 19


class SignatureRefused(ValueError):
    """A module, statement or key cannot be used. The message is one line."""


class SignedModule(NamedTuple):
    """A Wasm module with the name, version and digest that its signatures state. `code` is the module without
    the signatures, and `vendor` is the id of the vendor's key.
    """

    name: str
    version: int
    sha256: str
    vendor: str
    code: bytes


class ModuleParts(NamedTuple):
    """A module and its statements, none of them verified. A missing statement is empty."""

    code: bytes
    of_vendor: str
    of_cluster: str


# -- keys ----------------------------------------------------------------------------------------------------


def private_key(pem: bytes, password: bytes | None = None) -> bytes:
    """Read a key as `openssl genpkey -algorithm ed25519` writes it."""
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        if isinstance(key := serialization.load_pem_private_key(pem, password), Ed25519PrivateKey):
            return key.private_bytes_raw()
    if not password and b"ENCRYPTED" in pem:
        raise SignatureRefused("the key needs its password: give --key-password-file")
    raise SignatureRefused("that is no private Ed25519 key in PEM" + ", or a wrong password" * bool(password))


def public_key(pem: bytes | str) -> bytes:
    """Read one key as `openssl pkey -pubout` writes it."""
    data = pem.encode(errors="replace") if isinstance(pem, str) else pem
    with suppress(ValueError, UnsupportedAlgorithm):
        key = serialization.load_pem_public_key(data)
        alone = data.count(b"-----BEGIN") == 1
        if alone and isinstance(key, Ed25519PublicKey) and not _has_small_order(key.public_bytes_raw()):
            return key.public_bytes_raw()
    raise SignatureRefused("the key file does not hold exactly one public Ed25519 key in PEM")


def _has_small_order(key: bytes) -> bool:
    """Whether an Ed25519 key has small order: anybody can sign for it, yet OpenSSL accepts it.

    The last factor in the test is zero for the points of order 8.
    """
    y = int.from_bytes(key, "little") % 2**255
    return y * (y**2 - 1) * (121665 * y**4 - 121666 * (2 * y**2 - 1)) % _PRIME == 0


def public_key_of(private: bytes) -> bytes:
    return Ed25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()


def public_pem(key: bytes) -> str:
    form = serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    return Ed25519PublicKey.from_public_bytes(key).public_bytes(*form).decode()


def private_pem(private: bytes) -> str:
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return Ed25519PrivateKey.from_private_bytes(private).private_bytes(*form).decode()


def key_id(key: bytes) -> str:
    return hashlib.sha256(key).hexdigest()[:32]


# -- statements ----------------------------------------------------------------------------------------------


def sign_statement(private: bytes, domain: str, claims: Mapping[str, Any]) -> str:
    text = json.dumps(claims, sort_keys=True, separators=(",", ":"))
    signature = Ed25519PrivateKey.from_private_bytes(private).sign(_message(domain, text))
    return f"{key_id(public_key_of(private))}.{signature.hex()}.{text}"


def verify_statement(statement: str, domain: str, keys: Iterable[bytes]) -> dict[str, Any]:
    """Verify that one of `keys` has signed a statement for this domain, and return the statement's JSON
    claims.
    """
    found = _STATEMENT.fullmatch(statement)
    if found is None:
        raise SignatureRefused(f"the {domain}'s signature is malformed")
    signer, signature, text = found.groups()
    key = next((key for key in keys if key_id(key) == signer), None)
    if key is None:
        raise SignatureRefused(f"the {domain}'s signature is by the key {signer}, which is not trusted")
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(bytes.fromhex(signature), _message(domain, text))
        return dict(json.loads(text))
    except InvalidSignature, ValueError, RecursionError:
        raise SignatureRefused(f"the {domain}'s signature does not verify") from None


def _message(domain: str, text: str) -> bytes:
    return f"rivven {domain} 1\0{text}".encode()


def sign_key_succession(private: bytes, successor: bytes) -> str:
    """Returns a statement, signed with a cluster's old key, that names the public key which replaces it."""
    return sign_statement(private, "succession", {"key": successor.hex()})


def trusted_keys(pinned: Iterable[bytes], successions: Iterable[str]) -> list[bytes]:
    """Returns the trusted public keys: the `pinned` ones, and each successor that a trusted key has named in
    one of the signed `successions`, which are given oldest first.
    """
    keys = list(pinned)
    for statement in successions:
        # It may be signed by a key older than the pinned one.
        with suppress(ValueError, KeyError, TypeError):
            keys.append(bytes.fromhex(verify_statement(statement, "succession", keys)["key"]))
    return list(dict.fromkeys(keys))


# -- modules -------------------------------------------------------------------------------------------------


def sign_module(data: bytes, private: bytes, name: str, version: int) -> bytes:
    """The module with the vendor's signature, which replaces any signatures that it had."""
    _check_name(name, version)
    code = split(data).code
    claims = {"name": name, "version": version, "sha256": hashlib.sha256(code).hexdigest()}
    return code + section(VENDOR_SECTION, sign_statement(private, "vendor", claims))


def verify_vendor(parts: ModuleParts, vendors: Iterable[bytes]) -> SignedModule:
    if not parts.of_vendor:
        raise SignatureRefused("the module is not signed; sign it with: rivven wasm sign")
    return _check_module_digest(parts, verify_statement(parts.of_vendor, "vendor", vendors))


def countersignature(
    private: bytes, name: str, version: int, sha256: str, of_vendor: str, cluster_id: str, realm: str
) -> bytes:
    """Sign a Wasm module with the cluster's key. Returns the two custom sections to append to its code: the
    vendor's statement, and the cluster's, which includes the vendor's.
    """
    claims = {"name": name, "version": version, "sha256": sha256, "vendor": of_vendor}
    of_cluster = sign_statement(private, "cluster", {**claims, "cluster": cluster_id, "realm": realm})
    return section(VENDOR_SECTION, of_vendor) + section(CLUSTER_SECTION, of_cluster)


def verify_module(data: bytes, keys: Iterable[bytes], cluster_id: str, realm: str) -> SignedModule:
    """Verifies that the cluster has countersigned a Wasm module with one of its `keys`.

    `realm` is the tenant or namespace for which it must be signed, and is empty outside tenants.
    """
    parts = split(data)
    if not parts.of_cluster:
        raise SignatureRefused("the module is not countersigned by a cluster")
    claims = verify_statement(parts.of_cluster, "cluster", keys)
    if claims.get("cluster") != cluster_id:
        raise SignatureRefused("the module is meant for another cluster")
    if claims.get("realm") != realm:
        raise SignatureRefused("the module is meant for another tenant or namespace")
    if claims.get("vendor") != parts.of_vendor:
        raise SignatureRefused("the vendor's signature is not the one that the cluster has countersigned")
    return _check_module_digest(parts, claims)


def _check_module_digest(parts: ModuleParts, claims: dict[str, Any]) -> SignedModule:
    digest = hashlib.sha256(parts.code).hexdigest()
    if claims.get("sha256") != digest:
        raise SignatureRefused("the module was altered after it was signed")
    _check_name(claims.get("name"), claims.get("version"))
    return SignedModule(claims["name"], claims["version"], digest, parts.of_vendor[:32], parts.code)


def _check_name(name: object, version: object) -> None:
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise SignatureRefused(
            "a module's name must be a letter or digit, followed by up to 99 of A-Z a-z 0-9 . _ -"
        )
    if type(version) is not int or not 0 < version < 2**31:
        raise SignatureRefused(f"a module's version must be a whole number from 1 to {2**31 - 1}")


def section(name: bytes, statement: str) -> bytes:
    """Encodes a signed statement as a custom section of a Wasm module."""
    content = uvarint(len(name)) + name + statement.encode("latin-1")
    return b"\0" + uvarint(len(content)) + content


def split(data: bytes) -> ModuleParts:
    """Splits a module into code and signatures, which must come last, vendor first, minimally encoded.

    Other sections may have padded sizes, as Go's linker writes them, because the digest covers those.
    """
    if len(data) > FILE_BYTES_MAX:
        raise SignatureRefused(TOO_LARGE)
    if not data.startswith(_HEADER):
        raise SignatureRefused("the file is not a WebAssembly module of version 1 in binary form")
    statements: dict[bytes, str] = {}
    code_end = end = len(_HEADER)
    sections = 0
    while (start := end) < len(data):
        at, end = _read_sized_span(data, start + 1, len(data))
        name = b""
        if data[start] == 0:
            name_start, at = _read_sized_span(data, at, end)
            name = data[name_start : min(at, name_start + len(CLUSTER_SECTION) + 1)]
        if name in (VENDOR_SECTION, CLUSTER_SECTION):
            if [*statements, name] != [VENDOR_SECTION, CLUSTER_SECTION][: len(statements) + 1]:
                raise SignatureRefused(f"the section {name.decode()} is there twice, or out of order")
            text = statements[name] = data[at:end].decode("latin-1")
            if not text or end - start > SIGNATURE_BYTES_MAX or section(name, text) != data[start:end]:
                raise SignatureRefused(f"the section {name.decode()} is malformed")
        elif statements:
            raise SignatureRefused("the module was altered: a section follows its signature")
        else:
            code_end, sections = end, sections + 1
            if sections > SECTIONS_MAX:
                raise SignatureRefused(f"the module has more than {SECTIONS_MAX} sections")
    if code_end > MODULE_BYTES_MAX:
        raise SignatureRefused(TOO_LARGE)
    of_vendor, of_cluster = statements.get(VENDOR_SECTION, ""), statements.get(CLUSTER_SECTION, "")
    return ModuleParts(data[:code_end], of_vendor, of_cluster)


def _read_sized_span(data: bytes, at: int, limit: int) -> tuple[int, int]:
    """Reads a LEB128 size at `at`, and returns the start and end of the bytes that it covers."""
    size = 0
    for count, byte in enumerate(data[at : min(at + 5, limit)], 1):
        size |= (byte & 0x7F) << 7 * (count - 1)
        if byte < 0x80:
            if at + count + size > limit:
                break
            return at + count, at + count + size
    raise SignatureRefused(
        f"the module is cut off or altered: the size field at byte {at} is invalid or reaches beyond the end"
    )
