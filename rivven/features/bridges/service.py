"""The bridge operations that contact the source: validation on create and update, and measuring the lag."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from typing import Final
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from rivven.api.cluster_ids import is_id_of_cluster
from rivven.cluster.metadata.group_configs import DeadLetterWriter
from rivven.cluster.metadata.mirrors.bridges import (
    WHOLE_TOPIC,
    Bridge,
    BridgeAuthor,
    ChangeBridge,
    CreateBridge,
)
from rivven.cluster.metadata.mirrors.write_rules import WAITS, can_block_mirror
from rivven.errors import InvalidRequest, RivvenError
from rivven.features.bridges.controller import BridgeParts
from rivven.features.bridges.credentials import seal_properties, unseal_properties
from rivven.features.bridges.data_rule_check import Rules
from rivven.features.bridges.mirror_plan import NAME_TAKEN, mirrored_topics, should_mirror
from rivven.features.bridges.promotion import abbreviate_list
from rivven.features.bridges.promotion_warnings import BridgeWarning, WarningKind
from rivven.features.bridges.properties import source_settings
from rivven.features.bridges.share_group_sync import Promoter, QueuePlan
from rivven.features.bridges.source import SourceCluster
from rivven.features.bridges.source_acls import SourceAccess, read_acls_and_quotas
from rivven.features.bridges.source_metadata import Survey
from rivven.rights.authorizer import Subject
from rivven.types import PartitionByName

_TRY_SECONDS: Final = 12.0
"""The timeout for validating a source. It is below the 15 seconds that a CLI command waits for a response."""

_QUERY_SECONDS: Final = 5.0
_NAMING_SECONDS: Final = 4.0
"""How long the coordinators here may take to tell which share groups were copied."""

PROPERTY_CHARACTERS_MAX: Final = 512 << 10
"""The size limit of one source's properties. A bundle of all public CA certificates takes 200 KB.

Limit (Settings of bridges): client properties for a source cluster, in characters. Refusal: 422.
"""


class MirrorStatus(Struct, frozen=True):
    topic: str
    partition: int
    leader: int | None
    end: int | None
    source_end: int | None
    lag: int | None
    stopped: bool
    problem: str
    gaps: list[str]


class BridgeStatus(Struct, frozen=True):
    lag: int | None
    problem: str
    waiting: str
    partitions: list[MirrorStatus]
    topic_problems: dict[str, str]
    group_problems: dict[str, str]
    copied_groups: int
    queue_warnings: list[str] = []


class PromotionEffects(Struct, frozen=True):
    queue_warnings: list[str]
    dead_letter_topics: dict[str, str]
    """By share group: the topic to which its dead letters go with the promoter's rights."""


class BridgeService:
    """Creates, updates and describes bridges, on any node. The methods raise RivvenError."""

    def __init__(
        self,
        parts: BridgeParts,
        secret: Callable[[], Awaitable[bytes]],
        connect: Callable[[Mapping[str, str]], SourceCluster],
        check_regions: Callable[[Bridge, str, str], None],
        ports: Collection[int],
        own_rules: Callable[[str], Rules],
        writer_of: Callable[[Subject, str], DeadLetterWriter],
    ) -> None:
        self.writer_of = writer_of
        self._parts, self._metadata = parts, parts.metadata
        self._secret, self._connect, self._check_regions = secret, connect, check_regions
        self._own_ports = {(self._metadata.node_id, port) for port in ports}
        self._own_rules = own_rules

    async def create(
        self,
        *,
        name: str,
        properties: Mapping[str, str],
        topics: Sequence[str],
        groups: Sequence[str],
        into: str,
        source_region: str,
        target_region: str,
        key_id: str,
        validate_only: bool,
        author: BridgeAuthor,
    ) -> Bridge:
        """Validates the source and creates the bridge. The result's `note` has warnings, not stored."""
        realm = f"{into}/default" if into and "/" not in into else into
        address = properties.get("bootstrap.servers", "")
        given = Bridge(
            name,
            UUID(bytes=self._parts.entropy(16), version=4),
            address,
            "",
            {},
            (*topics,),
            (*groups,),
            realm,
            "",
            source_region,
            key_id,
            author=author,
        )
        asked: Bridge = await self._metadata.submit(CreateBridge(given, validate_only=True))
        self._check_regions(asked, target_region, author.principal)
        survey = await self._validate_source(asked, properties)
        asked = replace(asked, source_cluster=survey.cluster_id)
        if not validate_only:
            sealed = seal_properties(properties, asked.bridge_id, [await self._secret()], self._parts.entropy)
            asked = await self._metadata.submit(CreateBridge(replace(asked, sealed=sealed)))
        notes = self._warnings(asked, survey.topics)
        if not survey.topics:
            notes.insert(0, "the login sees no topic that matches yet")
        if source_settings(properties).fixed_token:
            notes.append("the login's token is fixed, so the bridge waits from its expiry until an update")
        return replace(asked, note="; ".join(notes))

    def _warnings(self, bridge: Bridge, found: Collection[str]) -> list[str]:
        """Returns warnings on name clashes, denials and data rules, for `found` and the named topics."""
        image = self._metadata.image
        own = mirrored_topics(bridge, image)
        names = {*found, *(each for each in bridge.topics if "*" not in each and should_mirror(bridge, each))}
        taken = {each for each in names if bridge.prefix + each in image.topics and each not in own}
        covered: dict[str, list[str]] = {}
        for name in names - taken:
            for rule in filter(can_block_mirror, self._own_rules(bridge.prefix + name)):
                covered.setdefault(rule.name, []).append(name)
        notes = (
            [f"these topics are here already, and are left alone: {abbreviate_list(taken)}"] if taken else []
        )
        if denied := {name for name in names - taken - own.keys() if self._parts.denies_mirror(bridge, name)}:
            notes.append(
                f"you are denied Create on these topics, so they get no mirror: {abbreviate_list(denied)}"
            )
        if covered:
            rules = abbreviate_list(
                f"{rule} ({abbreviate_list(topics, 3)})" for rule, topics in covered.items()
            )
            notes.append(
                f"rules on write hold here: {rules}; a mirror {WAITS}; if the source masks with the same"
                " rule, what it has stored before that rule may arrive as it is"
            )
        return notes

    async def update(
        self,
        bridge: Bridge,
        *,
        properties: Mapping[str, str] | None,
        topics: Sequence[str] | None,
        groups: Sequence[str] | None,
        key_id: str | None,
        validate_only: bool,
        author: BridgeAuthor,
    ) -> Bridge:
        if key_id is not None and properties is None:
            raise InvalidRequest(
                "a bridge's key_id identifies its credentials,"
                " so it can be changed only together with the connection properties"
            )
        change = ChangeBridge(
            bridge.name,
            bridge.bridge_id,
            None if topics is None else tuple(topics),
            None if groups is None else tuple(groups),
            None if properties is None else properties.get("bootstrap.servers", ""),
            key_id=key_id,
            author=None if topics is None else author,
        )
        changed: Bridge = await self._metadata.submit(replace(change, validate_only=True))
        found: Collection[str] = ()
        if properties is None and topics is not None:
            with suppress(RivvenError):  # Patterns can change while the source is down.
                found = (await self._query_source(changed))[0].topics
        if properties is not None:
            found = (await self._validate_source(changed, properties)).topics
            change = replace(
                change,
                sealed=seal_properties(
                    properties, bridge.bridge_id, [await self._secret()], self._parts.entropy
                ),
            )
        changed = changed if validate_only else await self._metadata.submit(change)
        notes = [] if topics is None else self._warnings(changed, found)
        return replace(changed, note="; ".join(notes)) if notes else changed

    async def _query_source(self, bridge: Bridge) -> tuple[Survey, dict[PartitionByName, int]]:
        """Returns the source's topic metadata and end offsets."""
        async with _source_timeout(_QUERY_SECONDS, bridge.address):
            with closing(self._connect(unseal_properties(bridge, await self._secret()))) as source:
                survey = await Survey.fetch(source, bridge, mirrored_topics(bridge, self._metadata.image))
                return survey, await survey.end_offsets(survey.topics)

    async def _plan_queues(self, bridge: Bridge, *, forced: bool) -> QueuePlan:
        """Returns what a promotion would now do with the source's share groups."""
        try:
            async with _source_timeout(_QUERY_SECONDS, bridge.address):
                with closing(self._connect(unseal_properties(bridge, await self._secret()))) as source:
                    mirrored = mirrored_topics(bridge, self._metadata.image)
                    survey = await Survey.fetch(source, bridge, mirrored)
                    taken = self._metadata.image.topics
                    topics = {n for n in survey.topics if n in mirrored or bridge.prefix + n not in taken}
                    return await self._parts.queues.plan(bridge, source, topics, forced=forced)
        except RivvenError as error:
            return QueuePlan(failure=error.message)

    async def prepare_promotion(self, bridge: Bridge, promoter: Promoter) -> PromotionEffects:
        """Checks the promoter's rights on the dead letters of share groups, and makes them their writer.

        A dry run changes nothing.
        """
        if bridge.state in ("closing", "promoted"):
            plan = QueuePlan()
        elif promoter.forces and not promoter.dry_run:
            plan = QueuePlan(failure="a forced promotion does not wait for the source")
        else:  # The source may have groups that the controller has not copied yet.
            plan = await self._plan_queues(bridge, forced=promoter.forces)
        adopted = await self._parts.queues.adopt_dead_letters(bridge, plan, promoter)
        return PromotionEffects(await self._queue_warnings(bridge, plan), adopted)

    async def _queue_warnings(self, bridge: Bridge, plan: QueuePlan) -> list[str]:
        if not plan.failure:
            return [each.text for each in plan.warnings]
        with suppress(TimeoutError):  # The last warning covers the groups that are not named.
            async with asyncio.timeout(_NAMING_SECONDS):
                await self._parts.queues.plan_without_source(bridge, plan)
        return [each.text for each in (*plan.warnings, BridgeWarning(WarningKind.STALE_QUEUES))]

    async def access(self, properties: Mapping[str, str]) -> SourceAccess:
        """Returns a source's ACLs and quotas. Needs no bridge, so deny ACLs can precede the mirrors."""
        _check_size(properties)
        async with _source_timeout(_TRY_SECONDS, properties.get("bootstrap.servers", "")):
            with closing(self._connect(properties)) as source:
                return await read_acls_and_quotas(source)

    async def _validate_source(self, bridge: Bridge, properties: Mapping[str, str]) -> Survey:
        _check_size(properties)
        if bridge.key_id and not properties.get("security.protocol", "").upper().endswith("SSL"):
            raise InvalidRequest(
                "a bridge with a key_id must be encrypted: set its security.protocol to SSL or SASL_SSL"
            )
        async with _source_timeout(_TRY_SECONDS, bridge.address):
            with closing(self._connect(properties)) as source:
                survey = await Survey.fetch(source, bridge)
                # A cluster that was restored or cloned from this one has the same id.
                if (
                    is_id_of_cluster(self._metadata.image.cluster_id, survey.cluster_id)
                    and survey.ports & self._own_ports
                ):
                    raise InvalidRequest(
                        "the bridge's source is this cluster itself; to share topics between namespaces,"
                        " export them"
                    )
                await self._parts.agree(source, bridge, dict.fromkeys([*survey.topics][:1], ""))
                if denied := await survey.unreadable_topics():
                    raise InvalidRequest(
                        f"the login may not read these topics at the source: {abbreviate_list(denied)}"
                    )
                await survey.read_settings()
        if problems := [f"{name}: {each.problem}" for name, each in survey.topics.items() if each.problem]:
            raise InvalidRequest(abbreviate_list(problems, 3))
        return survey

    async def status(self, bridge: Bridge, *, ask_source: bool = True) -> BridgeStatus:
        """Returns a bridge's status. The source is asked first, so lag 0 covers all earlier writes."""
        if bridge.state == "promoted":
            return BridgeStatus(0, "", "", [], {}, {}, 0)
        survey, ends, problem = None, dict[PartitionByName, int](), ""
        queue_warnings = []
        if ask_source and bridge.state in ("following", "paused"):  # A promotion polls the source itself.
            try:
                survey, ends = await self._query_source(bridge)
            except RivvenError as error:
                problem = error.message
            plan = QueuePlan(failure=problem) if problem else await self._plan_queues(bridge, forced=False)
            queue_warnings = await self._queue_warnings(bridge, plan)
        reports, findings = await self._parts.nodes.gather(bridge)
        image, rows, lags = self._metadata.image, [], list[int | None]()
        topics, skipped = mirrored_topics(bridge, image), dict(findings.topics)
        if survey:
            for name in survey.topics.keys() - topics.keys():
                if bridge.prefix + name in image.topics:
                    skipped[name] = NAME_TAKEN
                else:
                    skipped.setdefault(name, "it is not a mirror yet")
                    lags.append(None)
        for name, topic in sorted(topics.items()):
            mirror, theirs = image.mirrors[topic.topic_id], survey and survey.topics.get(name)
            ended = WHOLE_TOPIC in mirror.stopped
            for index in range(max(topic.partitions, theirs.partitions if theirs and not ended else 0)):
                leader, report = reports.get((name, index), (None, None))
                end = None if report is None else report.end
                source_end = None if ended else ends.get((name, index))
                if survey is None and not problem and report and report.source_end >= 0:
                    source_end = report.source_end
                lag = None if end is None or source_end is None else max(0, source_end - end)
                stop = mirror.stop_of(index)
                if stop and not lag:  # A truncated source may have other records at these offsets.
                    lag = None
                text = stop or (report.problem if report else "no leader here has answered")
                gaps = [gap.text for gap in mirror.gaps.get(index, ())]
                gaps += ["it stays as it is, and is not copied any further"] * mirror.has_ended(index)
                rows.append(MirrorStatus(name, index, leader, end, source_end, lag, bool(stop), text, gaps))
                if not mirror.has_ended(index) and (
                    theirs or not ended
                ):  # A recreated topic still has to be mirrored.
                    lags.append(lag)
        total = None if problem or None in lags else sum(filter(None, lags))
        return BridgeStatus(
            total,
            problem or findings.problem,
            findings.waiting,
            rows,
            skipped,
            findings.groups,
            findings.copied_groups,
            queue_warnings,
        )


def _check_size(properties: Mapping[str, str]) -> None:
    if sum(map(len, (*properties, *properties.values()))) > PROPERTY_CHARACTERS_MAX:
        raise InvalidRequest(
            f"the connection properties of a bridge may have at most {PROPERTY_CHARACTERS_MAX} characters"
        )


@asynccontextmanager
async def _source_timeout(seconds: float, address: str) -> AsyncIterator[None]:
    """Applies a timeout, and turns a source's errors into InvalidRequest, as this broker is not at fault."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise InvalidRequest(f"the source at {address} did not answer in {seconds:g} s") from None
    except RivvenError as error:
        raise InvalidRequest(error.message) from None
