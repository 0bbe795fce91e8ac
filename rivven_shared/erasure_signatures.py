"""Verifies the signature of an erasure certificate, for the broker and for the client.

A certificate is one JSON object; its signature is Ed25519 over the canonical form of the object without the
field ``signature``: keys sorted, no white space, ASCII with escapes (``jq -acSj 'del(.signature)'``). See
docs/internals/formats.md.
"""

from __future__ import annotations

import hashlib
import json
import re
from base64 import b64decode
from typing import Any, Final, NamedTuple

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_pem_public_key

FORMAT: Final = "rivven-erasure-certificate"
RECORDS_FORMAT: Final = "rivven-record-erasure-certificate"
"""The format of certificates for single records, which `features.erasure` issues."""
VERSION: Final = 1
CLUSTER_VERSION: Final = 2
"""The format version of a cluster's erasure certificate and of each node's part of it. It differs from a
single node's, so that older software does not mistake one node's part for the complete certificate.
"""
CERTIFICATE_BYTES_MAX: Final = 64 << 20
"""The size limit keeps a wrong file from filling the memory. The largest certificate has about 3 MB."""

_PEM: Final = re.compile(rb"-----BEGIN PUBLIC KEY-----[^-]*-----END PUBLIC KEY-----")


class CertificateRefused(ValueError):
    """A certificate that proves nothing: malformed, signed with another key, or changed."""


class Verified(NamedTuple):
    """The content of a certificate whose signature is valid."""

    fields: dict[str, Any]
    key_id: str


def signing_key_of(content: bytes) -> str:
    """The id of the key a certificate says it was signed with. Raises CertificateRefused."""
    return str(_parsed(content)[1]["key_id"])


def canonical(fields: dict[str, Any]) -> bytes:
    """Returns the canonical JSON of a certificate's fields, which is what the signature covers."""
    return json.dumps(fields, sort_keys=True, separators=(",", ":")).encode("ascii")


def verify(content: bytes, public_pem: bytes, form: str = FORMAT) -> Verified:
    """Check a certificate with exported public keys. Raises CertificateRefused."""
    if len(content) > CERTIFICATE_BYTES_MAX:
        raise CertificateRefused("the file is too large to be an erasure certificate")
    fields, signature = _parsed(content, form)
    keys = [_public_key(pem) for pem in _PEM.findall(public_pem) or [public_pem]]
    public = next((key for key in keys if key_id_of(key.public_bytes_raw()) == signature["key_id"]), keys[0])
    try:
        public.verify(b64decode(signature["value"], validate=True), canonical(fields))
    except InvalidSignature:
        known = key_id_of(public.public_bytes_raw())
        if signature["key_id"] != known:
            raise CertificateRefused(
                f"the certificate was signed with key {str(signature['key_id'])[:80]}, the public key given"
                f" is {known}"
            ) from None
        raise CertificateRefused("the signature does not match: the certificate was changed") from None
    except ValueError, TypeError:
        raise CertificateRefused("the signature is not base64") from None
    return Verified(fields, key_id_of(public.public_bytes_raw()))


def key_id_of(raw: bytes) -> str:
    """The first 16 hex digits of the SHA-256 of a raw public key, as in the audit log."""
    return hashlib.sha256(raw).hexdigest()[:16]


def _parsed(content: bytes, form: str = FORMAT) -> tuple[dict[str, Any], dict[str, Any]]:
    try:
        fields = json.loads(content, object_pairs_hook=_without_repetition)
    except (ValueError, RecursionError) as error:
        if isinstance(error, CertificateRefused):
            raise
        raise CertificateRefused("the certificate is not JSON") from None
    if not isinstance(fields, dict) or fields.get("format") not in (FORMAT, RECORDS_FORMAT):
        raise CertificateRefused("the file is not an erasure certificate of Rivven")
    if fields["format"] != form:
        other = (
            "a shredded topic: use `rivven keys`" if form != FORMAT else "records: use `rivven erase verify`"
        )
        raise CertificateRefused(f"the file is a certificate for {other}")
    if fields.get("version") not in (VERSION, CLUSTER_VERSION):
        raise CertificateRefused(
            f"the certificate has format {fields.get('version')!r}, this version reads 1 and 2"
        )
    signature = fields.pop("signature", None)
    if not isinstance(signature, dict) or signature.keys() != {"algorithm", "key_id", "value"}:
        raise CertificateRefused("the certificate is not signed")
    if signature["algorithm"] != "Ed25519":
        raise CertificateRefused("the certificate is not signed with Ed25519")
    return fields, signature


def _without_repetition(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Refuse repeated names. JSON allows them, but parsers disagree on which value applies."""
    found = dict(pairs)
    if len(found) != len(pairs):
        raise CertificateRefused("a field name appears twice in the certificate")
    return found


def _public_key(pem: bytes) -> Ed25519PublicKey:
    try:
        key = load_pem_public_key(pem)
    except ValueError, UnsupportedAlgorithm:
        raise CertificateRefused("the public key is not PEM") from None
    if not isinstance(key, Ed25519PublicKey):
        raise CertificateRefused("the public key is not an Ed25519 key")
    return key
