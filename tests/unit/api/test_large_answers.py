"""Requests about much state do little of their work in any one iteration of the event loop."""

from __future__ import annotations

import asyncio
import gc
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from rivven.api import acls
from rivven.api.streams import groups as streams
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import StoredSchema, SubjectVersion
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.core.tasks import Tasks
from rivven.core.time_slices import Scheduler
from rivven.features.registry import read_routes
from rivven.groups.events import CommittedOffset
from rivven.groups.groups import GroupMachine
from rivven.groups.streams.commands import Host, StreamsReply
from rivven.machine.runner import Runner
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.shards.transactional_records import ProducerEpoch
from rivven.transactions import stored_records
from rivven.transactions.state import StoredTransaction
from tests.unit.api.administration import World
from tests.unit.api.coordination import SHARDS, Coordination
from tests.unit.api.requests import context
from tests.unit.turns import counting, most_in_one_turn
from tests.unit.waiting import until


def pause_wherever_possible() -> None:
    """With slices of no length, the work of one turn is the work between two places that can pause."""
    Scheduler(seconds=0).begin()


async def test_coordinator_listing_reads_one_shard_per_event_loop_turn(
    tasks: Tasks, monkeypatch: Any
) -> None:
    coordinator = (await Coordination(tasks).start()).coordinator
    asked = counting(monkeypatch, GroupMachine, "group_ids")
    pause_wherever_possible()
    assert await most_in_one_turn(asked, coordinator.list_groups()) == 1
    assert asked() == SHARDS


async def test_deletion_of_many_acls_builds_its_answer_in_slices(world: World, monkeypatch: Any) -> None:
    fields = {
        "resource_type": 2,
        "resource_pattern_type": 3,
        "host": "*",
        "operation": 3,
        "permission_type": 3,
    }
    rules = [
        m.CreateAclsRequest.AclCreation(resource_name=f"t{number}", principal="User:ann", **fields)
        for number in range(1_200)
    ]
    for at in range(0, len(rules), 50):
        await world.call(ApiKey.CREATE_ACLS, 3, m.CreateAclsRequest(creations=rules[at : at + 50]))
    everything = m.DeleteAclsRequest.DeleteAclsFilter(
        resource_type_filter=1,
        resource_name_filter=None,
        pattern_type_filter=1,
        principal_filter=None,
        host_filter=None,
        operation=1,
        permission_type=1,
    )
    monkeypatch.setattr("rivven.core.time_slices.TimeSlice.over", lambda _slice: True)
    built = counting(monkeypatch, acls, "_matched_acl_entry")
    deleting = world.call(ApiKey.DELETE_ACLS, 3, m.DeleteAclsRequest(filters=[everything]))
    assert await most_in_one_turn(built, deleting) == 500
    assert built() == len(rules)


async def test_large_streams_host_lists_are_sent_to_one_member_per_event_loop_turn(monkeypatch: Any) -> None:
    reply = StreamsReply(1, hosts_epoch=1, hosts=tuple(Host((f"h{n}", 1), {"t": [n]}, {}) for n in range(20)))
    rebalanced, scheduler = asyncio.Event(), Scheduler(seconds=60)

    async def ask(*_: object) -> StreamsReply:
        await rebalanced.wait()
        return reply

    monkeypatch.setattr(streams.MemberRequests, "ask", ask)
    handlers = streams.StreamsGroupHandlers(SimpleNamespace(image=MetadataImage), None)

    async def beat() -> None:
        scheduler.begin("app")
        request = m.StreamsGroupHeartbeatRequest(group_id="g", member_id="m", member_epoch=1)
        assert len((await handlers.heartbeat(context(0), request)).partitions_by_user_endpoint) == 20

    listed, members = (
        counting(monkeypatch, streams, "_encode_endpoints"),
        asyncio.gather(*(beat() for _ in range(20))),
    )
    asyncio.get_running_loop().call_soon(rebalanced.set)
    assert await most_in_one_turn(listed, members) == 1


def registry_of(count: int) -> MetadataImage:
    image = MetadataImage()
    for number in range(count):
        image.apply(StoredSchema("", number, UUID(int=number), f"{number}", "AVRO", '"int"'))
        image.apply(SubjectVersion(f"s{number}", 1, number))
    return image


async def test_schema_listing_reads_one_subject_per_event_loop_turn(monkeypatch: Any) -> None:
    own = registry_of(10).of(Subjects)

    async def subjects(*_request: object) -> list[str]:
        return list(own.subjects)

    monkeypatch.setattr(read_routes, "_readable_subjects", subjects)
    request = SimpleNamespace(own=own, flag=lambda *_: False, text=lambda _: "", page=lambda items: items)
    read = counting(monkeypatch, SubjectIndex, "schema_of")
    pause_wherever_possible()
    assert await most_in_one_turn(read, read_routes.list_schemas(request)) == 1
    assert read() == 10


def test_schemas_count_as_long_lived_objects_so_that_full_garbage_collections_skip_them() -> None:
    assert registry_of(100).lasting_objects >= MetadataImage().lasting_objects + 500


def test_offsets_and_producers_of_transactional_ids_are_hidden_from_the_garbage_collector() -> None:
    assert not gc.is_tracked(CommittedOffset(1, 1, "", 1, topic_id=UUID(int=1)))
    assert not gc.is_tracked(ProducerEpoch(1, 1))


def test_idle_transactional_ids_share_one_empty_set_of_partitions() -> None:
    record = stored_records.encode(StoredTransaction("id", ProducerEpoch(1, 1), 1_000, 0))
    assert stored_records.decode(record).partitions is stored_records.decode(record).partitions


async def test_coordinator_shards_whose_timers_fire_together_wake_one_per_event_loop_turn(
    tasks: Tasks, monkeypatch: Any
) -> None:
    coordinator = (await Coordination(tasks).start()).coordinator
    woken = counting(monkeypatch, Runner, "wake")
    for shard in coordinator._shards.values():
        shard.runner._schedule(0)
    assert await most_in_one_turn(woken, until(lambda: woken() == SHARDS)) == 1
