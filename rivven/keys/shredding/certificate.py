"""Erasure certificates: what was erased, by whom, under which keys, and what that does not cover.

A certificate states its own limits, because its readers did not witness the erasure.
`rivven_shared.erasure_signatures` defines its signature, and verifies it. The client needs that part too, and
the broker imports it from here.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable
from dataclasses import asdict
from typing import Any, Final

from rivven.audit.events import timestamp
from rivven.keys.shredding.record import Erasure
from rivven_shared.erasure_signatures import CERTIFICATE_BYTES_MAX as CERTIFICATE_BYTES_MAX
from rivven_shared.erasure_signatures import CLUSTER_VERSION as CLUSTER_VERSION
from rivven_shared.erasure_signatures import FORMAT as FORMAT
from rivven_shared.erasure_signatures import RECORDS_FORMAT as RECORDS_FORMAT
from rivven_shared.erasure_signatures import VERSION as VERSION
from rivven_shared.erasure_signatures import CertificateRefused as CertificateRefused
from rivven_shared.erasure_signatures import Verified as Verified
from rivven_shared.erasure_signatures import canonical as canonical
from rivven_shared.erasure_signatures import key_id_of as key_id_of
from rivven_shared.erasure_signatures import signing_key_of as signing_key_of
from rivven_shared.erasure_signatures import verify as verify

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
    " The encrypted objects in {where} and all their earlier versions, whether or not they are deleted yet,"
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

Sign = Callable[[bytes], bytes]


def certificate_of(erasure: Erasure, key_id: str, sign: Sign) -> bytes:
    """Returns the signed certificate of an erasure whose keys are destroyed. It is deterministic."""
    fields = _fields(erasure)
    fields = fields if erasure.tenant is None else with_tenant(fields, erasure.tenant)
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


def signed(fields: dict[str, Any], key_id: str, sign: Sign) -> bytes:
    value = b64encode(sign(canonical(fields))).decode("ascii")
    whole = {**fields, "signature": {"algorithm": "Ed25519", "key_id": key_id, "value": value}}
    return json.dumps(whole, indent=2, sort_keys=True).encode("ascii") + b"\n"


def verify_with_parts(content: bytes, public_pem: bytes) -> Verified:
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


def with_tenant(fields: dict[str, Any], tenant: dict[str, Any], *, statement: str = "") -> dict[str, Any]:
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
    where = f"s3://{remote['bucket']}/{remote['prefix']}" if remote["bucket"] else "the former bucket"
    earlier = "the earlier versions that a bucket keeps"
    if folder := remote.get("folder"):
        where = f"the folder {folder}"
        earlier = "the snapshots and copies of its volume"
    limits = [
        f"the deletion of the objects in {where}: it follows in the background, is not confirmed here, and"
        f" leaves {earlier}"
    ]
    if remote["plain_objects"]:
        limits.append(f"records that were uploaded unencrypted: {where} may have them, or earlier versions")
    if remote["other_keks"]:
        limits.append(
            f"key stores that former nodes uploaded to {where}, or kept elsewhere: they open the objects"
            f" until these key-encryption keys are destroyed too: {', '.join(remote['other_keks'])}"
        )
    return {
        **fields,
        "remote": remote,
        "statement": fields["statement"] + REMOTE_STATEMENT.format(where=where),
        "does_not_cover": [*limits, *fields["does_not_cover"]],
    }


def with_caveats(fields: dict[str, Any], caveats: dict[str, Any]) -> dict[str, Any]:
    """Add to a certificate's fields those of `key_orders.Caveats` that are set, and `former_keks`, each with
    a sentence on what the shredding does not cover.
    """
    history, limits = caveats.get("before_restore", ""), []
    plain = [_BEFORE_RESTORE[history]] if history in _BEFORE_RESTORE else []
    former = [_former_kek_caveat(each) for each in caveats.get("former_keks", ())]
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
        "does_not_cover": [*plain, *former, *fields["does_not_cover"], *limits],
    }


def _former_kek_caveat(former: dict[str, Any]) -> str:
    which = ", ".join(former["key_ids"]) or "the key-encryption keys"
    if former["lost"]:
        return (
            f"copies of the key store from before {former['since']}, if a copy of {former['provider']} still"
            f" has {which}, which went missing there"
        )
    return (
        f"copies of the key store from before the move away from {former['provider']}, which began at"
        f" {former['since']}, until its owner destroys {which} there"
    )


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
