"""A Kafka client for the source of a bridge, which may be any cluster that speaks Kafka's protocol."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import batched
from typing import Any, NamedTuple

from rivven.api.configs import BRIDGE_RESOURCE, ConfigResource
from rivven.clock import Clock
from rivven.config.value_types import Address
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode
from rivven.features.bridges.connection import SourceConnection, SourceFailed, error_name
from rivven.features.bridges.login import log_in
from rivven.features.bridges.properties import SourceSettings, source_settings
from rivven.protocol.messages import ListOffsetsRequest, MetadataRequest, MetadataResponse
from rivven.protocol.messages.configs import DescribeConfigsRequest
from rivven.protocol.messages.group_admin import ListGroupsRequest, ListGroupsResponse
from rivven.protocol.messages.offsets import OffsetFetchRequest, OffsetFetchResponse
from rivven.protocol.schema import Request
from rivven.text import visible
from rivven.tls.contexts import client_context, install_certificate
from rivven.types import PartitionByName

LATEST, EARLIEST = -1, -2
WITHOUT_MEMBERS = ("", "Empty", "Dead")
"""The states of a listed group that has no members."""
SOURCE_NODES_MAX = 1_000
"""The most brokers that a source may list. Each may cost a connection on every node here.

Limit (Settings of bridges): brokers of a source cluster. Refusal: the bridge pauses; its status says why.
"""
ADDRESSES_PER_TRY = 3
"""The addresses that one request for any broker tries. The next request continues with the others."""

GROUPS_AT_ONCE = 50
"""The groups in one request. Each may have 10,000 partitions before the response gets too large."""

_SEVERAL_GROUPS_SINCE = 8
"""The version of OffsetFetch that came with Kafka 3.0."""
_OFFSETS_BY_NAME_UNTIL = 9


class GroupOffsets(NamedTuple):
    offsets: dict[PartitionByName, tuple[int, str]]
    """Each committed offset with its metadata."""
    codes: dict[str, int]
    """The error codes by topic, and under "" the group's."""


class SourceCluster:
    """A client with one idle connection per source broker. All its requests only read, so retries are safe.

    The constructor raises ValueError for invalid properties, and the methods raise SourceFailed.
    """

    def __init__(
        self, properties: Mapping[str, str], client_id: str, entropy: Callable[[int], bytes], clock: Clock
    ) -> None:
        self.settings = source_settings(properties)
        self.nodes: dict[int, Address] = {}
        self._client_id = client_id
        self._entropy = entropy
        self._clock = clock
        self._context: ssl.SSLContext | None = None
        self._idle: dict[int | None, SourceConnection] = {}
        self._versions: dict[int | None, Mapping[int, tuple[int, int]]] = {}
        self._failures = 0
        self._closed = False

    def close(self) -> None:
        self._closed = True
        while self._idle:
            self._idle.popitem()[1].close()

    async def connect(self, node: int | None = None) -> SourceConnection:
        """Opens an authenticated connection to `node`, or to any broker if None. The caller closes it."""
        if node is not None:
            if node not in self.nodes:
                await self.metadata([])
            if node not in self.nodes:
                raise SourceFailed("address", f"node {node} of the source is down")
            return await self._open(self.nodes[node])
        addresses, failures = list(dict.fromkeys([*self.settings.servers, *self.nodes.values()])), []
        for _ in addresses[:ADDRESSES_PER_TRY]:
            try:
                return await self._open(addresses[self._failures % len(addresses)])
            except SourceFailed as error:
                self._failures += 1
                failures.append(error)
        raise min(failures, key=lambda error: error.kind == "address")

    async def _open(self, address: Address) -> SourceConnection:
        if self.settings.tls and self._context is None:
            self._context = await asyncio.to_thread(_tls_context, self.settings)
        connection = await SourceConnection.open(address, self._client_id, self._context)
        try:
            began = self._clock.monotonic()
            if self.settings.mechanism and (
                life_ms := await log_in(connection, self.settings, self._entropy)
            ):
                connection.ends_at = began + max(1, life_ms / 1000 * 0.8)
        except BaseException:
            connection.close()
            raise
        return connection

    def usable(self, connection: SourceConnection) -> bool:
        return not connection.closed and self._clock.monotonic() < connection.ends_at

    async def send(self, request: Request, node: int | None = None, newest: int | None = None) -> Any:
        """Sends a request in the highest common version, at most `newest`, and returns the response."""
        if (connection := self._idle.pop(node, None)) is not None:
            if self.usable(connection) and (node is None or self.nodes.get(node) == connection.address):
                try:
                    return await self._send_on_connection(connection, request, node, newest)
                except SourceFailed as error:  # The source may have closed the idle connection.
                    if error.kind != "address":
                        raise
            connection.close()
        return await self._send_on_connection(await self.connect(node), request, node, newest)

    async def _send_on_connection(
        self, connection: SourceConnection, request: Request, node: int | None, newest: int | None
    ) -> Any:
        self._versions[node] = connection.versions
        try:
            return await connection.send(request, newest)
        except SourceFailed:
            self._failures += node is None
            raise
        finally:
            if self._closed or connection.closed or self._idle.setdefault(node, connection) is not connection:
                connection.close()

    def speaks(self, node: int, request: type[Request], version: int = 0) -> bool:
        """Whether a broker had this version of a request, or a later one, when it was last asked anything."""
        return self._versions.get(node, {}).get(request.__api_key__, (0, -1))[1] >= version

    async def metadata(self, topics: Iterable[str] | None) -> MetadataResponse:
        """Fetches the metadata of these topics, or of all if None, and updates the brokers' addresses."""
        asked = None if topics is None else [MetadataRequest.MetadataRequestTopic(name=t) for t in topics]
        answer: MetadataResponse = await self.send(
            MetadataRequest(topics=asked, allow_auto_topic_creation=False)
        )
        if len(answer.brokers) > SOURCE_NODES_MAX:
            raise SourceFailed("protocol", f"the source names more than {SOURCE_NODES_MAX} nodes")
        self.nodes = {node.node_id: Address(visible(node.host[:255]), node.port) for node in answer.brokers}
        for gone in self._idle.keys() - self.nodes.keys() - {None}:
            self._idle.pop(gone).close()
        self._versions = {node: each for node, each in self._versions.items() if node in self.nodes}
        return answer

    async def read_bridge_key(self, asked: str, node: int | None = None) -> tuple[int, str | None]:
        """Asks for one of the config keys that Rivven has for bridges, as `KEY` or `KEY=ARGUMENT`.

        Returns the error code, and the value, which is None if the source does not know the key.
        """
        resource = DescribeConfigsRequest.DescribeConfigsResource(
            resource_type=ConfigResource.TOPIC, resource_name=BRIDGE_RESOURCE, configuration_keys=[asked]
        )
        results = (await self.send(DescribeConfigsRequest(resources=[resource]), node)).results
        key = asked.partition("=")[0]
        pieces = [each.value or "" for result in results for each in result.configs if each.name == key]
        code = next((each.error_code for each in results if each.error_code), 0)
        return code, "".join(pieces) if pieces else None

    async def offsets(self, described: MetadataResponse, timestamp: int) -> dict[PartitionByName, int]:
        """Returns the topics' LATEST or EARLIEST offsets. A partition whose leader fails is left out."""
        led: dict[int, dict[PartitionByName, int]] = {}
        async for topic in iterate_with_pauses(described.topics):
            async for each in iterate_with_pauses(topic.partitions, 1024):
                if topic.name and each.leader_id in self.nodes:
                    led.setdefault(each.leader_id, {})[topic.name, each.partition_index] = each.leader_epoch
        found: dict[PartitionByName, int] = {}
        asked = (self.list_broker_offsets(node, epochs, timestamp) for node, epochs in led.items())
        for answer in await asyncio.gather(*asked, return_exceptions=True):
            if not isinstance(answer, BaseException):
                found |= answer
            elif not isinstance(answer, SourceFailed):
                raise answer
        return found

    async def list_broker_offsets(
        self, node: int, epochs: Mapping[PartitionByName, int], timestamp: int
    ) -> dict[PartitionByName, int]:
        """Sends ListOffsets for `timestamp` to one source broker, and returns the offsets. `epochs` has the
        partitions that the broker leads, with their leader epochs.
        """
        topics: dict[str, list[ListOffsetsRequest.ListOffsetsPartition]] = {}
        for (name, index), epoch in epochs.items():
            topics.setdefault(name, []).append(
                ListOffsetsRequest.ListOffsetsPartition(
                    partition_index=index, current_leader_epoch=epoch, timestamp=timestamp
                )
            )
        asked = [ListOffsetsRequest.ListOffsetsTopic(name=name, partitions=of) for name, of in topics.items()]
        answer = await self.send(ListOffsetsRequest(replica_id=-1, topics=asked, timeout_ms=10_000), node)
        return {
            (topic.name, each.partition_index): each.offset
            async for topic in iterate_with_pauses(answer.topics)
            async for each in iterate_with_pauses(topic.partitions, 1024)
            if not each.error_code and each.offset >= 0 and (topic.name, each.partition_index) in epochs
        }

    async def list_broker_groups(self, node: int) -> list[ListGroupsResponse.ListedGroup]:
        """Returns the groups that a source broker coordinates."""
        listed: ListGroupsResponse = await self.send(ListGroupsRequest(), node)
        if listed.error_code:
            raise SourceFailed("protocol", error_name(listed.error_code))
        return listed.groups

    async def committed_offsets(self, node: int, groups: Sequence[str]) -> dict[str, GroupOffsets]:
        """Returns the offsets of groups that `list_broker_groups` has found at this node."""
        found = {}
        if not self.speaks(node, OffsetFetchRequest, _SEVERAL_GROUPS_SINCE):
            for name in groups:
                answer = await self.send(OffsetFetchRequest(group_id=name, topics=None), node, 7)
                found[name] = await _group_offsets(answer)
            return found
        for some in batched(groups, GROUPS_AT_ONCE, strict=False):
            asked = [OffsetFetchRequest.OffsetFetchRequestGroup(group_id=name, topics=None) for name in some]
            answer = await self.send(OffsetFetchRequest(groups=asked), node, _OFFSETS_BY_NAME_UNTIL)
            found |= {each.group_id: await _group_offsets(each) for each in answer.groups}
        if found.keys() != set(groups):
            raise SourceFailed("protocol", "the source does not answer OffsetFetch as it was asked")
        return found


async def _group_offsets(
    answer: OffsetFetchResponse | OffsetFetchResponse.OffsetFetchResponseGroup,
) -> GroupOffsets:
    offsets, codes = {}, {"": answer.error_code}
    topics: Sequence[Any] = answer.topics
    async for topic in iterate_with_pauses(topics, 16):
        for row in topic.partitions:
            if row.error_code:
                codes[topic.name] = row.error_code
            if row.committed_offset >= 0:
                offsets[topic.name, row.partition_index] = row.committed_offset, row.metadata or ""
    no_errors = ErrorCode.NONE, ErrorCode.GROUP_ID_NOT_FOUND
    return GroupOffsets(offsets, {name: code for name, code in codes.items() if code not in no_errors})


def _tls_context(settings: SourceSettings) -> ssl.SSLContext:
    """Builds the TLS context for a source. Runs on a thread, because the system's CAs load slowly."""
    name = "ssl.ca.pem"
    try:
        context = client_context(ca_pem=settings[name] or None)
        context.check_hostname = settings["ssl.endpoint.identification.algorithm"].lower() != "none"
        name = "ssl.cipher.suites"
        if settings[name]:
            context.set_ciphers(settings[name])
        name = "ssl.certificate.pem or ssl.key.pem"
        if key := settings["ssl.key.pem"]:
            certificate = settings["ssl.certificate.pem"]
            install_certificate(context, certificate.encode(), key.encode(), settings["ssl.key.password"])
    except OSError, ValueError, TypeError:  # TypeError: the text is not ASCII.
        raise SourceFailed("trust", f"{name} of the source's properties cannot be used") from None
    return context
