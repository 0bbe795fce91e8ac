"""Which nodes are named after a revocation, also where they run an earlier version."""

import asyncio
from types import SimpleNamespace

from rivven.cluster.membership import revocation_propagation
from rivven.cluster.peer_interfaces import Quorum, QuorumMember, Unreachable
from rivven.errors import ErrorCode, RivvenError
from tests.unit.cluster.metadata.controller import Controller

INDEX = 10


async def unheard(answers, stored, *, down=()):
    """What node 1 says if the others answer so, and the leader knows these ends of their logs."""
    world = Controller()
    for node in down:
        world.fence(node)

    async def call(node, *_):
        if answers[node] == "late":
            await asyncio.Event().wait()
        if answers[node] == "unreachable":
            raise Unreachable("no connection")
        if answers[node] == "earlier version":
            raise RivvenError("the call is unknown", ErrorCode.UNSUPPORTED_VERSION)

    async def quorum():
        return Quorum(
            1, 1, INDEX, tuple(QuorumMember(node, True, end, 0, (), 0) for node, end in stored.items())
        )

    log = SimpleNamespace(applied_index=INDEX, committed=world)
    return await revocation_propagation.ChangePropagation(
        1, log, SimpleNamespace(serve=lambda *_: None, call=call), quorum
    ).unheard()


async def test_node_counts_as_having_a_revocation_if_it_or_the_controller_confirms_that(monkeypatch):
    assert await unheard({2: "yes", 3: "yes"}, {}) == []
    assert await unheard({2: "yes"}, {}, down=[3]) == [3]
    assert await unheard({2: "unreachable", 3: "unreachable"}, {2: INDEX, 3: INDEX - 1}) == [3]
    assert await unheard({2: "earlier version", 3: "yes"}, {2: INDEX}) == []
    monkeypatch.setattr(revocation_propagation, "CONFIRM_SECONDS", 0.01)
    assert await unheard({2: "earlier version", 3: "late"}, {2: INDEX - 1}) == [2, 3]
