"""When the controller fences a node, and how long a node may trust that it has not."""

import asyncio
from functools import partial

import pytest
from msgspec import msgpack

from rivven.cluster.membership.heartbeats import HeartbeatAnswer, NodeHeartbeat
from rivven.cluster.metadata.placement import FenceNode
from rivven.cluster.peer_interfaces import Unreachable


def assert_fenced_between(node, fenced, earliest, latest):
    before = node.alive
    node.wait(earliest)
    assert fenced in node.alive
    assert node.alive == before
    node.wait(latest - earliest)
    assert node.alive == before - {fenced}


@pytest.mark.parametrize(("settings", "timeout"), [({}, 5), ({"session_timeout_secs": 8}, 8)])
def test_silent_leader_is_replaced_after_the_session_timeout(controller, settings, timeout):
    node = controller(**settings)
    partition = node.partition(3, 2, 1)
    node.wait(1)
    node.beats[3] = None
    assert_fenced_between(node, 3, timeout - 0.3, timeout + 0.2)
    assert node.row(partition).leader == 2
    node.wait(1)
    assert len(node.commands(FenceNode)) == 1


@pytest.mark.parametrize("fields", [{"applied": 0}, {"epoch": 0}], ids=["lagging", "earlier registration"])
def test_heartbeat_renews_no_session_of_a_lagging_node_or_a_later_registration(controller, fields):
    node = controller()
    node.wait(1)
    node.beats[3] = fields
    assert_fenced_between(node, 3, 4.7, 5.2)
    assert node.confirmed == {1: True, 2: True, 3: False}


def test_node_whose_port_is_closed_is_fenced_as_soon_as_its_lease_has_ended(controller):
    node = controller()
    node.wait(0.3)
    node.refusing |= {2, 3}
    node.beats |= {2: {"applied": 0}, 3: None}
    assert_fenced_between(node, 3, 0.9, 1.3)


@pytest.mark.parametrize("port_closed", [False, True])
def test_shortest_session_timeout_still_leaves_a_margin_after_the_lease(controller, port_closed):
    node = controller(session_timeout_secs=1)
    node.wait(2.2)
    # The last heartbeat comes between two rounds, so that one round falls within the margin.
    node.loop.run_until_complete(asyncio.sleep(0.05))
    node.wait(0.1)
    node.beats[3] = None
    if port_closed:
        node.refusing.add(3)
    assert_fenced_between(node, 3, 1.0, 1.1)


def test_stopping_node_is_fenced_at_once_and_has_a_whole_session_when_it_returns(controller):
    node = controller()
    node.beats[3] = {"leaving": True}
    assert_fenced_between(node, 3, 0, 0.2)
    node.wait(3)
    node.beats[3] = None
    node.refusing.add(3)
    node.register(3)
    node.wait(0.9)
    node.refusing.clear()
    assert 3 in node.alive
    assert_fenced_between(node, 3, 3.9, 4.5)


def test_only_the_controller_fences_and_a_new_one_listens_for_two_seconds_first(controller):
    node = controller()
    node.leads = False
    node.beats[3] = None
    node.wait(6)
    assert (node.submitted, node.confirmed) == ([], {1: False, 2: False})
    node.leads = True
    assert_fenced_between(node, 3, 1.8, 2.3)


def test_controller_listens_for_two_seconds_after_a_long_stall(controller):
    node = controller()
    node.beats[3] = None
    node.wait(4.5)
    node.stall(1.2)
    assert_fenced_between(node, 3, 1.8, 2.3)


def test_short_stalls_of_the_controller_neither_count_as_silence_nor_restart_the_timeout(controller):
    node = controller()
    node.wait(0.5)
    node.stall(0.8)
    node.wait(0.5)
    node.beats[3] = None
    for _ in range(9):
        node.wait(0.5)
        node.stall(0.4)
    assert_fenced_between(node, 3, 0.2, 0.7)


def test_controller_fences_three_nodes_at_a_time_and_retries_a_failed_fence(controller):
    node = controller(7)
    node.committing.clear()
    node.beats = {each: {"leaving": True} for each in (4, 5, 6, 7)}
    node.wait(0.5)
    assert [command.node_id for command in node.commands(FenceNode)] == [4, 5, 6]
    node.failing = True
    node.committing.set()
    node.wait(0.2)
    node.failing = False
    node.wait(0.4)
    assert node.alive == {1, 2, 3}


def test_fence_under_way_ends_the_confirmations_and_cannot_hit_a_later_registration(controller):
    node = controller()
    node.committing.clear()
    node.beats[3] = {"leaving": True}
    node.wait(0.2)
    node.beats.clear()
    node.wait(0.2)
    assert not node.confirmed[3]
    node.register(3)
    node.committing.set()
    node.wait(0.2)
    assert (len(node.commands(FenceNode)), node.alive, node.confirmed[3]) == (1, {1, 2, 3}, True)


def test_only_the_controller_contacts_the_nodes_that_are_down(controller):
    node = controller()
    node.fence(3)
    node.leads = False
    node.wait(1.2)
    assert node.contacted == set()
    node.leads = True
    node.wait(1.2)
    assert node.contacted == {3}


@pytest.mark.parametrize(
    ("answers", "leased"),
    [
        pytest.param({2: (True, 1), 3: (False, 1)}, True, id="confirmed"),
        pytest.param({2: (False, 1), 3: (False, 1), 4: (False, 1)}, False, id="not confirmed"),
        pytest.param({2: (True, 1)}, False, id="no majority"),
        pytest.param({2: (True, 1), 3: (False, 2), 4: (False, 2)}, False, id="deposed controller"),
    ],
)
def test_lease_needs_the_controller_and_a_majority_and_lasts_a_second_from_the_sending(
    controller, answers, leased
):
    async def call(voter, *_):
        if voter not in answers:
            raise Unreachable("no route")
        await asyncio.sleep(0.5)
        return memoryview(msgpack.encode(HeartbeatAnswer(0, *answers[voter])))

    node = controller(5)
    node.leads, node.leader = False, 2
    node.member.voters |= node.member.learners
    vars(node.links).update(call=call, secret_ids=(), certificate_expiring=False)
    node.loop.call_soon(node.heartbeats.send, node.node(1).epoch, 0)
    node.wait(0.9)
    assert node.heartbeats.leased == leased
    node.wait(0.2)
    assert not node.heartbeats.leased


def confirmed_by_node_2(controller):
    """Returns a node whose heartbeats another controller confirms, and a list of those heartbeats."""

    async def call(voter, _call, request, _seconds):
        sent.append(msgpack.decode(request[0], type=NodeHeartbeat))
        return memoryview(msgpack.encode(HeartbeatAnswer(0, voter == node.leader, 1)))

    node, sent = controller(), []
    node.leads, node.leader = False, 2
    vars(node.links).update(call=call, secret_ids=(), certificate_expiring=False)
    return node, sent


def beat(node, **options):
    node.loop.call_soon(partial(node.heartbeats.send, node.node(1).epoch, 0, **options))
    node.wait(0.1)


@pytest.mark.parametrize("wall_ms", [1500, -1500], ids=["suspended", "set back"])
def test_lease_ends_by_whichever_clock_is_first(controller, wall_ms):
    node, _ = confirmed_by_node_2(controller)
    beat(node)
    assert node.heartbeats.leased
    node.wall_offset_ms = wall_ms
    node.wait(0 if wall_ms > 0 else 1)
    assert not node.heartbeats.leased


def test_answers_of_a_majority_do_not_extend_a_lease_that_the_controller_no_longer_confirms(controller):
    node, _ = confirmed_by_node_2(controller)
    beat(node)
    node.leader = -1
    for _ in range(11):
        beat(node)
    assert not node.heartbeats.leased


def test_node_lets_its_session_end_while_its_disk_hangs_or_the_controller_cannot_connect_to_it(controller):
    node, sent = confirmed_by_node_2(controller)
    beat(node, renewing=False)
    for _ in range(10):
        beat(node)
    node.stepped_at[2] = node.monotonic()
    beat(node)
    assert [each.applied >= 0 for each in sent[::2]] == [False, *[True] * 9, False, True]


def test_fenced_node_gets_no_confirmation(controller):
    node = controller()
    node.fence(3)
    assert not node.heartbeats._record_heartbeat(3, NodeHeartbeat(node.node(3).epoch, 0, 1000, 0, ()))
