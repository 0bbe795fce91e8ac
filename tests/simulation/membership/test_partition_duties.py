"""What the controller does to partitions unasked. A replica catches up when a test says so."""

from uuid import uuid4

import pytest

from rivven.cluster.membership.balancer import Balancer
from rivven.cluster.metadata.commands import AlterTopicConfigs, ConfigChange, ConfigOperation, CreateTopic
from rivven.cluster.metadata.disks import DiskReport, Disks
from rivven.cluster.metadata.placement import (
    ChooseReplicas,
    DrainNode,
    ElectLeaders,
    HandOverGroups,
    Reassign,
    SettleRows,
)
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.cluster.metadata.topics import MINIMUM, BrokerConfigsChanged
from rivven.telemetry import Metrics


def create(node, replicas, count=1, name="orders"):
    topic_id, assignments = uuid4(), tuple(enumerate([replicas] * count))
    node.do(CreateTopic(name, topic_id, assignments=assignments, internal=name == GROUP_TOPIC))
    return [(topic_id, index) for index in range(count)]


def catch_up(node, partitions):
    for partition in partitions:
        row = node.row(partition)
        node.alter(partition, joining=sorted(node.alive.intersection(row.replicas).difference(row.synced)))


def settled(node, partition):
    for _ in range(3):
        node.wait(0.3)
        catch_up(node, [partition])
    return set(node.row(partition).replicas)


def moving(node, partitions):
    return [partition for partition in partitions if node.row(partition).moving]


def restart(node, node_id):
    node.fence(node_id)
    node.register(node_id)


def test_controller_applies_settings_to_the_partitions_at_its_election_and_after_each_change(controller):
    node = controller()
    create(node, (1, 2, 3))
    node.leads = False
    node.wait(0.5)
    assert node.submitted == []
    node.leads = True
    node.wait(0.5)
    assert node.submitted == [SettleRows()]
    node.do(AlterTopicConfigs("orders", (ConfigChange(MINIMUM, ConfigOperation.SET, "1"),)))
    node.topic()
    node.wait(0.5)
    assert node.submitted == [SettleRows()] * 2
    for listener in node.on_commit:
        listener((BrokerConfigsChanged("", {}),))
    node.wait(0.5)
    assert node.submitted == [SettleRows()] * 3


def test_controller_does_everything_again_after_a_failed_command(controller):
    node = controller(4)
    [partition] = create(node, (1, 2, 3))
    node.wait(0.3)
    node.do(DrainNode(3))
    node.failing = True
    node.wait(0.2)
    node.failing = False
    node.wait(0.3)
    assert [type(command) for command in node.submitted] == [SettleRows, Reassign, SettleRows, Reassign]
    assert settled(node, partition) == {1, 2, 4}


def test_drain_moves_sixteen_partitions_at_a_time_until_the_node_is_empty(controller):
    node = controller(4)
    partitions = create(node, (1, 2, 3), 20)
    node.do(DrainNode(3))
    node.wait(0.7)
    assert len(moving(node, partitions)) == 16
    catch_up(node, partitions[:1])
    node.wait(0.5)
    assert moving(node, partitions) == partitions[1:17]
    catch_up(node, partitions)
    node.wait(0.3)
    catch_up(node, partitions)
    assert {node.row(partition).replicas for partition in partitions} == {(1, 2, 4)}


def test_stalled_moves_do_not_hold_up_the_rest_of_a_drain(controller):
    node = controller(4)
    stalling, [last] = create(node, (1, 2, 3), 16), create(node, (3,), name="last")
    node.do(DrainNode(3))
    node.wait(0.3)
    assert moving(node, [*stalling, last]) == stalling
    node.fence(4)
    node.wait(0.3)
    assert node.row(last).moving


def test_drain_gives_up_a_target_that_has_been_down_for_thirty_seconds(controller):
    node = controller(5)
    partitions = create(node, (1, 2, 3), 16)
    node.do(DrainNode(3))
    node.wait(0.5)
    node.fence(4)
    node.wait(0.3)
    node.wait_until(30)
    assert {node.row(partition).adding for partition in partitions} == {(4,), (5,)}
    node.wait(1.2)
    assert {node.row(partition).adding for partition in partitions} == {(5,)}


@pytest.mark.parametrize("overtaking", ["undo", "reassignment"])
def test_planned_move_is_refused_if_the_operator_was_faster(controller, overtaking):
    node = controller(5)
    [partition] = create(node, (1, 2, 3))
    node.wait(0.3)
    node.committing.clear()
    node.do(DrainNode(3))
    node.wait(0.3)
    assert node.commands(Reassign)
    node.do(DrainNode(3, draining=False) if overtaking == "undo" else Reassign(((partition, (4, 5, 1)),)))
    before = node.row(partition)
    node.committing.set()
    node.wait(0.3)
    assert node.row(partition) == before


def test_drain_leaves_a_replica_that_no_node_can_take(controller):
    node = controller(4)
    [partition] = create(node, (1, 2, 3, 4))
    node.do(DrainNode(3))
    assert settled(node, partition) == {1, 2, 3, 4}


def test_move_onto_a_drained_node_is_redirected_although_sixteen_moves_run(controller):
    node = controller(4)
    create(node, (1, 2, 3), 16)
    [filling] = create(node, (1, 2), name="filling")
    node.do(Reassign(((filling, (1, 3)),)))
    node.do(DrainNode(3))
    node.wait(0.3)
    assert 3 not in node.row(filling).target


def test_internal_topic_loses_its_fitted_minimum_once_the_default_is_as_high(controller):
    node = controller(5, voters=5)
    [partition] = create(node, (1, 2, 3), name=GROUP_TOPIC)
    settled(node, partition)
    node.wait(0.5)
    assert node.image.topics[GROUP_TOPIC].configs[MINIMUM] == "3"
    node.machine.apply(BrokerConfigsChanged("", {MINIMUM: "4"}))
    node.wait(0.3)
    assert MINIMUM not in node.image.topics[GROUP_TOPIC].configs


def test_internal_topic_follows_the_voters_and_drains_but_not_failures(controller):
    node = controller(voters=5)
    [internal], [ordinary] = create(node, (1, 2, 3), name=GROUP_TOPIC), create(node, (1, 2))

    def state():
        return settled(node, internal), node.image.topics[GROUP_TOPIC].configs.get(MINIMUM)

    node.join(4)
    assert state() == ({1, 2, 3}, None)
    node.join(5)
    assert state() == ({1, 2, 3, 4, 5}, "3")
    node.fence(5)
    assert state() == ({1, 2, 3, 4, 5}, "3")
    node.do(DrainNode(5))
    assert state() == ({1, 2, 3, 4}, None)
    assert node.row(ordinary).replicas == (1, 2)


def test_internal_topic_keeps_the_operators_size_from_three_up_and_the_operators_minimum(controller):
    node = controller(5, voters=5)
    [partition] = create(node, (1, 2, 3), name=GROUP_TOPIC)
    node.do(AlterTopicConfigs(GROUP_TOPIC, (ConfigChange(MINIMUM, ConfigOperation.SET, "2"),)))
    node.do(Reassign(((partition, (1, 2, 3, 4)),)))
    assert len(settled(node, partition)) == 4
    node.do(Reassign(((partition, (1, 2)),)))
    assert len(settled(node, partition)) == 3
    node.do(ChooseReplicas(partition[0], "voters"))
    assert len(settled(node, partition)) == 5
    assert node.image.topics[GROUP_TOPIC].configs[MINIMUM] == "2"


@pytest.mark.parametrize(("balance", "racks"), [("off", "abc"), ("auto", "aab")])
def test_internal_topic_spreads_to_a_new_rack_that_has_room_unless_the_balancer_runs(
    controller, balance, racks
):
    node = controller(3, "aab", balance=balance)
    [partition] = create(node, (1, 2, 3), name=GROUP_TOPIC)
    node.join(4, "c")
    node.beats[4] = {"disk_full": True}
    assert settled(node, partition) == {1, 2, 3}
    node.beats.clear()
    node.wait(0.2)
    node.stall(10)
    assert "".join(sorted(node.node(each).rack for each in settled(node, partition))) == racks
    assert node.row(partition).leader == 1


def test_internal_topic_does_not_spread_while_a_replica_is_out_of_sync(controller):
    node = controller(4, "aabc")
    [partition] = create(node, (1, 2, 3), name=GROUP_TOPIC)
    node.alter(partition, leaving=(3,))
    node.wait(0.5)
    assert not node.row(partition).moving
    assert settled(node, partition) == {1, 3, 4}


def test_preferred_leader_returns_once_it_is_in_sync_and_has_been_up_for_five_minutes(controller):
    node = controller()
    ready, behind = create(node, (2, 1, 3), 2)
    node.wait(0.2)
    node.wait_until(100)
    restart(node, 2)
    catch_up(node, [ready])
    node.wait(0.2)
    node.wait_until(399)
    node.wait_until(428)
    assert node.commands(ElectLeaders) == []
    node.wait(1.5)
    assert node.commands(ElectLeaders) == [ElectLeaders((ready,))]
    assert (node.row(ready).leader, node.row(behind).leader) == (2, 1)
    node.wait_until(470)
    assert len(node.commands(ElectLeaders)) == 1


def test_drained_node_is_not_elected_as_preferred_leader(controller):
    node = controller()
    create(node, (2, 1, 3))
    node.do(DrainNode(2))
    node.wait(0.2)
    node.wait_until(400)
    assert node.commands(ElectLeaders) == []


def test_preferred_leaders_are_elected_five_hundred_at_a_time(controller):
    node = controller(2)
    partitions = create(node, (2, 1), 501)
    restart(node, 2)
    catch_up(node, partitions)
    node.wait(0.2)
    node.wait_until(400)
    assert [len(command.partitions) for command in node.commands(ElectLeaders)] == [500, 1]


def test_groups_return_to_their_preferred_leader_only_in_the_second_round_after_each_handover(controller):
    node = controller()
    [partition] = create(node, (2, 1, 3), name=GROUP_TOPIC)
    node.wait(0.2)
    for began in (400, 480):
        node.do(HandOverGroups(2, node.node(2).epoch))
        node.wait_until(began)
        assert node.row(partition).leader != 2
        node.wait_until(began + 40)
        assert node.row(partition).leader == 2


def start_balancer(node, while_planning=lambda: None):
    async def disks():
        return Disks(dict.fromkeys(node.alive, DiskReport(0, 1 << 40)))

    balancer = Balancer(node.config, node, disks, node.clock, Metrics())
    decide = balancer._rules.decide

    def decide_and_be_overtaken(*arguments):
        planned = yield from decide(*arguments)
        if planned.moves:
            while_planning()
        return planned

    balancer._rules.decide = decide_and_be_overtaken
    node.run(balancer.run())
    return balancer


def test_new_controller_rebuilds_the_replicas_of_a_node_that_has_been_down_for_fifteen_minutes(controller):
    node = controller(4, balance="auto", balance_pause_secs=0.3, balance_bytes_per_sec=7000)
    partitions = create(node, (1, 2, 3), 6)
    node.fence(3)
    node.leads = False
    balancer = start_balancer(node)
    node.wait(0.5)
    node.leads = True
    node.wait_until(899)
    assert (balancer.state.state, moving(node, partitions)) == ("waiting", [])
    node.leads = False
    node.wait(2)
    assert (balancer.state.state, moving(node, partitions)) == ("waiting", [])
    node.leads = True
    node.wait(1.5)
    rows = map(node.row, moving(node, partitions))
    assert [(row.adding, row.throttle, row.automatic) for row in rows] == [((4,), 7000, True)] * 4


@pytest.mark.parametrize("change", ["none", "controller", "nodes", "partition", "manual move"])
def test_balancer_drops_a_plan_that_a_change_has_overtaken(controller, change):
    node = controller(5, balance="auto", balance_pause_secs=0.3, balance_down_secs=0)
    [partition], [other] = create(node, (1, 2, 3)), create(node, (5,), name="other")
    node.fence(3)
    changes = {
        "none": lambda: None,
        "controller": lambda: setattr(node, "leads", False),
        "nodes": lambda: node.register(4),
        "partition": lambda: node.alter(partition),
        "manual move": lambda: node.do(Reassign(((other, (4,)),))),
    }
    start_balancer(node, changes[change])
    node.wait(0.5)
    assert bool(node.commands(Reassign)) == (change == "none")
