"""How the controller changes Raft's members, and when it hands over its duties."""

import pytest

from rivven.cluster.metadata.placement import DrainNode, RemoveNode, ReplaceNode
from tests.simulation.membership.world import simulated

FULL, EXPIRING = {"disk_full": True}, {"certificate_expiring": True}


@pytest.mark.parametrize(
    ("most", "voters", "learners"), [(3, {1, 2, 3}, {4, 5}), (5, {1, 2, 3, 4, 5}, set())]
)
def test_new_nodes_vote_up_to_the_configured_number_and_the_others_learn(controller, most, voters, learners):
    node = controller(voters=most)
    node.join(4)
    node.join(5)
    node.wait(0.3)
    assert (node.voters, node.learners) == (voters, learners)


def test_voter_is_replaced_after_ten_minutes_down_without_a_break(controller):
    node = controller(4)
    node.wait(0.2)
    node.fence(2)
    node.wait(0.2)
    node.wait_until(100)
    node.register(2)
    node.fence(2)
    node.wait(0.2)
    node.wait_until(699)
    assert node.voters == {1, 2, 3}
    node.wait(2)
    assert (node.voters, node.learners) == ({1, 3, 4}, {2})


def test_live_voters_keep_their_votes_however_long_they_have_been_up(controller):
    node = controller()
    node.wait(0.2)
    node.wait_until(700)
    node.join(4)
    node.wait(0.3)
    assert (node.voters, node.learners) == ({1, 2, 3}, {4})


def test_members_change_one_step_at_a_time_and_learners_do_not_wait_for_refused_voters(controller):
    node = controller(voters=5)
    node.member.changing, node.member.takes_voters = True, False
    node.join(4)
    node.join(5)
    node.wait(0.3)
    assert node.learners == set()
    node.member.changing = False
    node.wait(0.3)
    assert (node.voters, node.learners) == ({1, 2, 3}, {4, 5})


def test_voter_is_demoted_before_its_removal_and_is_no_member_afterwards(controller):
    node = controller(4)
    node.retiring_members.add(node.node(2).member)
    node.wait(0.3)
    assert (node.voters, node.learners) == ({1, 3, 4}, {2})
    node.fence(2)
    node.do(RemoveNode(2))
    node.wait(0.3)
    assert node.learners == set()


def test_drained_controller_keeps_its_vote_and_hands_over_once_it_has_listened(controller):
    node = controller(4)
    node.member.matched = {node.node(2).member: 9, node.node(3).member: 8}
    node.do(DrainNode(1))
    node.do(DrainNode(2))
    node.wait(1.8)
    assert 1 in node.voters
    assert node.member.successors == []
    node.wait(0.5)
    assert set(node.member.successors) == {3}


def test_controller_does_not_demote_itself(controller):
    node = controller(4)
    node.do(DrainNode(1))
    node.wait(0.3)
    assert node.voters == {1, 2, 3, 4}


def test_controller_hands_over_to_a_drained_voter_only_for_its_own_removal(controller):
    node = controller()
    node.do(DrainNode(2))
    node.do(DrainNode(3))
    node.beats[1] = FULL
    node.wait(2.5)
    assert node.member.successors == []
    node.retiring_members.add(node.node(1).member)
    node.wait(0.3)
    assert node.member.successors


def test_controller_hands_over_only_when_no_fence_is_under_way(controller):
    node = controller()
    node.do(DrainNode(1))
    node.committing.clear()
    node.beats[2] = {"leaving": True}
    node.wait(2.5)
    assert node.member.successors == []
    node.committing.set()
    node.wait(0.3)
    assert set(node.member.successors) == {3}


def test_controller_with_a_full_disk_hands_over_to_a_voter_that_has_had_room_for_ten_seconds(controller):
    node = controller()
    node.beats = {1: FULL, 2: FULL, 3: FULL}
    node.wait(1)
    del node.beats[3]
    node.wait(9.7)
    assert node.member.successors == []
    node.wait(0.6)
    assert set(node.member.successors) == {3}


def test_controller_stays_while_it_has_room_or_the_voters_with_room_are_silent(controller):
    node = controller()
    node.beats = {1: EXPIRING, 2: FULL}
    node.wait(2.5)
    node.beats[3] = None
    node.wait(1.1)
    node.beats[1] = FULL
    node.wait(0.5)
    assert node.member.successors == []


@pytest.mark.parametrize(
    ("beats", "refusing", "successor"),
    [
        pytest.param({}, (), 3, id="longest log"),
        pytest.param({3: FULL}, (), 2, id="room"),
        pytest.param({3: EXPIRING}, (), 2, id="valid certificate"),
        pytest.param({2: EXPIRING, 3: FULL}, (), 2, id="room before certificate"),
        pytest.param({2: FULL | EXPIRING, 3: FULL | EXPIRING}, (), 3, id="no better one"),
        pytest.param({3: {"leaving": True}}, (), 2, id="fenced"),
        pytest.param({}, (3,), 2, id="port closed"),
        pytest.param({}, (2, 3), None, id="nobody"),
    ],
)
def test_successor_is_the_fittest_live_voter(controller, beats, refusing, successor):
    node = controller(4)
    node.member.matched = {node.node(each).member: index for each, index in {1: 9, 2: 7, 3: 8, 4: 9}.items()}
    node.beats = beats
    node.refusing.update(refusing)
    node.wait(0.3)
    assert node.supervisor.hand_over(node.member.matched) == (successor is not None)
    assert node.member.successors == ([successor] if successor else [])


@pytest.mark.cluster
@simulated
async def test_stopping_controller_hands_over_and_a_voter_is_removed_only_after_its_demotion(world):
    first, second, third = await world.grow(3)
    term = first.log.member.term
    await first.stop()
    assert second.log.member.term == third.log.member.term == term + 1
    await world.until(lambda: world.leader, "a successor", 0.5)
    leader = world.leader
    assert first.id not in leader.image.nodes.alive
    needed = third if leader is second else second
    assert isinstance(await leader.submit(RemoveNode(needed.id)), Exception)
    voters = []
    leader.log.on_commit.append(
        lambda _: first.id in leader.image.nodes.by_id or voters.append(leader.voters)
    )
    assert await leader.submit(RemoveNode(first.id)) is None
    assert first.id not in voters[0]


@pytest.mark.cluster
@simulated
async def test_voter_is_replaced_only_after_its_demotion(world):
    leader, _, third = await world.grow(3)
    await third.stop()
    assert third.id in leader.voters
    voters = []
    leader.log.on_commit.append(
        lambda _: leader.image.nodes.by_id[third.id].member or voters.append(leader.voters)
    )
    assert await leader.submit(ReplaceNode(third.id)) is None
    assert third.id not in voters[0]
