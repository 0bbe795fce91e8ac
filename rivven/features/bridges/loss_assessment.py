"""Makes the one list of what a fail-over now would lose, for a bridge's status, a dry run and a promotion.

The list has two parts:

- What only the source can tell: its topics, settings and groups, and its end offsets. Whoever has asked the
  source calls `learn`, be it the controller in a round or any node for a request. The node keeps the result,
  and the controller also stores it in the metadata, because a fail-over often finds the source gone.
- What this cluster can tell: the mirrors' ends, stops, gaps, open transactions and schemas. `list_losses`
  adds that anew each time.

What could not be found out is an entry too, so an empty list always means that nothing is lost.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from uuid import UUID

from rivven.clock import Clock
from rivven.cluster.metadata.mirrors.bridges import WHOLE_TOPIC, Bridge
from rivven.cluster.metadata.service import MetadataService
from rivven.config.timestamps import format_timestamp
from rivven.features.bridges.loss_rules import (
    NO_MIRROR,
    list_group_losses,
    list_hidden_groups,
    list_local_group_losses,
    list_topic_losses,
)
from rivven.features.bridges.losses import Cause, Loss, order_losses, pack_losses, unpack_losses
from rivven.features.bridges.mirror_lag import (
    Reports,
    list_missing_records,
    list_open_transactions,
    measure_mirrors,
    mirrors_by_name,
)
from rivven.features.bridges.missing_schemas import find_missing_schemas
from rivven.features.bridges.node_calls import (
    HAS_MEMBERS,
    BridgeFindings,
    BridgeNodes,
    LocalGroup,
    SourceKnowledge,
)
from rivven.features.bridges.share_group_sync import QueuePlan
from rivven.features.bridges.source_metadata import SourceGroups, Survey
from rivven.types import PartitionByName

_REUSE_SECONDS: Final = 60.0
"""How long the answers serve that are too costly for every round: the source audits each denial, and the
search for schemas reads records.
"""

_ONLY_IF_FORCED: Final = (Cause.QUEUES_FORCED, Cause.POSITIONS_FORCED)


class HiddenNames(NamedTuple):
    topics: Collection[str] = ()
    groups: Collection[str] = ()


@dataclass
class SourceView:
    """One look at a source, as far as it got."""

    survey: Survey
    ends: Mapping[PartitionByName, int]
    groups: SourceGroups = field(default_factory=SourceGroups)
    queues: QueuePlan = field(default_factory=QueuePlan)
    local_groups: Mapping[str, LocalGroup] = field(default_factory=dict)
    hidden: HiddenNames = field(default_factory=HiddenNames)
    failure: str = ""
    """The reason why the look is not complete, or ""."""


class SourceState(NamedTuple):
    """The part of the list that only the source can tell."""

    losses: Collection[Loss]
    ends: Mapping[PartitionByName, int]
    answers: bool = True


class _Probe(NamedTuple):
    at: float
    login: Mapping[str, bytes]
    asked: HiddenNames
    hidden: HiddenNames


class LossAssessor:
    """Runs on any node, and changes nothing but its own memory."""

    def __init__(self, metadata: MetadataService, nodes: BridgeNodes, clock: Clock) -> None:
        self._metadata, self._nodes, self._clock = metadata, nodes, clock
        self._probes: dict[UUID, _Probe] = {}
        self._schemas: dict[UUID, tuple[float, list[Loss]]] = {}

    def keep(self, bridges: Collection[Bridge]) -> None:
        """Forgets all about other bridges."""
        ids = {each.bridge_id for each in bridges}
        self._probes = {key: each for key, each in self._probes.items() if key in ids}
        self._schemas = {key: each for key, each in self._schemas.items() if key in ids}
        self._nodes.known = {name: each for name, each in self._nodes.known.items() if each.bridge_id in ids}

    async def complete_view(
        self, bridge: Bridge, view: SourceView, known: SourceKnowledge | None, *, fresh: bool
    ) -> None:
        """Adds what the selected groups have here, and what the login may not see. Raises RivvenError."""
        view.local_groups = await self._nodes.read_local_groups(bridge, view.groups.selected)
        asked, now = self._unseen_names(bridge, view, known), self._clock.monotonic()
        last = None if fresh else self._probes.get(bridge.bridge_id)
        if last and (last.login, last.asked) == (bridge.sealed, asked) and now - last.at < _REUSE_SECONDS:
            view.hidden = last.hidden
            return
        topics = await view.survey.hidden_topics(asked.topics)
        view.hidden = HiddenNames(topics, await view.survey.hidden_groups(asked.groups))
        self._probes[bridge.bridge_id] = _Probe(now, bridge.sealed, asked, view.hidden)

    def _unseen_names(self, bridge: Bridge, view: SourceView, known: SourceKnowledge | None) -> HiddenNames:
        """Returns the selected names that the source does not list. They are either missing or hidden.

        A pattern of groups is asked about as if it were a name. Only a permission for all that it matches
        covers that name.
        """
        mirrors = mirrors_by_name(bridge, self._metadata.image)
        named = {name for name in bridge.topics if "*" not in name and bridge.takes_topic(name)}
        ended = {name for name, mirror in mirrors.items() if mirror.has_ended(WHOLE_TOPIC)}
        topics = ((named - mirrors.keys()) | ended) - view.survey.topics.keys()
        earlier = {each.name for each in _last_losses(bridge, known) if each.cause is Cause.GROUPS_HIDDEN}
        earlier.update(known.groups if known else ())
        groups = {*(bridge.groups or ["*"]), *(name for name in earlier if name and bridge.takes_group(name))}
        return HiddenNames(topics, groups - view.groups.listed)

    def learn(self, bridge: Bridge, view: SourceView, findings: BridgeFindings) -> SourceState:
        """Returns the losses that a look at the source shows, and keeps them as the last known."""
        image, survey = self._metadata.image, view.survey
        mirrors = mirrors_by_name(bridge, image)
        hidden_groups = {*view.hidden.groups, *view.groups.denied}
        losses = [
            *list_topic_losses(bridge, survey.topics, image, self._metadata.topic_defaults, findings.topics),
            *(Loss(Cause.TOPICS_HIDDEN, name) for name in view.hidden.topics),
            *(Loss(Cause.TOPICS_NOT_COPIED, name) for name in survey.all_topics - survey.topics.keys()),
            *list_hidden_groups(bridge, hidden_groups),
            *list_group_losses(view.groups, view.local_groups, mirrors),
            *(_refused_group(name, text) for name, text in findings.groups.items()),
            *(Loss(Cause.GROUPS_NOT_COPIED, name) for name in view.queues.left),
            *view.queues.losses,
        ]
        groups = hidden_groups.union(view.groups.offsets)
        if failure := view.failure or view.groups.failure or view.queues.failure:
            earlier = _last_losses(bridge, findings.known)
            losses += [each for each in earlier if _needs_full_answer(each) and not each.more]
            losses.append(Loss(Cause.SOURCE_PARTLY_SILENT, bridge.address, failure))
            groups.update(findings.known.groups if findings.known else ())
        followed = survey.followed_topics(image)
        ends = {partition: end for partition, end in view.ends.items() if partition[0] in followed}
        # A source that goes away during the look tells no ends, and the earlier ones are needed just then.
        last_ends = _last_ends(findings.known) | ends
        self._nodes.known[bridge.name] = SourceKnowledge(
            bridge.bridge_id,
            self._clock.now_ms(),
            pack_losses(each for each in losses if each.cause not in _ONLY_IF_FORCED),
            [(topic, index, end) for (topic, index), end in last_ends.items() if topic in followed],
            sorted(groups),
        )
        return SourceState(losses, ends)

    async def recall(
        self, bridge: Bridge, known: SourceKnowledge | None, reports: Reports, *, answers: bool
    ) -> SourceState:
        """Returns what was last known of the source. Unless it still `answers`, an entry says so, and
        others name the groups that may have moved here since.
        """
        losses = _last_losses(bridge, known)
        ends = _last_ends(known)
        for partition, (_, report) in reports.items():  # A leader's last fetch may be newer.
            if report.source_end > ends.get(partition, -1):
                ends[partition] = report.source_end
        deleted = {topic for topic, _ in ends} - mirrors_by_name(bridge, self._metadata.image).keys()
        losses += [Loss(Cause.TOPICS_NOT_FOLLOWING, e, NO_MIRROR) for e in deleted if bridge.takes_topic(e)]
        if not answers:
            when = "no running node has had an answer"
            if known is not None:
                when = f"last answer at {format_timestamp(known.at_ms // 1000 * 1000)}"
            losses = [each for each in losses if each.cause is not Cause.SOURCE_PARTLY_SILENT]
            losses += [Loss(Cause.SOURCE_SILENT, bridge.address, when), Loss(Cause.STALE_QUEUES)]
            losses += await self._find_local_group_losses(bridge, known, losses)
        return SourceState(losses, ends, answers)

    async def _find_local_group_losses(
        self, bridge: Bridge, known: SourceKnowledge | None, earlier: Collection[Loss]
    ) -> list[Loss]:
        if not bridge.groups:
            return []
        # The known names include hidden groups and patterns, which have their entries.
        named = {each.name for each in earlier if each.kind == "group"}
        seen = known.groups if known else ()
        at_source = {name for name in seen if bridge.takes_group(name) and "*" not in name} - named
        names = at_source | await self._nodes.list_local_groups(bridge)
        return list(list_local_group_losses(await self._nodes.read_local_groups(bridge, names), at_source))

    async def find_schema_losses(self, bridge: Bridge, *, fresh: bool) -> list[Loss]:
        now, last = self._clock.monotonic(), self._schemas.get(bridge.bridge_id)
        if last is not None and not fresh and now - last[0] < _REUSE_SECONDS:
            return last[1]
        missing = await find_missing_schemas(self._metadata, self._nodes, bridge)
        losses = [Loss(Cause.MISSING_SCHEMAS, each.name, each.reason) for each in missing]
        self._schemas[bridge.bridge_id] = now, losses
        return losses

    def list_losses(
        self,
        bridge: Bridge,
        source: SourceState,
        reports: Reports,
        others: Collection[Loss],
        *,
        forced: bool,
        transactional_ids: Mapping[int, str] = {},
    ) -> list[Loss]:
        """Returns the whole list. `others` are the losses of schemas and queues that the caller has found."""
        image = self._metadata.image
        rows, mirrors = measure_mirrors(bridge, image, reports, source.ends), mirrors_by_name(bridge, image)
        records = list_missing_records(rows, mirrors, forced=forced, source_answers=source.answers)
        transactions = list_open_transactions(reports, transactional_ids)
        return order_losses([*source.losses, *records, *transactions, *others])


def _last_losses(bridge: Bridge, known: SourceKnowledge | None) -> list[Loss]:
    return unpack_losses(known.losses if known else bridge.losses or ())


def _last_ends(known: SourceKnowledge | None) -> dict[PartitionByName, int]:
    return {(topic, index): end for topic, index, end in known.ends} if known else {}


def _needs_full_answer(loss: Loss) -> bool:
    """Whether a look that got only the source's topics and end offsets would miss the entry."""
    return loss.kind in ("group", "setting") or loss.cause is Cause.TOPICS_HIDDEN


def _refused_group(name: str, problem: str) -> Loss:
    if problem == HAS_MEMBERS:
        return Loss(Cause.GROUPS_ACTIVE_HERE, name)
    return Loss(Cause.GROUPS_REFUSED, name, problem)
