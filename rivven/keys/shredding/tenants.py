"""Converts the order to erase a tenant into an `Erasure` record. No I/O.

A tenant's erasure has ``tenant:NAME`` in place of a topic name. Topic names cannot contain a colon, so
listings and completions can treat both kinds alike.

The erasure goes by the key's name, so it needs no plan of each topic and lists no segments. The topics are
deleted before the KEKs are destroyed, so their deletion never waits for a provider.
"""

from __future__ import annotations

from typing import Any, Final
from uuid import UUID

from msgspec import to_builtins

from rivven.audit.events import AuditEvent, by_operator
from rivven.cluster.metadata.key_operations import TenantOrder
from rivven.keys.shredding.record import Erasure
from rivven.protocol.namespaces import realm_of

NO_TOPIC: Final = UUID(int=0)
_TENANT: Final = "tenant:"


def tenant_details(order: TenantOrder) -> dict[str, Any]:
    """Returns the tenant's name, key name and topics, for `Erasure.tenant` and the certificate."""
    assert order.key_names is not None
    return {
        "name": order.name.removeprefix(_TENANT),
        "key": order.key_names[0],
        "topics": to_builtins(list(order.topics)),
        "topic_count": order.topic_count,
    }


def plan_erasure(
    order: TenantOrder, own_id: str, cluster_id: str, provider: str, part_of: dict[str, Any] | None
) -> Erasure:
    """Returns a tenant's erasure record. Its `old_keks` are added later, from the provider."""
    return Erasure(
        id=own_id,
        cluster_id=cluster_id,
        topic_id=NO_TOPIC,
        topic=order.name,
        principal=order.principal,
        requested_ms=order.requested_ms,
        provider=provider,
        partitions=(),
        topic_key_ids=(),
        old_keks=(),
        accepted_plaintext=False,
        part_of=part_of,
        tenant=tenant_details(order),
        caveats=to_builtins(order.caveats) or None,
    )


def realm_of_erasure(name: str) -> str:
    """Returns the tenant or namespace that an erasure concerns, given the name of the erased topic or
    ``tenant:NAME``. It is "" for a topic outside any tenant.
    """
    return name.removeprefix(_TENANT) if name.startswith(_TENANT) else realm_of(name)


def resource_of(name: str) -> str:
    return name if name.startswith(_TENANT) else f"topic:{name}"


def attribute_audit_event(event: AuditEvent, name: str) -> AuditEvent:
    """Attributes an erasure's audit event to the affected tenant or namespace, if there is one."""
    realm = realm_of_erasure(name)
    return by_operator(event, realm) if realm else event
