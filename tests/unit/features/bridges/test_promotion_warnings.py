"""The operator reads every warning of a promotion, and a tenant's audit trail names no other tenant."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import SimpleNamespace
from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.features.bridges.controller import BridgeFollower, FollowerMemory
from rivven.features.bridges.promotion_warnings import (
    Audience,
    BridgeWarning,
    WarningKind,
    build_warnings,
    format_note,
)
from rivven.features.bridges.share_group_sync import QueuePlan

LEFT_BEHIND = "left behind at the source"
GROUP = f"jobs {LEFT_BEHIND}"
NOTE = format_note(
    build_warnings(
        {
            WarningKind.GROUPS_ACTIVE_HERE: [GROUP, "mails"],
            WarningKind.EXISTING_TOPICS: ["orders"],
            WarningKind.TOPICS_NOT_COPIED: ["of-a-neighbour"],
        }
    )
)
FOR_TENANT = (
    f"groups with members here, which keep their own offsets: {GROUP}, mails;"
    " topics that were here before, and were not copied: orders"
)
FOR_OPERATOR = f"{FOR_TENANT}; {LEFT_BEHIND}, topics: of-a-neighbour"


class ControllerNode:
    """Stands in for the parts of a controller whose bridge has no mirror left to close."""

    def __init__(self, realm):
        self.bridge = Bridge("b", UUID(int=1), "", "", {}, ("*",), realm=realm, state="promoting")
        self.memory = FollowerMemory()
        self.audited = {}
        self.letter_warnings = []
        self._promoted = asyncio.Event()

    def follower(self):
        image = SimpleNamespace(of=lambda family: SimpleNamespace(mirrors_of=lambda name: []))
        parts = SimpleNamespace(
            metadata=SimpleNamespace(image=image, submit=self._submit),
            nodes=SimpleNamespace(findings={}, gather=self._gather, sample_schemas=self._sample_schemas),
            queues=SimpleNamespace(writer_warnings=lambda bridge: self.letter_warnings),
            audit=SimpleNamespace(record_change=self._audit),
        )
        return BridgeFollower(self.bridge, parts, self.memory)

    async def begin_closing(self, note):
        await self.follower()._change_state("closing", note)

    async def finish_closing(self):
        task = asyncio.create_task(self.follower().run())
        task.add_done_callback(lambda _: self._promoted.set())
        await self._promoted.wait()
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task

    async def _submit(self, command):
        self.bridge = replace(self.bridge, state=command.state, note=command.note)

    async def _gather(self, bridge):
        return {}, None

    async def _sample_schemas(self, bridge):
        return {}

    def _audit(self, bridge, action, result, reason):
        self.audited[action] = reason
        if action == "promoted":
            self._promoted.set()


@pytest.mark.parametrize(("realm", "audited"), [("acme/prod", FOR_TENANT), ("", FOR_OPERATOR)])
async def test_a_name_that_quotes_a_warning_does_not_shorten_the_audit_events(realm, audited):
    node = ControllerNode(realm)
    await node.begin_closing(NOTE)
    await node.finish_closing()
    assert node.audited == {"close": audited, "promoted": audited}
    assert node.bridge.note == FOR_OPERATOR


@pytest.mark.parametrize("remembered", [None, format_note([BridgeWarning(WarningKind.NO_OFFSETS)])])
async def test_a_tenant_gets_nothing_of_the_note_that_another_controller_has_stored(remembered):
    node = ControllerNode("acme/prod")
    await node.begin_closing(NOTE)
    node.memory = FollowerMemory(note=remembered)
    node.letter_warnings = [letters := BridgeWarning(WarningKind.LETTERS_WITHOUT_WRITER, ["mails"])]
    await node.finish_closing()
    assert node.audited == {"close": FOR_TENANT, "promoted": letters.text}
    assert node.bridge.note == f"{letters.text}; {FOR_OPERATOR}"


async def test_the_warning_about_waiting_dead_letters_is_not_repeated():
    node = ControllerNode("acme/prod")
    node.letter_warnings = [letters := BridgeWarning(WarningKind.LETTERS_WITHOUT_WRITER, ["mails"])]
    await node.begin_closing(format_note([letters]))
    await node.finish_closing()
    assert node.bridge.note == node.audited["promoted"] == letters.text


def test_only_the_operator_reads_what_is_left_behind_at_the_source():
    for kind in WarningKind:
        warning = BridgeWarning(kind, ["a-name"])
        note = format_note([warning])
        assert note.for_operator.endswith(": a-name")
        assert note.for_tenant == ("" if warning.text.startswith(LEFT_BEHIND) else note.for_operator)


def test_a_plan_has_one_warning_for_each_kind_with_names_and_the_operators_come_last():
    plan = QueuePlan()
    plan.warn(WarningKind.QUEUES_NOT_MATCHED, "other")
    plan.warn(WarningKind.QUEUES_FORCED, "a")
    plan.warn(WarningKind.QUEUES_TOO_LONG)
    plan.warn(WarningKind.QUEUES_FORCED, "b")
    assert [(each.kind, each.names, each.audience) for each in plan.warnings] == [
        (WarningKind.QUEUES_FORCED, ["a", "b"], Audience.OPERATOR_AND_TENANT),
        (WarningKind.QUEUES_NOT_MATCHED, ["other"], Audience.OPERATOR),
    ]


def test_a_warning_limits_the_number_and_length_of_its_names():
    many = BridgeWarning(WarningKind.ACCEPTED_GAPS, [f"t{number:03}" for number in range(102)])
    assert many.text.endswith("t098, t099 and 2 more")
    assert BridgeWarning(WarningKind.ACCEPTED_GAPS, ["x" * 600]).text == "accepted gaps: " + "x" * 500
