"""Erasure certificates: what was erased, by whom, under which keys, and what that does not cover.

A certificate is one JSON object; its signature is Ed25519 over the canonical form of the object without the
field ``signature``: keys sorted, no white space, ASCII with escapes (``jq -acSj 'del(.signature)'``). See
docs/internals/formats.md. It states its own limits, because its readers did not witness the erasure.
"""

from __future__ import annotations

import hashlib
import json
import re
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import asdict
from typing import Any, Final, NamedTuple

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from rivven.audit.events import timestamp
from rivven.keys.shredding.record import Erasure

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

COMPLETE: Final = "complete"
PENDING: Final = "pending"

STATEMENT: Final = (
    "The topic was deleted and its topic keys were removed from the key store. The listed key-encryption"
    " keys were destroyed at the provider or are pending destruction there; the other keys that they wrapped"
    " were wrapped anew. Once all are destroyed, the segments that were encrypted under these topic keys"
    " cannot be decrypted, neither where they were stored nor in any earlier copy of the data directory,"
    " except as does_not_cover says."
)

LIMITS: Final = (
    "copies of the key store (or of a keyring file) that someone kept together with a key-encryption key that"
    " is still alive, or with a copy of one",
    "plaintext that consumers had fetched, or that producers kept",
    "memory that the operating system wrote to swap, to a hibernation image or to a core dump",
    "the names, times, counts and sizes that stay readable beside encrypted records",
    "the same records in other topics, such as dead-letter topics, mirrors and the outputs of transforms, and"
    " in other clusters",
    "key material that a storage device or file system kept when a file was replaced, if the"
    " key-encryption keys themselves were kept in that file",
)

TENANT_STATEMENT: Final = (
    "The tenant's topics were deleted, and their topic keys were removed from the key store. The listed"
    " key-encryption keys of the tenant were destroyed at the provider or are pending destruction there. Once"
    " all are destroyed, no record that was encrypted under them can be decrypted, in the listed topics or in"
    " those deleted earlier, neither where it was stored nor in any earlier copy of the data directory,"
    " except as does_not_cover says. Its offsets, users and rules were only deleted: an earlier copy still"
    " has them."
)

ONLY_DELETED: Final = ("offsets", "groups", "transactional ids", "users", "tokens", "rules", "settings")

TENANT_LIMITS: Final = (
    "the tenant's offsets, users and rules, and all else under only_deleted: they were not under its key, and"
    " stay in earlier copies, and in the broker's journals until those are compacted",
    "the tenant's events in the operator's audit trail, which stays",
)

REMOTE_STATEMENT: Final = (
    " The encrypted objects in {place} and all their earlier versions, whether or not they are deleted yet,"
    " cannot be decrypted once this erasure is complete on every node and the keys under remote.other_keks"
    " are destroyed too."
)

_BEFORE_RESTORE: Final = {
    "plain": "records from before the restore from the bucket: some were, or may have been, stored"
    " unencrypted, and a copy or a former disk may still hold them",
    "unknown": "records from before the restore from the bucket: it is unknown whether they were ever stored"
    " unencrypted, so a copy or a former disk may still hold them",
}

_FORMER_NODES: Final = (
    "what nodes from before the restore from the bucket stored under key-encryption keys that are not listed"
    " as destroyed, or stored unencrypted after their last backup"
)

_PEM: Final = re.compile(rb"-----BEGIN PUBLIC KEY-----[^-]*-----END PUBLIC KEY-----")

Sign = Callable[[bytes], bytes]


class CertificateRefused(ValueError):
    """A certificate that proves nothing: malformed, signed with another key, or changed."""


class Verified(NamedTuple):
    """The content of a certificate whose signature is valid."""

    fields: dict[str, Any]
    key_id: str


def certificate_of(erasure: Erasure, key_id: str, sign: Sign) -> bytes:
    """Returns the signed certificate of an erasure whose keys are destroyed. It is deterministic."""
    fields = _fields(erasure)
    fields = fields if erasure.tenant is None else of_tenant(fields, erasure.tenant)
    return signed(with_caveats(with_remote(fields, erasure.remote), erasure.caveats or {}), key_id, sign)


def completion_of(
    pending: dict[str, Any], certificate_id: str, completed_ms: int, key_id: str, sign: Sign
) -> bytes:
    """Returns the signed certificate that completes a `pending` one after its last KEK is destroyed. It
    repeats the pending certificate's fields and refers to it; that certificate stays unchanged.
    """
    keks = [{**key, "destroyed": True} for key in pending["key_encryption_keys"]]
    fields = {
        **pending,
        "certificate_id": certificate_id,
        "completes": pending["certificate_id"],
        "completed_at": timestamp(completed_ms),
        "state": COMPLETE,
        "pending_until": None,
        "key_encryption_keys": keks,
    }
    return signed(fields, key_id, sign)


def signing_key_of(content: bytes) -> str:
    """The id of the key a certificate says it was signed with. Raises CertificateRefused."""
    return str(_parsed(content)[1]["key_id"])


def signed(fields: dict[str, Any], key_id: str, sign: Sign) -> bytes:
    value = b64encode(sign(canonical(fields))).decode("ascii")
    whole = {**fields, "signature": {"algorithm": "Ed25519", "key_id": key_id, "value": value}}
    return json.dumps(whole, indent=2, sort_keys=True).encode("ascii") + b"\n"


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
    except (ValueError, TypeError):
        raise CertificateRefused("the signature is not base64") from None
    return Verified(fields, key_id_of(public.public_bytes_raw()))


def verify_whole(content: bytes, public_pem: bytes) -> Verified:
    """Like `verify`, but also checks each node's part of a cluster certificate, and refuses a lone part."""
    whole = verify(content, public_pem)
    fields = whole.fields
    if fields["version"] == VERSION:
        return whole
    if not isinstance(fields.get("parts"), list):
        raise CertificateRefused(
            "the erasure certificate is only the part of one node,"
            " and proves nothing about the other replicas"
        )
    signers: dict[str, int] = {}
    holders: set[int] = set()
    for number, part in enumerate(fields["parts"], 1):
        try:
            key_id = verify(canonical(part), public_pem).key_id
        except CertificateRefused as error:
            raise CertificateRefused(f"part {number}: {error}") from None
        owner = part.get("part_of", {})
        if (owner.get("certificate_id"), part["topic"]) != (fields["certificate_id"], fields["topic"]):
            raise CertificateRefused(f"the certificate's part {number} belongs to another erasure")
        if fields["state"] == COMPLETE != part["state"] and owner["node"] not in fields["not_covered"]:
            raise CertificateRefused(
                f"the certificate is marked complete, but its part {number} is not complete"
            )
        if signers.setdefault(key_id, owner["node"]) != owner["node"]:
            raise CertificateRefused(
                f"the certificate's part {number} is signed with the key of node {signers[key_id]}, not"
                " with its own node's"
            )
        holders.update(owner.get("nodes", ()))
    awaited = () if fields["state"] == COMPLETE else fields["waiting_for"]
    if missing := holders.difference(signers.values(), awaited, fields["not_covered"]):
        raise CertificateRefused(f"the part of node {min(missing)} is missing from the certificate")
    return whole


def key_id_of(raw: bytes) -> str:
    """The first 16 hex digits of the SHA-256 of a raw public key, as in the audit log."""
    return hashlib.sha256(raw).hexdigest()[:16]


def of_tenant(fields: dict[str, Any], tenant: dict[str, Any], *, statement: str = "") -> dict[str, Any]:
    """Adds a tenant's details to a certificate's fields. A node's part omits the list of topics."""
    return {
        **fields,
        "tenant": {"name": tenant["name"], "key": tenant["key"]},
        **({} if "part_of" in fields else {name: tenant[name] for name in ("topics", "topic_count")}),
        "only_deleted": list(ONLY_DELETED),
        "statement": TENANT_STATEMENT + statement,
        "does_not_cover": [*TENANT_LIMITS, *fields["does_not_cover"]],
    }


def with_remote(fields: dict[str, Any], remote: dict[str, Any] | None) -> dict[str, Any]:
    """Add to a certificate's fields what the shredding does and does not cover in the bucket."""
    if remote is None:
        return fields
    place = f"s3://{remote['bucket']}/{remote['prefix']}" if remote["bucket"] else "the former bucket"
    limits = [
        f"the deletion of the objects in {place}: it follows in the background, is not confirmed here, and"
        " leaves the earlier versions that a bucket keeps"
    ]
    if remote["plain_objects"]:
        limits.append(f"records that were uploaded unencrypted: {place} may have them, or earlier versions")
    if remote["other_keks"]:
        limits.append(
            f"key stores that former nodes uploaded to {place}, or kept elsewhere: they open the objects"
            f" until these key-encryption keys are destroyed too: {', '.join(remote['other_keks'])}"
        )
    return {
        **fields,
        "remote": remote,
        "statement": fields["statement"] + REMOTE_STATEMENT.format(place=place),
        "does_not_cover": [*limits, *fields["does_not_cover"]],
    }


def with_caveats(fields: dict[str, Any], caveats: dict[str, Any]) -> dict[str, Any]:
    """Add to a certificate's fields those of `key_orders.Caveats` that are set, each with a sentence on what
    the shredding does not cover.
    """
    history, limits = caveats.get("before_restore", ""), []
    plain = [_BEFORE_RESTORE[history]] if history in _BEFORE_RESTORE else []
    if history:
        limits.append(_FORMER_NODES)
    if topics := caveats.get("dead_letter_topics"):
        limits.append(
            f"copies in dead-letter topics, which may include {', '.join(topics)}; only those are named that"
            " the requester could see in the topic's namespace"
        )
    if "tenant" not in fields:
        others = ", ".join(caveats.get("shredded_with", ()))
        limits.append(
            "topics with another topic_id that had the same name"
            + (f"; those that were still kept have certificates of their own: {others}" if others else "")
        )
    return {
        **fields,
        **caveats,
        "plaintext_history": fields["plaintext_history"] or bool(plain),
        "does_not_cover": [*plain, *fields["does_not_cover"], *limits],
    }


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
    except (ValueError, UnsupportedAlgorithm):
        raise CertificateRefused("the public key is not PEM") from None
    if not isinstance(key, Ed25519PublicKey):
        raise CertificateRefused("the public key is not an Ed25519 key")
    return key


def _fields(erasure: Erasure) -> dict[str, Any]:
    assert erasure.finished_ms is not None, "a certificate is written when the keys are destroyed"
    until = erasure.pending_until_ms
    partitions = [asdict(partition) for partition in erasure.partitions]
    listed = all(len(partition.segments) == partition.segment_count for partition in erasure.partitions)
    return {
        "format": FORMAT,
        "version": VERSION,
        **({"version": CLUSTER_VERSION, "part_of": erasure.part_of} if erasure.part_of else {}),
        "certificate_id": erasure.id,
        "cluster_id": erasure.cluster_id,
        "topic": {"name": erasure.topic, "topic_id": str(erasure.topic_id)},
        "requested_by": erasure.principal,
        "requested_at": timestamp(erasure.requested_ms),
        "finished_at": timestamp(erasure.finished_ms),
        "state": COMPLETE if until is None else PENDING,
        "pending_until": None if until is None else timestamp(until),
        "partitions": partitions,
        "segments_listed": listed,
        "topic_keys": list(erasure.topic_key_ids),
        "key_encryption_keys": [
            {
                "provider": erasure.provider,
                "key_id": kek.key_id,
                "destroyed": kek.until_ms is None,
                "destroyed_from": None if kek.until_ms is None else timestamp(kek.until_ms),
            }
            for kek in erasure.old_keks
        ],
        "plaintext_history": erasure.plaintext_history,
        "plaintext_history_accepted": erasure.accepted_plaintext,
        "statement": STATEMENT,
        "does_not_cover": [*_PLAINTEXT_LIMIT[: erasure.plaintext_history], *LIMITS],
    }


_PLAINTEXT_LIMIT: Final = (
    "records that were, or may have been, stored unencrypted (plaintext_history): a copy or the free blocks"
    " of a disk may still hold them",
)
