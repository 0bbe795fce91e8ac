"""Follows the source of one bridge, and takes it through a promotion. Only the controller runs this.

A follower serves one value of the `Bridge`. Any change of that ends it, and another begins with the new one.
It keeps nothing that the next controller would miss.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from rivven.audit.events import FAILURE, SUCCESS
from rivven.bridges.batches import TRUNCATED
from rivven.bridges.copy_audit import CopyAudit
from rivven.bridges.nodes import HAS_MEMBERS, NO_COORDINATOR, BridgeFindings, BridgeNodes
from rivven.bridges.plan import NAME_TAKEN, mirrored_topics, plan_topics
from rivven.bridges.promotion import Position, all_closed, grouped, promotion_step, some_of
from rivven.bridges.rule_check import RULE_WAIT
from rivven.bridges.source import SourceCluster
from rivven.bridges.survey import SourceGroups, Survey
from rivven.bridges.terms import UnwelcomeSource
from rivven.clock import Clock
from rivven.cluster.metadata.bridges import (
    WHOLE_TOPIC,
    Bridge,
    BridgeState,
    ForMirror,
    MoveBridge,
    StopMirror,
)
from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.service import MetadataService
from rivven.errors import DiskFull, ErrorCode, RivvenError
from rivven.telemetry.bridge_metrics import BridgeMetrics
from rivven.text import visible

_log = logging.getLogger("rivven.bridges")

ROUND_SECONDS: Final = 5.0
"""Topics, settings and group offsets follow the source this often."""

_FIRST_RECORDS_SECONDS: Final = 1.0
_STEP_SECONDS: Final = 0.5
_PATIENCE_SECONDS: Final = 5.0
"""How long a promotion waits for a source that fails."""

_PASSING: Final = (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_CONTROLLER, ErrorCode.BROKER_NOT_AVAILABLE)


@dataclass(frozen=True)
class BridgeParts:
    """What the followers and the routes work with. The calls raise RivvenError."""

    metadata: MetadataService
    clock: Clock
    entropy: Callable[[int], bytes]
    nodes: BridgeNodes
    metrics: BridgeMetrics
    audit: CopyAudit
    source_of: Callable[[Bridge], Awaitable[SourceCluster]]
    agree: Callable[[SourceCluster, Bridge, Mapping[str, str]], Awaitable[Mapping[str, str]]]
    """Checks consent and regions, and copies the rules and schemas of mirrors. Gives those that wait."""


@dataclass
class _Round:
    """One look at the source, and at the leaders here."""

    partitions: list[Position]
    ends: dict[Position, int]
    copied: dict[Position, int]
    groups: SourceGroups = field(default_factory=SourceGroups)


class BridgeFollower:
    def __init__(self, bridge: Bridge, parts: BridgeParts, told: set[str]) -> None:
        """`told` has the problems that the log knows of. It outlives the follower."""
        self.bridge, self._parts, self._metadata, self._told = bridge, parts, parts.metadata, told
        before = parts.nodes.findings.get(bridge.name, BridgeFindings())
        self._found = parts.nodes.findings[bridge.name] = replace(before, waiting="")
        self._source: SourceCluster | None = None
        self._missing: set[str] = set()
        self._held_up: dict[str, str] = {}
        """The partitions that their leaders cannot copy for the time being, with the reasons."""
        self._compared: set[Position] = set()

    async def run(self) -> None:
        try:
            await {"promoting": self._promote, "closing": self._close}.get(self.bridge.state, self._follow)()
        finally:
            if self._source is not None:
                self._source.close()

    # -- following -------------------------------------------------------------------------------------------

    async def _follow(self) -> None:
        while True:
            due, mirrors = self._parts.clock.monotonic() + ROUND_SECONDS, len(self._metadata.image.mirrors)
            await self._round()
            # The offsets in new mirrors had to wait for their first records.
            left = 0 if len(self._metadata.image.mirrors) > mirrors else due - self._parts.clock.monotonic()
            await asyncio.sleep(max(_FIRST_RECORDS_SECONDS, left))

    async def _round(self) -> _Round | None:
        """A paused bridge only measures its lag. None says that the source has failed."""
        bridge, found, seen = self.bridge, self._found, None
        try:
            source = self._source = self._source or await self._parts.source_of(bridge)
            survey = await Survey.of(source, bridge, mirrored_topics(bridge, self._metadata.image))
            if bridge.fetches:
                found.topics = await self._follow_topics(source, survey)
            image = self._metadata.image
            topics = {
                name: topic
                for name, topic in mirrored_topics(bridge, image).items()
                if name in survey.topics
                and survey.topics[name].topic_id == image.mirrors[topic.topic_id].source_id
                if WHOLE_TOPIC not in image.mirrors[topic.topic_id].stopped
            }
            groups = SourceGroups() if bridge.state == "paused" else await survey.groups(topics)
            seen = _Round(survey.positions(topics), await survey.ends(topics), await self._copied(), groups)
            await self._store_offsets(seen, renew=bridge.forced)
            silent = [f"{name}-{index}" for name, index in seen.partitions if (name, index) not in seen.ends]
            found.problem = groups.failure or (
                f"no leader at the source for {some_of(silent)}" if silent else ""
            )
        except RivvenError as error:
            found.problem = error.message
            if isinstance(error, UnwelcomeSource):
                with suppress(RivvenError):  # The next round tries again.
                    pause = MoveBridge(bridge.name, bridge.bridge_id, "paused", bridge.step, error.message)
                    await self._metadata.submit(pause)
        self._publish(seen)
        return None if found.problem else seen

    async def _follow_topics(self, source: SourceCluster, survey: Survey) -> dict[str, str]:
        bridge, metadata = self.bridge, self._metadata
        await self._parts.agree(source, bridge, dict.fromkeys([*survey.topics][:1], ""))
        await survey.read_settings()
        plan = plan_topics(
            bridge, survey.topics, metadata.image, metadata.topic_defaults, metadata.new_topic_id
        )
        due = [*plan.commands, *(each for each in plan.missing.items() if each[0] in self._missing)]
        self._missing = set(plan.missing)
        new = {
            name
            for name, each in due
            if isinstance(each, ForMirror) and isinstance(each.command, CreateTopic)
        }
        starts = await survey.starts(new) if new else {}
        commands: list[tuple[str, ForMirror | StopMirror]] = []
        for name, command in due:
            if isinstance(command, ForMirror) and name in new:
                own = [starts.get(position, -1) for position in survey.positions([name])]
                if -1 in own or metadata.disk_is_full():
                    plan.problems[name] = (
                        "a partition has no leader at the source" if -1 in own else DiskFull().message
                    )
                    continue
                command = replace(command, starts=tuple(own))
            commands.append((name, command))
        for (name, _), reply in zip(
            commands, await metadata.submit_all([each for _, each in commands]), strict=True
        ):
            if isinstance(reply, RivvenError) and reply.code not in _PASSING:
                plan.problems[name] = f"it cannot follow here: {reply.message}"
            elif isinstance(reply, BaseException):
                raise reply
        stored = {name: topic.name for name, topic in mirrored_topics(bridge, metadata.image).items()}
        waiting = await self._parts.agree(
            source, bridge, {name: stored[name] for name in stored.keys() & survey.topics.keys()}
        )
        return {**{name: each.reason for name, each in plan.missing.items()}, **plan.problems, **waiting}

    async def _copied(self) -> dict[Position, int]:
        reports, _ = await self._parts.nodes.gather(self.bridge)
        every = ((f"{name}-{index}", report.problem) for (name, index), (_, report) in reports.items())
        self._held_up = {name: problem for name, problem in every if problem}
        self._compared = {position for position, (_, report) in reports.items() if report.compared}
        return {position: report.end for position, (_, report) in reports.items()}

    async def _store_offsets(self, seen: _Round, *, renew: bool) -> None:
        """A truncated source gives its offsets to other records, so its groups would skip those here."""
        offsets, stopped, ends = seen.groups.offsets, self._stopped(), {}
        for (name, index), end in seen.copied.items():
            stop = stopped.get(f"{name}-{index}", "")
            unsure = self.bridge.fetches and not stop and (name, index) not in self._compared
            if not unsure and not stop.startswith(TRUNCATED):
                ends[name, index] = end
        self._found.groups = await self._parts.nodes.store_offsets(self.bridge, offsets, ends, renew=renew)
        self._found.copied_groups = len(offsets) - len(self._found.groups)

    def _stopped(self) -> dict[str, str]:
        image = self._metadata.image
        return {
            name if index == WHOLE_TOPIC else f"{name}-{index}": reason
            for name, topic in mirrored_topics(self.bridge, image).items()
            for index, reason in image.mirrors[topic.topic_id].stopped.items()
        }

    def _refused_groups(self) -> dict[str, str]:
        groups = self._found.groups.items()
        return {f"group {name}": text for name, text in groups if text not in (HAS_MEMBERS, NO_COORDINATOR)}

    def _publish(self, seen: _Round | None) -> None:
        """Set the metrics, and give each new problem one line in the log and one in the audit trail."""
        bridge, found, image = self.bridge, self._found, self._metadata.image
        stopped = sum(
            bool(image.mirrors[topic.topic_id].stop_of(index))
            for topic in mirrored_topics(bridge, image).values()
            if image.mirrors[topic.topic_id].stopped
            for index in range(topic.partitions)
        )
        held_up = {} if seen is None else self._held_up  # A source that fails is one problem, not many.
        skipped = {**found.topics, **self._refused_groups()}
        lag = (
            None
            if seen is None
            else sum(max(0, end - seen.copied.get(at, end)) for at, end in seen.ends.items())
        )
        self._parts.metrics.show(
            bridge.name,
            bridge.state == "paused",
            not found.problem,
            lag,
            stopped + len(held_up),
            len(skipped),
        )
        lasting = skipped | self._stopped()
        lines = {f"{name}: {text}" for name, text in lasting.items()} | ({found.problem} - {""})
        lines |= grouped({name: text for name, text in held_up.items() if name not in lasting})
        for line in sorted(lines - self._told):
            _log.error("bridge %s: %s", bridge.name, visible(line))
            self._parts.audit.changed(bridge, "problem", FAILURE, line)
        self._told.clear()
        self._told.update(lines)

    # -- promoting -------------------------------------------------------------------------------------------

    async def _promote(self) -> None:
        clock, found = self._parts.clock, self._found
        first: dict[Position, int] | None = None
        first_at = answered_at = clock.monotonic()
        while True:
            asked_at = clock.monotonic()
            if (seen := await self._round()) is None:
                if clock.monotonic() - answered_at > _PATIENCE_SECONDS:
                    await self._move("following", f"{found.problem}; --force does not need the source")
            else:
                answered_at = clock.monotonic()
                if first is None:
                    first, first_at = seen.ends, answered_at
                obstacles = {name: text for name, text in found.topics.items() if text != NAME_TAKEN}
                obstacles |= {at: text for at, text in self._held_up.items() if text.startswith(RULE_WAIT)}
                obstacles |= self._stopped() | self._refused_groups()
                # Equal ends prove nothing where the source was truncated and has grown again.
                copied = {each: end for each, end in seen.copied.items() if each in self._compared}
                step = promotion_step(first, seen.ends, asked_at - first_at, copied, obstacles)
                found.waiting = "; ".join([step.reason, *sorted(set(self._held_up.values()))[:1]])
                if step.action == "refuse":
                    await self._move("following", step.reason)
                elif step.action == "close":
                    await self._store_offsets(seen, renew=True)
                    if set(found.groups.values()) <= {HAS_MEMBERS}:
                        await self._move("closing", self._warnings(seen))
                    found.waiting = "waiting for the coordinators of groups here"
            await asyncio.sleep(_STEP_SECONDS)

    def _warnings(self, seen: _Round) -> str:
        kinds = {
            "groups with members at the source, whose further commits are not copied": seen.groups.active,
            "groups with members here, which keep their own offsets": self._found.groups,
            "topics that were here before, and were not copied": self._found.topics,
        }
        lines = [f"{kind}: {some_of(names)}" for kind, names in kinds.items() if names]
        if not seen.groups.offsets:
            lines.append("no offsets were copied: no group that matches and that the login sees has any")
        return "; ".join(lines)

    async def _close(self) -> None:
        bridge, note = self.bridge, self.bridge.note
        if bridge.forced and not bridge.deleted:
            note = "the source did not answer, so groups have the offsets that were copied before"
            with suppress(TimeoutError):
                async with asyncio.timeout(_PATIENCE_SECONDS):
                    note = note if await self._round() is None else ""
        while True:
            reports, _ = await self._parts.nodes.gather(bridge)
            topics = mirrored_topics(bridge, self._metadata.image).items()
            partitions = ((name, index) for name, topic in topics for index in range(topic.partitions))
            step = all_closed(partitions, {each for each, (_, report) in reports.items() if report.closed})
            self._found.waiting = step.reason
            if step.action == "close":
                missing = [
                    f"{name}-{index} lacks records ({report.problem})"
                    for (name, index), (_, report) in reports.items()
                    if report.problem.startswith(RULE_WAIT)
                ]
                await self._move("promoted", "; ".join(filter(None, (note, some_of(missing, 3)))))
            await asyncio.sleep(_STEP_SECONDS / 5)

    async def _move(self, state: BridgeState, note: str) -> None:
        """Its success ends this follower, so what has to follow it is shielded. A failure is tried again."""
        bridge = self.bridge

        async def move() -> None:
            with suppress(RivvenError):
                await self._metadata.submit(
                    MoveBridge(bridge.name, bridge.bridge_id, state, bridge.step, note)
                )
                action = {"following": "promote", "closing": "close"}.get(state, "promoted")
                self._parts.audit.changed(bridge, action, FAILURE if state == "following" else SUCCESS, note)

        await asyncio.shield(move())
