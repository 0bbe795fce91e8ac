"""Background work that goes through all topics, partitions or orders does a bounded part in each turn."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from rivven.api import audit_events
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.partition import Partition
from rivven.config.topic_settings import topic_config
from rivven.features.bridges.mirroring import Mirroring
from rivven.features.erasure import eraser, schedule
from rivven.features.tenants.usage.reporter import NodeUsage
from rivven.keys import key_usage
from rivven.keys.inventory import Stored
from rivven.protocol import messages as m
from rivven.rights.quota_allocator import QuotaAllocator
from rivven.rights.tenant_meters import Meters
from rivven.telemetry import Metrics
from tests.unit.api.requests import context
from tests.unit.cluster.data_plane import DataPlane
from tests.unit.turns import counting, most_in_one_turn
from tests.unit.waiting import until


async def test_creating_a_large_topic_opens_its_partitions_over_several_event_loop_turns(
    monkeypatch: Any,
) -> None:
    plane, made = DataPlane(), counting(monkeypatch, Partition, "__init__")
    assert await most_in_one_turn(made, plane.topic("t", 600)) == 512
    assert len(plane.replicas.partitions_of("t")) == 600


def test_audit_of_a_bulk_acl_deletion_lists_a_limited_number_of_acls_and_counts_the_rest(
    monkeypatch: Any,
) -> None:
    kind = m.DeleteAclsResponse
    gone = [kind.DeleteAclsMatchingAcl(resource_type=2, resource_name="t")] * 3_000
    request = m.DeleteAclsRequest(filters=[m.DeleteAclsRequest.DeleteAclsFilter()] * 2)
    response = kind(filter_results=[kind.DeleteAclsFilterResult(matching_acls=gone)] * 2)
    named = counting(monkeypatch, audit_events, "_acl_resource")
    steps = audit_events.DELETE_ACLS.results(context(3), request, response)
    try:
        while True:
            next(steps)
    except StopIteration as ended:
        *listed, rest = ended.value
    assert named() == audit_events.CHANGES_MAX
    assert [event.resource for event in listed] == ["topic:t"] * audit_events.CHANGES_MAX
    assert rest.details["more"] == 6_000 - audit_events.CHANGES_MAX


async def nothing(*_arguments: Any) -> dict[Any, Any]:
    return {}


async def test_encryption_key_metrics_scan_the_topics_over_several_event_loop_turns(monkeypatch: Any) -> None:
    ids = [UUID(int=number) for number in range(1, 601)]
    topics = {each: Topic(f"t{each.int}", each, 1, {}, False, 0) for each in ids}
    image = SimpleNamespace(topics_by_id=topics, remote_keys={}, of=MetadataImage().of)
    metadata = SimpleNamespace(image=image, topic_config=lambda _topic: topic_config({}))
    kek = SimpleNamespace(key_id="kek")
    stored = dict.fromkeys(ids, SimpleNamespace(key_ids=(b"k",), wrapped=kek, key_name="", only_sealed=False))
    topic_keys = SimpleNamespace(
        stored=lambda: stored, rewriting=list, failure=lambda _id: "", has_unreadable_files=False
    )
    provider = SimpleNamespace(name="file")
    keks = SimpleNamespace(list_all=nothing, kek_ids=set, metadata_kek="kek", provider=provider)
    erasure = SimpleNamespace(size=lambda _topic: Stored(0, 1))
    sized, described = counting(monkeypatch, erasure, "size"), counting(monkeypatch, metadata, "topic_config")
    counted = key_usage.KeyUses(
        keks, topic_keys, erasure, metadata, Metrics(), lambda _all_open: None
    ).quick_inventory()
    assert await most_in_one_turn(lambda: sized() + described(), counted) < len(ids)
    assert sized() == described() == len(ids)


async def test_periodic_check_of_many_small_mirror_topics_yields_to_the_event_loop(monkeypatch: Any) -> None:
    plane = DataPlane()
    views = [await plane.topic(name, 100) for name in "abc"]
    image = SimpleNamespace(
        mirrors={view.topic_id: None for view in views},
        topics_by_id=plane.image.topics_by_id,
        of=MetadataImage().of,
    )
    mirroring = Mirroring(SimpleNamespace(image=image), plane.replicas, *[None] * 8)
    looked_at = counting(monkeypatch, Mirroring, "_start_due_work")
    assert await most_in_one_turn(looked_at, mirroring._reconcile()) == 256
    assert looked_at() == 300


async def test_tenant_usage_reporting_runs_its_three_steps_in_separate_event_loop_turns(
    monkeypatch: Any,
) -> None:
    metadata, metrics = SimpleNamespace(image=MetadataImage()), Metrics()
    usage = NodeUsage.__new__(NodeUsage)  # Its constructor hooks into a whole broker.
    usage._s = SimpleNamespace(membership=None, links=None, metadata=metadata, metrics=metrics)
    usage._node, usage._moved_bytes, usage._allocator = 1, 0.0, None
    usage.meters = Meters(lambda: 0.0, metrics.throttled, print)
    monkeypatch.setattr(usage, "_throttle_tenants", lambda _used, root: None)
    steps = [
        counting(monkeypatch, owner, name)
        for owner, name in ((Meters, "report"), (QuotaAllocator, "take"), (Meters, "granted"))
    ]
    assert await most_in_one_turn(lambda: sum(step() for step in steps), usage._report()) == 1
    assert [step() for step in steps] == [1, 1, 1]


def metadata_with_orders(count: int, state: str) -> Any:
    orders = [SimpleNamespace(key=str(each), requested_ms=0, wait_ms=0, topics=()) for each in range(count)]
    status = {order.key: SimpleNamespace(state=state) for order in orders}
    family = SimpleNamespace(in_state=lambda *_states: orders, status=status, reports={})
    return SimpleNamespace(
        node_id=1,
        image=SimpleNamespace(of=lambda _kind: family, nodes=SimpleNamespace(by_id={1: None})),
        broker_number=lambda _name: 0,
        on_commit=lambda _listener: None,
        submit=nothing,
        submit_all=nothing,
    )


async def test_erasure_worker_handles_only_a_few_orders_per_event_loop_turn(monkeypatch: Any) -> None:
    rules = SimpleNamespace(nodes_of=lambda *_: [1], epochs_digest=lambda *_: "")
    monkeypatch.setattr(eraser, "erasure_rules", rules)
    monkeypatch.setattr(eraser.Eraser, "_clean_disk", nothing)
    monkeypatch.setattr(eraser.Eraser, "_clean_bucket", nothing)
    placed, laid_out = counting(monkeypatch, rules, "nodes_of"), counting(monkeypatch, rules, "epochs_digest")
    tools = SimpleNamespace(throttle=SimpleNamespace(spent=0, rate=1))
    worker = eraser.Eraser(metadata_with_orders(10, "running"), None, tools, None, None, None, None)

    async def one_round() -> None:
        await worker._work_for_tenant(await worker._due_orders())

    assert await most_in_one_turn(lambda: placed() + laid_out(), one_round()) == 2
    assert placed() == laid_out() == 10


async def test_erasure_scheduler_compares_only_a_few_waiting_orders_per_event_loop_turn(
    monkeypatch: Any,
) -> None:
    monkeypatch.setattr(schedule, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(schedule, "must_queue", lambda *_: True)
    metadata, compared = metadata_with_orders(40, "waiting"), counting(monkeypatch, schedule, "must_queue")
    submitted = counting(monkeypatch, metadata, "submit_all")
    running = asyncio.ensure_future(
        schedule.ErasureSchedule(metadata, DataPlane().clock, lambda: True, print, 0.0).run()
    )
    assert await most_in_one_turn(compared, until(submitted)) == 16
    running.cancel()
