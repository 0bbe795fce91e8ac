"""The queued requests of a tenant give way to a neighbour's Produce, and are not starved by it."""

import asyncio
from dataclasses import replace

import pytest

from rivven.api import tenant_time_slices
from rivven.api.tenant_time_slices import SHARED_TURN_S
from rivven.core.time_slices import TURN_SECONDS
from rivven.protocol import messages as m
from rivven.rights.authorizer import Principal
from rivven.server.connection import PACED_READ_BYTES
from rivven.server.transport import PlainTransport
from tests.unit.server.world import Wired, produce
from tests.unit.waiting import until

FLOOD = b"".join(map(produce, range(20)))


@pytest.fixture
async def connect():
    """Makes connections to one dispatch, whose Produce requests all wait in the first one's `produced`."""
    made = []

    def one(realm):
        made.append(wired := Wired(dispatch=made[0].dispatch if made else None, in_flight=1000))
        wired.session.subject = replace(wired.session.subject, principal=Principal("User", "alice", realm))
        return wired

    yield one
    for each in made:
        await each.end()


async def flood_beside(connect, realm):
    """The second flood of a tenant arrives while a Produce of `realm` waits."""
    loud, other = connect("loud/prod"), connect(realm)
    loud.dispatch.pacing.begin_period("loud")
    await loud.send(FLOOD)
    await loud.arrived(20)
    await other.send(produce(0))
    await loud.arrived(21)
    await until(lambda: loud.connection._clock.monotonic() > loud.connection._turn_ends)
    await loud.send(FLOOD)
    return loud


@pytest.mark.parametrize("realm", ["quiet/prod", ""])
async def test_flooding_tenants_requests_pause_until_another_tenants_produce_is_answered(
    connect, monkeypatch, realm
):
    monkeypatch.setattr(tenant_time_slices, "PAUSE_SECONDS_MAX", 60)
    loud = await flood_beside(connect, realm)
    assert len(loud.produced) == 21
    loud.produced[20](m.ProduceResponse())
    await loud.arrived(41)


async def test_unanswered_produce_does_not_pause_other_tenants_forever(connect):
    await (await flood_beside(connect, "quiet/prod")).arrived(41)


async def test_tenants_requests_are_not_paused_for_its_own_produce_in_another_namespace(connect, monkeypatch):
    monkeypatch.setattr(tenant_time_slices, "PAUSE_SECONDS_MAX", 60)
    await (await flood_beside(connect, "loud/test")).arrived(41)


async def test_tenant_gets_long_event_loop_time_slices_only_until_another_tenant_produces(connect):
    async def turn_of(realm):
        turn = asyncio.get_running_loop().create_future()
        quiet.dispatch.line_up(Principal("User", "alice", realm), turn.set_result)
        return await turn

    quiet = connect("quiet/prod")
    quiet.dispatch.pacing.begin_period("loud")
    assert await turn_of("new/prod") == SHARED_TURN_S
    assert await turn_of("loud/prod") == TURN_SECONDS
    await quiet.send(produce(0))
    assert await turn_of("loud/prod") == SHARED_TURN_S


async def test_flooding_connection_is_read_in_small_chunks_until_two_reads_return_little(
    connect, monkeypatch
):
    loud, receive, sizes = connect("loud/prod"), PlainTransport.receive_into, []
    await loud.send(FLOOD)
    await loud.arrived(20)
    monkeypatch.setattr(
        PlainTransport, "receive_into", lambda *call: sizes.append(len(call[1])) or receive(*call)
    )
    for count in range(21, 24):
        await loud.send(produce(count))
        await loud.arrived(count)
    assert [size == PACED_READ_BYTES for size in sizes] == [True, True, False]
