"""Commands wait as long as their requests say, and a node that stood still does not blame the others."""

import asyncio
from uuid import UUID

import pytest

from rivven.cluster.metadata.commands import CreatePartitions, CreateTopic, DeleteTopic
from rivven.cluster.peer_interfaces import Call
from rivven.core.deadlines import run_with_deadline
from rivven.core.time_slices import Scheduler
from rivven.errors import ErrorCode, RivvenError
from tests.simulation.membership.world import World, simulated

pytestmark = [pytest.mark.medium, pytest.mark.cluster]

TOPIC = UUID(int=77, version=4)


def request(host, command, seconds):
    """A task with the reply or the error."""

    async def serve():
        try:
            return await run_with_deadline(seconds * 1000, lambda: host.log.submit(command))
        except RivvenError as error:
            return error

    return host.process.spawn(serve)


@simulated
async def test_metadata_command_waits_for_a_majority_until_its_request_timeout(world):
    first, second, third = await world.grow(3)
    first.process.paused = second.process.paused = True
    hasty, patient = (
        request(third, CreateTopic("a", UUID(int=1), 1), 2),
        request(third, CreateTopic("b", TOPIC, 1), 60),
    )
    await world.wait(1.8)
    assert not hasty.done()
    await world.wait(0.3)
    assert hasty.result().code is ErrorCode.REQUEST_TIMED_OUT
    await world.wait(45)
    first.process.resume()
    second.process.resume()
    assert (await patient).name == "b"


async def fill_the_queue(world):
    first, second, third = await world.grow(3)
    first.process.paused = second.process.paused = True

    def create(who, number):
        async def serve():
            Scheduler().begin(who)
            return await run_with_deadline(
                60_000, lambda: third.log.submit(CreateTopic(f"t{number}", UUID(int=number), 1))
            )

        return third.process.spawn(serve)

    greedy = [create("greedy", number) for number in range(1, 21)]
    other = create("other", 21)
    await world.wait(1)
    assert [task.exception().code for task in greedy if task.done()] == [ErrorCode.NOT_CONTROLLER] * 2
    first.process.resume()
    second.process.resume()
    assert (await other).name == "t21"
    await asyncio.wait(greedy)
    assert (await create("greedy", 22)).name == "t22"


def test_one_principal_cannot_fill_the_queue_for_the_metadata_leader(monkeypatch):
    monkeypatch.setattr("rivven.cluster.membership.metadata_log.WAITING_MAX", 20)
    simulated(fill_the_queue)()


@simulated
async def test_metadata_command_whose_answer_is_lost_succeeds_once(world):
    first, second, _ = await world.grow(3)
    handlers, decided = first.process.cluster.links.handlers, []
    decide = handlers[Call.SUBMIT]

    async def lose_every_other_answer(peer, commands):
        decided.append(await decide(peer, commands))
        if len(decided) % 2:
            raise RivvenError("the connection ended")
        return decided[-1]

    handlers[Call.SUBMIT] = lose_every_other_answer
    assert (await request(second, CreateTopic("t", TOPIC, 1), 30)).partitions == 1
    assert (
        await request(second, CreateTopic("t", UUID(int=1), 1), 30)
    ).code is ErrorCode.TOPIC_ALREADY_EXISTS
    assert (await request(second, CreatePartitions("t", 2), 30)).partitions == 2
    assert (await request(second, CreatePartitions("t", 2), 30)).code is ErrorCode.INVALID_PARTITIONS
    assert (await request(second, DeleteTopic(TOPIC), 30)).name == "t"
    assert (await request(second, DeleteTopic(TOPIC), 30)).code is ErrorCode.UNKNOWN_TOPIC_ID
    assert len(decided) == 12


@simulated
async def test_retried_create_topic_command_does_not_reuse_the_id_of_a_deleted_topic(world):
    first, second, _ = await world.grow(3)
    handlers, decided = first.process.cluster.links.handlers, []
    decide = handlers[Call.SUBMIT]

    async def lose_two_answers(peer, commands):
        decided.append(await decide(peer, commands))
        if len(decided) == 1:
            await first.log.submit(DeleteTopic(TOPIC))
        if len(decided) <= 2:
            raise RivvenError("the connection ended")
        return decided[-1]

    handlers[Call.SUBMIT] = lose_two_answers
    created = await request(second, CreateTopic("t", TOPIC, 1), 30)
    assert created.topic_id == first.image.topics["t"].topic_id != TOPIC
    assert len(decided) == 3


@pytest.mark.parametrize(
    ("order", "seconds"),
    [
        pytest.param(order, seconds, marks=() if row == column else pytest.mark.nightly)
        for row, order in enumerate([(1, 2, 0), (1, 0, 2), (0, 1, 2)])
        for column, seconds in enumerate([0.8, 4.5, 20])
    ],
)
def test_pause_of_all_nodes_causes_no_election_and_no_fencing(order, seconds):
    async def scenario(world):
        hosts = await world.grow(3)
        before = hosts[0].log.member.term, [host.membership.epoch for host in hosts]
        for host in hosts:
            host.process.paused = True
        await asyncio.sleep(seconds)
        for index in order:
            hosts[index].process.resume()
            await asyncio.sleep(1.2)
        await world.wait(6)
        assert (hosts[0].log.member.term, [host.membership.epoch for host in hosts]) == before

    World().run(scenario)


@simulated
async def test_repeatedly_stalling_controller_still_fences_an_unresponsive_node(world):
    first, _, third = await world.grow(3)
    third.process.paused = True
    for _ in range(20):
        first.process.paused = True
        await asyncio.sleep(0.5)
        first.process.resume()
        await asyncio.sleep(0.5)
    assert world.leader is first
    assert third.id not in first.image.nodes.alive


@simulated
async def test_node_that_the_controller_cannot_connect_to_is_fenced_and_loses_its_lease(world):
    first, second, _ = await world.grow(3)
    handlers = second.process.cluster.links.handlers
    stepped = handlers.pop(Call.STEP)
    await world.until(lambda: second.id not in first.image.nodes.alive, "a fence", 12)
    assert not second.membership.leased
    handlers[Call.STEP] = stepped
    await world.whole()
