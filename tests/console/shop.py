"""The topics, people and rules of a small shop, for the browser tests and the manual's screenshots."""

from __future__ import annotations

import json

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.records.batch import Record, build_batch
from tests.conformance.client import Client, now_ms
from tests.conformance.transactional import Transactional
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.transforms.modules import import_module
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of

PASSWORD = "Pass-wörd 42!"
DAY_MS = 86_400_000

TOPICS = {
    "orders": (3, 600, {"retention_ms": str(30 * DAY_MS)}),
    "orders-dead-letter": (1, 7, {}),
    "payments": (3, 420, {"retention_ms": "-1"}),
    "customers": (2, 180, {"cleanup_policy": "compact"}),
    "clickstream": (6, 4800, {"retention_ms": str(DAY_MS)}),
    "inventory": (2, 96, {}),
    "shipments": (2, 310, {}),
}


def order(number: int) -> bytes:
    status = ("paid", "created", "shipped", "paid", "refunded")[number % 5]
    items = [{"sku": f"A-{number * 7 % 90 + 10}", "count": number % 3 + 1}]
    return json.dumps(
        {"id": 7000 + number, "status": status, "total": number * 737 % 20_000 / 100, "items": items}
    ).encode()


def join_as_runner(kafka: Client, group: str) -> None:
    """Leaves an idle member in a transform's group for 30 minutes. Without one, the shop is unhealthy."""
    protocol = m.JoinGroupRequest.JoinGroupRequestProtocol(name="range", metadata=bytes(10))  # No topics.
    join = m.JoinGroupRequest(
        group_id=group,
        session_timeout_ms=1_800_000,
        rebalance_timeout_ms=60_000,
        protocol_type="consumer",
        protocols=[protocol],
    )
    joined = kafka.call(ApiKey.JOIN_GROUP, 3, join)
    sync = m.SyncGroupRequest(group_id=group, generation_id=joined.generation_id, member_id=joined.member_id)
    assert kafka.call(ApiKey.SYNC_GROUP, 3, sync).error_code == 0


def open_shop(broker, kafka: Client) -> None:
    admin, now = Visitor(web_of(broker)), now_ms()
    for name, (partitions, count, settings) in TOPICS.items():
        kafka.create_topic(name, partitions, **settings)
        for index in range(partitions):
            records = [
                Record(
                    offset,
                    now - (count - n) * 1700,
                    b"cust-%d" % (n * 13 % 97),
                    order(n),
                    [("source", b"web")],
                )
                for offset, n in enumerate(range(index, count, partitions))
            ]
            assert kafka.produce(name, bytes(build_batch(records)), partition=index).error_code == 0
    for group, topic, offsets in [
        ("billing", "orders", {0: 188, 1: 200, 2: 173}),
        ("billing", "payments", {0: 140, 1: 140, 2: 138}),
        ("analytics", "clickstream", dict.fromkeys(range(6), 512)),
        ("warehouse", "inventory", {0: 48, 1: 48}),
    ]:
        admin.do("PUT", "/group/offsets", group=group, topic=topic, offsets=offsets)
    for name, groups in {"alice": ["analysts"], "bob": ["support"], "checkout": []}.items():
        admin.do("POST", "/v1/users", name=name, password=PASSWORD, groups=groups)
    permissions = [
        {"resource": resource, "actions": ["consume"]}
        for resource in ("topic:clickstream", "group:analytics")
    ]
    admin.do("POST", "/v1/roles", name="analyst", description="Reads the clicks", permissions=permissions)
    admin.do("POST", "/v1/roles/analyst/members", members=["group:analysts"])
    admin.do("POST", "/v1/roles/readonly/members", members=["user:bob"])
    for principal, permission, action, resource in [
        ("user:checkout", "allow", "produce", "topic:orders*"),
        ("user:checkout", "allow", "produce", "topic:payments"),
        ("user:alice", "allow", "consume", "topic:orders"),
        ("group:analysts", "deny", "consume", "topic:payments"),
    ]:
        admin.do(
            "POST", "/acls", principal=principal, permission=permission, action=action, resource=resource
        )
    for name, owner, days, scope in [
        ("checkout-prod", "checkout", 21, ["topic:orders:produce"]),
        ("notebook", "alice", 5, None),
        ("dashboards", "bob", 80, ["role:readonly"]),
    ]:
        admin.do("POST", "/v1/tokens", name=name, owner=f"User:{owner}", ttl_ms=days * DAY_MS, scope=scope)
    for entity, values in [
        ({"user": None}, {"producer_byte_rate": "50MiB", "consumer_byte_rate": "100MiB"}),
        (
            {"user": "checkout", "client-id": "import"},
            {"producer_byte_rate": "2MiB", "request_percentage": "25"},
        ),
        ({"topic": "clickstream"}, {"consumer_byte_rate": "20MiB"}),
    ]:
        admin.do("PATCH", "/quotas", entity=entity, values=values)
    with admin_of(broker) as sdk:
        import_module(sdk, b"\0asm\1\0\0\0", "restock", 3)
        made = sdk.deploy_transform("restock", input="shipments", outputs=["inventory"])
        sdk.report_transform("restock", made["serial"], "runner-1", "started")
    join_as_runner(kafka, "transform.restock")
    shipping = Transactional(kafka, "shipping-1")
    assert not shipping.init(900_000) and not shipping.add("shipments", "inventory")
    with Client(broker.connection(account=Account("alice", PASSWORD))) as alice:
        assert alice.fetch("payments", 0).error_code and alice.fetch("shipments", 0).error_code
    admin.web.ask("DELETE", "/console/session")
