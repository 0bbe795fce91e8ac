"""A cluster's erasure certificate: each node's signed part, and the nodes whose parts are still missing."""

from __future__ import annotations

import json
import zlib
from typing import Any, NamedTuple

from msgspec import to_builtins

from rivven.audit.events import timestamp
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.key_operations import KeyOrder, KeyOrders, TenantOrder
from rivven.cluster.metadata.nodes import node_of
from rivven.keys.shredding.certificate import (
    CLUSTER_VERSION,
    COMPLETE,
    FORMAT,
    LIMITS,
    PENDING,
    with_caveats,
    with_remote,
    with_tenant,
)
from rivven.keys.shredding.tenants import NO_TOPIC, tenant_details

_PARTS = (
    " Each node has its own keys. Every node that has had a copy since the cluster was founded or last"
    " restored has signed one of the parts, or is named under waiting_for or not_covered."
)
STATEMENT = (
    "The topic was deleted from the cluster's metadata, and each part says what one node has erased." + _PARTS
)


class ClusterErasure(NamedTuple):
    """The progress of a shredding in a cluster: the nodes' signed certificates so far, and the nodes that
    have none yet. It is a snapshot, so a thread may read it.
    """

    cluster_id: str
    order: KeyOrder
    parts: list[bytes]
    waiting_for: list[int]
    not_covered: list[int]
    uncovered_keks: tuple[str, ...] = ()
    """The KEKs that the former members in `not_covered` had claimed."""

    @classmethod
    def of(cls, order: KeyOrder, image: MetadataImage) -> ClusterErasure:
        orders = image.of(KeyOrders)
        awaited = orders.awaited(order, image.nodes)
        gone = [member for member in orders.unfinished(order) if member not in awaited]
        return cls(
            image.cluster_id,
            order,
            [part.certificate for _, part in sorted(orders.parts[order.id].items())],
            sorted(map(node_of, awaited)),
            sorted(set(map(node_of, gone))),
            tuple(kek for member in gone if member in orders.keys for kek in orders.keys[member].keks),
        )

    def fields(self) -> dict[str, Any]:
        fields, caveats = self._fields_with_remote(), to_builtins(self.order.caveats)
        former = [
            {**each, "node": part["part_of"]["node"]}
            for part in fields["parts"]
            for each in part.get("former_keks", ())
        ]
        if former:
            caveats["former_keks"] = former
        return with_caveats(fields, caveats)

    def _fields_with_remote(self) -> dict[str, Any]:
        fields = self._common_fields()
        keks = [kek for part in fields["parts"] for kek in part["key_encryption_keys"]]
        if isinstance(self.order, TenantOrder):
            fields = with_tenant(
                {**fields, "key_encryption_keys": keks}, tenant_details(self.order), statement=_PARTS
            )
        remotes = [part["remote"] for part in fields["parts"] if "remote" in part]
        if not remotes:
            plain = ["records that were uploaded unencrypted to the bucket"][: self.order.plain_objects]
            return {**fields, "does_not_cover": [*plain, *fields["does_not_cover"]]}
        others = set(self.uncovered_keks).union(*(remote["other_keks"] for remote in remotes))
        others.difference_update(kek["key_id"] for kek in keks)
        return with_remote(fields, {**remotes[0], "other_keks": sorted(others)})

    def _common_fields(self) -> dict[str, Any]:
        order, parts = self.order, [json.loads(zlib.decompress(part)) for part in self.parts]
        plain = {
            *map(node_of, order.plain),
            *(part["part_of"]["node"] for part in parts if part["plaintext_history"]),
        }
        dates = [part["pending_until"] for part in parts if part["pending_until"] and self.waiting_for]
        ends = [part.get("completed_at", part["finished_at"]) for part in parts]
        return {
            "format": FORMAT,
            "version": CLUSTER_VERSION,
            "certificate_id": order.id,
            "cluster_id": self.cluster_id,
            "topic": {"name": order.name, "topic_id": str(order.topic_id or NO_TOPIC)},
            "requested_by": order.principal,
            "requested_at": timestamp(order.requested_ms),
            "finished_at": max(ends, default=timestamp(order.requested_ms)),
            "state": PENDING if self.waiting_for else COMPLETE,
            "pending_until": max(dates, default=None),
            "parts": parts,
            "waiting_for": self.waiting_for,
            "not_covered": self.not_covered,
            "plaintext_history": bool(plain) or order.plain_objects,
            "plaintext_history_accepted": order.accept_plaintext,
            "statement": STATEMENT,
            "does_not_cover": [
                *(
                    f"the copy of node {node}, until that node has completed its part"
                    for node in self.waiting_for
                ),
                *(
                    f"the copy and the keys that node {node} had before it was replaced or removed"
                    for node in self.not_covered
                ),
                *(f"records that node {node} may have stored unencrypted" for node in sorted(plain)),
                *LIMITS,
            ],
        }
