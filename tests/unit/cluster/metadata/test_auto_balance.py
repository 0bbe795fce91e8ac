"""When automatic balancing acts, and what it says when it does not."""

import pytest
import yaml

from rivven.cluster.metadata.auto_balance import AutoBalance
from rivven.cluster.metadata.disks import DiskReport, Disks
from rivven.cluster.metadata.nodes import LEVELS, UpgradeCluster
from rivven.cluster.metadata.placement import Reassign
from rivven.cluster.metadata.topics import Placed, Topics, _decode_placed, _encode_placed
from rivven.config.cluster import ClusterConfig
from tests.unit.cluster.metadata.controller import Controller, finished


class Balanced(Controller):
    """A node is lost after 100 s."""

    def __init__(self, nodes):
        super().__init__(nodes)
        self.rules = AutoBalance(100, 4)

    def at(self, now, exhausted=(), silent=()):
        """The targets of the moves of one round, or else the state."""
        nodes, topics = self.image.nodes, self.image.of(Topics)
        reports = {key: DiskReport(1, 0 if key in exhausted else 1 << 30) for key in nodes.alive - {*silent}}
        self.rules.observe(nodes, now)
        moves, state = finished(
            self.rules.decide(nodes, list(topics.by_id.values()), topics.replica_counts, Disks(reports), now)
        )
        return [move.after for move in moves] or f"{state.state}: {state.reason}"


def test_auto_balance_counts_a_node_as_lost_only_if_it_stays_down():
    cluster = Balanced(4)
    cluster.partition(1, 2, 3)
    cluster.fence(3)
    assert cluster.at(0) == cluster.at(99) == "waiting: node 3 may come back within 100 s"
    cluster.register(3)
    cluster.fence(3)
    assert cluster.at(100).startswith("waiting")
    assert cluster.at(200, silent=[4]) == "paused: no report on the disk comes from node 4"
    assert cluster.at(200) == [(1, 2, 4)]


def test_auto_balance_pauses_while_half_of_the_machines_are_missing():
    cluster = Balanced(4)
    cluster.image.nodes.level = LEVELS[1]
    for node in (1001, 2001):
        cluster.enrol(node, levels=LEVELS)
        cluster.register(node, beside=1, levels=LEVELS)
    for node in (1, 2, 3, 4):
        cluster.register(node, levels=LEVELS)
    cluster.partition(1, 2, 3)
    cluster.fence(3, 4)
    assert cluster.at(0) == cluster.at(500) == "paused: 2 of 4 machines are missing"
    cluster.register(4)
    assert cluster.at(510).startswith("waiting")
    assert cluster.at(600) == [(1, 2, 4)]


@pytest.mark.parametrize("taken_over", [False, True])
def test_auto_balance_waits_for_a_manual_move_and_never_changes_it(taken_over):
    cluster = Balanced(5)
    targets = ((cluster.partition(1, 2, 3), (1, 2, 4)),)
    cluster.do(Reassign(targets, automatic=taken_over))
    cluster.do(Reassign(targets))
    assert cluster.at(0) == "paused: manual moves come first"
    assert [cluster.at(now, exhausted=[4]) for now in (1, 2)][1].startswith("blocked: the manual move of")
    cluster.fence(4)
    assert cluster.at(10).startswith("paused")
    assert [cluster.at(now) for now in (110, 111)][1].startswith("blocked: the manual move of")


def test_manual_move_waiting_for_a_full_old_replica_does_not_pause_auto_balance():
    cluster = Balanced(4)
    partition = cluster.partition(1, 2, 3)
    cluster.alter(partition, leaving=[2])
    cluster.do(Reassign(((partition, (2, 4)),)))
    cluster.alter(partition, joining=[4])
    assert cluster.at(0, exhausted=[2]).startswith("blocked: the manual move of")


def test_any_controller_cancels_an_automatic_move_whose_target_is_lost_or_full():
    cluster = Balanced(5)
    partition = cluster.partition(1, 2, 3)
    cluster.do(Reassign(((partition, (1, 2, 4)),), automatic=True))
    placed = Placed(partition[0], ((0, cluster.row(partition)),))
    assert _decode_placed(_encode_placed(placed)) == placed
    assert cluster.at(0) == "moving: "
    assert cluster.at(1, exhausted=[4]) == [(1, 2, 3)]
    cluster.fence(4)
    assert [cluster.at(now) for now in (10, 110)] == ["moving: ", [(1, 2, 3)]]
    cluster.do(Reassign(((partition, (1, 2, 3)),), automatic=True))
    assert not cluster.row(partition).automatic


def test_auto_balance_treats_an_upgrade_as_running_until_the_level_is_raised():
    cluster = Balanced(2)
    cluster.register(1, levels=LEVELS)
    assert cluster.at(0) == "paused: the nodes run different versions"
    cluster.register(2, levels=LEVELS)
    assert cluster.at(1) == "paused: the upgrade ends with `rivven cluster upgrade`"
    cluster.do(UpgradeCluster())
    assert cluster.at(100) == "resting: "


def test_auto_balance_notices_a_manual_move_between_two_rounds():
    cluster = Balanced(2)
    partition = cluster.partition(1)
    cluster.do(Reassign(((partition, (2,)),)))
    cluster.rules.notice(Placed(partition[0], ((0, cluster.row(partition)),)))
    cluster.alter(partition, joining=[2])
    assert [cluster.at(now).partition(":")[0] for now in (0, 100)] == ["paused", "resting"]


@pytest.mark.parametrize(("line", "value"), [("", "off"), ("balance: off", "off"), ("balance: auto", "auto")])
def test_cluster_balance_setting_is_parsed_from_its_yaml_values(line, value):
    section = yaml.safe_load(f"listener: {{bind: '127.0.0.1:1'}}\n{line}")
    assert ClusterConfig.model_validate(section).balance == value
