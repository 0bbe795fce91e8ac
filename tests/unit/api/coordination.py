"""Consumer groups without sockets or disk: real coordinator, authorizer, dispatch, codec; shards in RAM."""

from __future__ import annotations

from typing import Any

from rivven.api import group_offsets, groups
from rivven.api.advertised_topology import Topology
from rivven.clock import SystemClock
from rivven.cluster.metadata.image import MetadataImage
from rivven.core.tasks import Tasks
from rivven.groups.service import GroupCoordinator
from rivven.groups.settings import GroupSettings
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.rights.acl import AclAuthorizer
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType
from tests.unit.api.calling import answer_of, dispatch_to
from tests.unit.groups.store import MemoryStore

NODE = 3
TOPICS = {"t": 2, "u": 1, "hidden": 1}
SHARDS = 4


class Coordination:
    """``User:admin`` is a super user; others need rules."""

    def __init__(self, tasks: Tasks, settings: GroupSettings | None = None) -> None:
        self.stores = [MemoryStore() for _ in range(SHARDS)]
        self.coordinator = GroupCoordinator(
            SHARDS,
            self.stores.__getitem__,
            settings or GroupSettings(initial_delay_ms=0),
            SystemClock(),
            tasks,
            TOPICS.__contains__,
        )
        self.rules: list[AclBinding] = []
        self._dispatch = dispatch_to(
            AclAuthorizer(lambda: (len(self.rules), self.rules)),
            ["User:admin"],
            find_coordinator=groups.FindCoordinatorHandler(Topology(NODE, MetadataImage), None),
            groups=groups.GroupHandlers(self.coordinator),
            group_admin=groups.GroupAdminHandlers(self.coordinator),
            group_offsets=group_offsets.GroupOffsetHandlers(
                self.coordinator, lambda topic: TOPICS.get(topic, 0)
            ),
        )

    async def start(self) -> Coordination:
        self.coordinator.start()
        await self.coordinator.wait_loaded()
        return self

    async def call(self, version: int, request: Any, user: str = "admin") -> Any:
        """One request through codec and dispatch; the decoded answer."""
        return await answer_of(self._dispatch, ApiKey(request.__api_key__), version, request, user, "app")

    def allow(self, user: str, operation: Operation, resource_type: ResourceType, name: str) -> None:
        """Add an ALLOW rule."""
        self.rules.append(
            AclBinding(
                resource_type,
                name,
                PatternType.LITERAL,
                f"User:{user}",
                "*",
                operation,
                Permission.ALLOW,
            )
        )

    async def join(self, version: int, group: str = "g", **fields: Any) -> Any:
        """JoinGroup of a consumer with the range assignor."""
        protocol = m.JoinGroupRequest.JoinGroupRequestProtocol(name="range", metadata=b"\0\1meta\xff")
        defaults: dict[str, Any] = {
            "group_id": group,
            "session_timeout_ms": 10_000,
            "rebalance_timeout_ms": 20_000,
            "protocol_type": "consumer",
            "protocols": [protocol],
        }
        return await self.call(version, m.JoinGroupRequest(**{**defaults, **fields}))

    async def sync(self, version: int, joined: Any, group: str = "g", assignment: bytes = b"mine") -> Any:
        """SyncGroup of the only member of a group."""
        entry = m.SyncGroupRequest.SyncGroupRequestAssignment(
            member_id=joined.member_id, assignment=assignment
        )
        request = m.SyncGroupRequest(
            group_id=group,
            generation_id=joined.generation_id,
            member_id=joined.member_id,
            protocol_type="consumer",
            protocol_name="range",
            assignments=[entry],
        )
        return await self.call(version, request)

    async def member(self, group: str = "g") -> Any:
        """A stable group of one; its JoinGroup answer."""
        joined = await self.join(3, group)
        assert (await self.sync(3, joined, group)).error_code == 0
        return joined

    async def commit(
        self, group: str, *offsets: tuple[str, int, int], version: int = 9, **fields: Any
    ) -> Any:
        """OffsetCommit; (topic, partition, error code) of each answer."""
        topics = [
            m.OffsetCommitRequest.OffsetCommitRequestTopic(
                name=topic,
                partitions=[
                    m.OffsetCommitRequest.OffsetCommitRequestPartition(
                        partition_index=partition,
                        committed_offset=offset,
                        committed_leader_epoch=4,
                        committed_metadata="note",
                    )
                ],
            )
            for topic, partition, offset in offsets
        ]
        user = fields.pop("user", "admin")
        request = m.OffsetCommitRequest(group_id=group, topics=topics, **fields)
        answer = await self.call(version, request, user)
        return [
            (topic.name, entry.partition_index, entry.error_code)
            for topic in answer.topics
            for entry in topic.partitions
        ]
