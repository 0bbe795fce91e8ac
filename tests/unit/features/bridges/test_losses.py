"""The operator reads every loss of a promotion, and a tenant's audit trail names no other tenant."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import SimpleNamespace
from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.features.bridges.controller import BridgeFollower, FollowerMemory
from rivven.features.bridges.loss_assessment import LossAssessor, SourceState
from rivven.features.bridges.losses import (
    Cause,
    Loss,
    format_note,
    pack_losses,
    summarize_losses,
    unpack_losses,
)
from rivven.features.bridges.node_calls import BridgeFindings

LEFT_BEHIND = "left behind at the source"
GROUP = f"jobs {LEFT_BEHIND}"
LOSSES = [
    Loss(Cause.TOPICS_NOT_COPIED, "of-a-neighbour"),
    Loss(Cause.GROUPS_ACTIVE_HERE, GROUP),
    Loss(Cause.GROUPS_ACTIVE_HERE, "mails"),
    Loss(Cause.EXISTING_TOPICS, "orders"),
]
FOR_TENANT = (
    "topics that were here before, and were not copied: orders;"
    f" groups with members here, which keep their own offsets: {GROUP}, mails"
)
FOR_OPERATOR = f"{FOR_TENANT}; {LEFT_BEHIND}, topics: of-a-neighbour"
LETTERS = Loss(Cause.LETTERS_WITHOUT_WRITER, "mails")
[LETTERS_TEXT] = summarize_losses([LETTERS])


class ControllerNode:
    """Stands in for the parts of a controller whose bridge has no mirror left to close."""

    def __init__(self, realm, *, stores_losses=True):
        self.bridge = Bridge("b", UUID(int=1), "", "", {}, ("*",), realm=realm, state="promoting")
        self.memory = FollowerMemory()
        self.audited = {}
        self.without_writer = []
        self._stores_losses = stores_losses
        self._promoted = asyncio.Event()

    def follower(self, learnt=()):
        metadata = SimpleNamespace(image=MetadataImage(), submit=self._submit)
        nodes = SimpleNamespace(findings={}, gather=self._gather, sample_schemas=self._sample_schemas)
        assessor = LossAssessor(metadata, nodes, SimpleNamespace(monotonic=float))
        assessor.learn = lambda *_: SourceState(learnt, {})
        parts = SimpleNamespace(
            metadata=metadata,
            nodes=nodes,
            losses=assessor,
            copy_review=lambda bridge: None,
            queues=SimpleNamespace(writer_losses=lambda bridge: self.without_writer),
            audit=SimpleNamespace(record_change=self._audit),
        )
        return BridgeFollower(self.bridge, parts, self.memory)

    async def begin_closing(self, losses):
        await self.follower(losses)._begin_closing(SimpleNamespace(view=None))

    async def finish_closing(self):
        task = asyncio.create_task(self.follower().run())
        task.add_done_callback(lambda _: self._promoted.set())
        await self._promoted.wait()
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task

    async def _submit(self, command):
        losses = command.losses if self._stores_losses else None
        self.bridge = replace(self.bridge, state=command.state, note=command.note, losses=losses)

    async def _gather(self, bridge):
        return {}, BridgeFindings()

    async def _sample_schemas(self, bridge):
        return {}

    def _audit(self, bridge, action, result, reason):
        self.audited[action] = reason
        if action == "promoted":
            self._promoted.set()


@pytest.mark.parametrize("stores_losses", [True, False])
@pytest.mark.parametrize(("realm", "audited"), [("acme/prod", FOR_TENANT), ("", FOR_OPERATOR)])
async def test_a_name_that_quotes_a_warning_does_not_shorten_the_audit_events(realm, audited, stores_losses):
    node = ControllerNode(realm, stores_losses=stores_losses)
    await node.begin_closing(LOSSES)
    await node.finish_closing()
    assert node.audited == {"close": audited, "promoted": audited}
    assert node.bridge.note == FOR_OPERATOR


async def test_the_next_controller_finishes_a_promotion_with_the_stored_losses():
    node = ControllerNode("acme/prod")
    await node.begin_closing(LOSSES)
    node.memory = FollowerMemory()
    await node.finish_closing()
    assert node.audited["promoted"] == FOR_TENANT
    assert set(unpack_losses(node.bridge.losses)) == set(LOSSES)


async def test_a_tenant_gets_nothing_of_the_note_that_another_controller_has_stored():
    node = ControllerNode("acme/prod", stores_losses=False)
    await node.begin_closing(LOSSES)
    node.memory = FollowerMemory()
    node.without_writer = [LETTERS]
    await node.finish_closing()
    assert node.audited == {"close": FOR_TENANT, "promoted": LETTERS_TEXT}
    assert node.bridge.note == f"{LETTERS_TEXT}; {FOR_OPERATOR}"


@pytest.mark.parametrize("stores_losses", [True, False])
async def test_the_warning_about_waiting_dead_letters_is_not_repeated(stores_losses):
    node = ControllerNode("acme/prod", stores_losses=stores_losses)
    node.without_writer = [LETTERS]
    await node.begin_closing([LETTERS])
    node.memory = FollowerMemory()
    await node.finish_closing()
    assert node.bridge.note == node.audited["promoted"] == LETTERS_TEXT


def test_only_the_operator_reads_what_is_left_behind_at_the_source():
    for cause in Cause:
        loss = Loss(cause, "a-name")
        note = format_note([loss])
        assert note.for_operator == f"{loss.reason}: a-name"
        assert note.for_tenant == ("" if loss.reason.startswith(LEFT_BEHIND) else note.for_operator)


def test_a_summary_has_one_sentence_for_each_cause_and_the_operators_come_last():
    losses = [
        Loss(Cause.QUEUES_NOT_MATCHED, "other"),
        *(Loss(Cause.QUEUES_FORCED, name) for name in "bab"),
    ]
    assert [each.rpartition(": ")[2] for each in summarize_losses(losses)] == ["a, b", "other"]


def test_a_summary_and_the_stored_list_limit_the_number_and_length_of_names():
    many = [Loss(Cause.ACCEPTED_GAPS, f"t{number:03}") for number in range(102)]
    [text] = summarize_losses(many)
    assert text.endswith("t098, t099 and 2 more")
    stored = unpack_losses(pack_losses(many))
    assert len(stored) == 101 and "2 more" in stored[-1].reason and summarize_losses(stored) == [text]
    assert summarize_losses([Loss(Cause.ACCEPTED_GAPS, "x" * 600)]) == ["accepted gaps: " + "x" * 500]


def test_a_cause_of_a_newer_version_stays_on_the_list():
    assert unpack_losses((("OF_THE_FUTURE", "orders", "", 0),)) == [Loss(Cause.UNKNOWN, "orders")]
