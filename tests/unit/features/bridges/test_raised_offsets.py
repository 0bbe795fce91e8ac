"""A promotion waits a while for a coordinator before it lists the offsets that it could not raise."""

from __future__ import annotations

from itertools import count
from types import SimpleNamespace
from uuid import UUID

import pytest

from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.features.bridges import controller
from rivven.features.bridges.losses import Cause, Loss
from rivven.features.bridges.node_calls import NO_COORDINATOR, LocalGroup, SourceKnowledge


class LoadingNodes:
    """The coordinator of the group `billing` answers from the question `answers_from` on."""

    def __init__(self, answers_from):
        self.findings, self.stored = {}, {}
        self._silent = answers_from

    async def list_local_groups(self, _bridge):
        return set()

    async def read_local_groups(self, _bridge, names):
        self._silent -= 1
        return {} if self._silent >= 0 else dict.fromkeys(names, LocalGroup(False, [("orders", 0, 10, True)]))

    async def store_offsets(self, _bridge, offsets, _ends, *, renew):
        self.stored |= offsets
        return {}


@pytest.mark.parametrize(
    ("answers_from", "stored", "losses"),
    [
        (2, {"billing": {("orders", 0): (30, "")}}, []),
        (100, {}, [Loss(Cause.GROUPS_BELOW_START, "billing", NO_COORDINATOR)]),
    ],
)
async def test_offset_is_raised_once_its_coordinator_answers_or_else_listed(
    answers_from, stored, losses, monkeypatch
):
    monkeypatch.setattr(controller, "_STEP_SECONDS", 0)
    bridge, nodes = Bridge("b", UUID(int=1), "", "", {}, ("*",), ("*",)), LoadingNodes(answers_from)
    clock = SimpleNamespace(monotonic=count().__next__)
    parts = SimpleNamespace(metadata=None, nodes=nodes, clock=clock, copy_review=lambda _: None)
    follower = controller.BridgeFollower(bridge, parts, controller.FollowerMemory())
    reports = {("orders", 0): (1, SimpleNamespace(start=30))}
    known = SourceKnowledge(bridge.bridge_id, 0, (), [], ["billing"])

    assert await follower._raise_offsets_to_starts(reports, known) == losses
    assert nodes.stored == stored
