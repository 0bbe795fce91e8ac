"""The runbooks of docs/operate/cluster*.md, typed as the pages have them, and twice on one cluster."""

from __future__ import annotations

import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml
from confluent_kafka.admin import AdminClient, NewTopic

from rivven.cluster.metadata.nodes import LEVELS
from tests.cluster.machines import CONFIG, JOIN, SERVE, Site, section, until
from tests.cluster.rounds import Rounds

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

CHANGES = {
    "cluster/nodes/4/drain": {},
    "cluster/elections": {},
    "cluster/topics/orders/replicas": {"replicas": 2},
    "keys/secrets/token-hash/rotate": {},
    "quotas": {"entity": {"user": "u"}, "values": {"producer_byte_rate": 1e6}},
    "roles": {"name": "r", "permissions": [{"resource": "cluster", "actions": ["list"]}]},
    "tokens": {"name": "t", "ttl_ms": 60_000},
    "users": {"name": "u"},
}


@pytest.fixture
def site(tmp_path):
    with Site(tmp_path) as site:
        yield site


@pytest.mark.nightly
def test_a_node_is_admitted_and_another_is_drained_and_removed(site):
    site.configure("enrolment: approve")
    site.types(section("Create a cluster")[-1])
    site.types("rivven cluster admit 2 --yes\nrivven cluster admit 3 --yes\nrivven cluster status --wait")
    site.types("rivven topic create orders --partitions 4")
    site.write()
    assert "no node can take" in site.types("rivven cluster drain 3", code=16)
    assert site.nodes("leads")[3] == 0
    site.types("rivven cluster drain 3 --undo")

    join, approval = section("Join with approval")[0].split("\n", 1)
    key = re.search("[0-9a-f]{64}", site.types(join))[0]
    assert key in site.types("rivven cluster admit 4", code=2)
    site.types(f"rivven cluster admit 4 --fingerprint {'0' * 64}", code=16)
    site.types("rivven cluster admit 4 --dry-run")
    assert re.search(r"next: rivven \S+ \S+ cluster admit 4", site.types("rivven cluster status"))
    site.types(approval.replace("KEY", key))

    assert "drain it first" in site.types("rivven cluster remove 3 --yes", code=16)

    for _ in Rounds(site):
        site.follows("Rebalance")
        assert max(site.nodes("copies").values()) - min(site.nodes("copies").values()) <= 1
        assert set(site.nodes("leads").values()) == {2}
        site.follows("Decommission a node")
        assert site.processes[3].wait(60) == 17
        until(lambda: site.nodes("voter") == {1: True, 2: True, 4: True})
        site.lose(3)
        key = re.search("[0-9a-f]{64}", site.types(f"{JOIN} # on 3"))[0]
        site.types(approval.replace("KEY", key).replace("admit 4", "admit 3"))


@pytest.mark.nightly
def test_cluster_shrink_is_refused_below_the_replication_factor_and_succeeds_down_to_it(site):
    site.found()
    rounds = Rounds(site)
    for _ in rounds:
        site.types(f"{JOIN} # on 4\nrivven cluster status --wait --nodes 4\nrivven cluster rebalance --yes")
        rounds.record_event(4)
        too_few = site.types("rivven cluster shrink --to 2", code=16)
        assert "only 2 nodes would stay, and topics have 3" in too_few
        assert "nodes [4] would be" in site.types("rivven cluster shrink --to 3 --dry-run")
        site.types("rivven cluster shrink --to 3", code=2)
        assert site.nodes("copies")[4] and not any(site.nodes("draining").values())
        site.follows("Shrink")
        assert site.processes[4].wait(60) == 17
        assert "no node has a higher id" in site.follows("Shrink")
        site.lose(4)


@pytest.mark.nightly
def test_runbook_for_a_lost_disk_restores_the_node_with_all_records(site):
    site.found()
    assert "stop it first" in site.types("rivven cluster replace 2 --yes", code=16)
    rounds = Rounds(site)
    for _ in rounds:
        rounds.lose(2)
        until(lambda: site.nodes("state")[2] == "down")
        site.write()
        assert "node 2 is down" in site.types("rivven cluster status --wait --within 0", code=15)
        site.types("rivven cluster replace 2 --dry-run")
        assert "rivven cluster replace 2" in site.types(f"{JOIN} # on 2", code=17)
        site.follows("A lost or old disk")
    site.types("systemctl stop rivven # on 1")
    site.check_records()


def check_that_nothing_changes_without_a_quorum(site):
    until(lambda: not site.web().get("/v1/cluster").json["quorum"])
    assert re.search("has no quorum.* nodes 2, 3 .*\n.*cluster recover", site.types("rivven cluster status"))
    with ThreadPoolExecutor(len(CHANGES)) as threads:
        statuses = threads.map(lambda path: site.web().post(f"/v1/{path}", CHANGES[path]).status, CHANGES)
        site.types("rivven --timeout 60 cluster rebalance", code=10)
        assert dict(zip(CHANGES, statuses, strict=True)) == dict.fromkeys(CHANGES, 503)


@pytest.mark.nightly
def test_runbook_for_a_lost_majority_recovers_the_cluster(site):
    site.found()
    site.types(f"{JOIN} # on 4\nrivven cluster status --wait\nrivven cluster rebalance --yes")
    rounds = Rounds(site)
    for number in rounds:
        index = site.web().get("/v1/metadata").json["metadata"]["index"]
        rounds.lose(2, 3)
        if number == 1:  # Afterwards, node 4 may be a voter.
            check_that_nothing_changes_without_a_quorum(site)
        site.types(f"rivven cluster recover --config {CONFIG} --yes", code=5)
        dry_runs, recovery, replacement = section("A lost majority")
        assert "DELETED" in site.types(dry_runs)
        site.types(recovery)
        assert f"{site.profile} cluster replace 3" in site.types("rivven cluster status")
        site.types(replacement)
        site.check_records()
        assert site.web().get(f"/v1/metadata/changes?since={index + 30}").status == 410


@pytest.mark.nightly
def test_runbook_grows_a_single_node_into_a_replicated_cluster(site):
    file = site.machines[1].etc / "rivven.yaml"
    clustered = file.read_text()
    file.write_text(yaml.safe_dump(yaml.safe_load(clustered) | {"cluster": None}))
    site.types(f"{SERVE}\nrivven topic create orders --partitions 3")
    site.write()
    file.write_text(clustered)
    assert "fewer than three replicas: 1 (orders)" in site.types(*section("Grow from one node"))
    assert {row["leader"] for row in site.json("rivven topic describe orders")["partitions"]} == {1, 2, 3}
    site.follows("Rolling restart")
    site.lose(1)
    site.check_records()

    assert "cluster-id" in site.types(SERVE, code=5)
    until(lambda: site.web(2).get("/v1/cluster").json["nodes"][0]["state"] == "down")
    [for_node_2] = section("A lost or old disk")
    site.types(
        for_node_2.replace("replace 2", "replace 1").replace("broker-1", "broker-2").replace("on 2", "on 1")
    )
    site.check_records()


@pytest.mark.nightly
def test_runbooks_restart_and_upgrade_all_nodes_without_loss(site):
    site.found()
    for _ in Rounds(site):
        site.follows("Rolling restart")
        assert f"at level {LEVELS[1]}" in site.follows("Upgrade")


@pytest.mark.nightly
def test_runbook_brings_back_a_node_that_was_restored_from_a_backup(site):
    site.found()
    data, backup = site.machines[2].data, site.directory / "backup"
    for _ in Rounds(site):
        site.types("systemctl stop rivven # on 2")
        shutil.copytree(data, backup)
        site.types("systemctl start rivven # on 2\nrivven cluster status --wait")
        site.write()
        wait_until_the_backup_is_outdated(data)
        site.lose(2)
        backup.rename(data)
        assert "outdated" in site.types("systemctl start rivven # on 2", code=17)
        until(lambda: site.nodes("state")[2] == "down")
        site.follows("A lost or old disk")


def wait_until_the_backup_is_outdated(data):
    """The counter in the file `member` must have gone on."""
    states = set()
    until(lambda: states.add((data / "member").read_bytes()) or len(states) > 2)


@pytest.mark.nightly
def test_runbook_gives_a_partition_without_a_leader_the_records_that_are_left(site):
    site.types(section("Create a cluster")[-1])
    site.types(f"{JOIN} # on 4\nrivven cluster status --wait --nodes 4")
    admin = AdminClient(site.connection.librdkafka())
    orders = NewTopic("orders", 1, replica_assignment=[[2, 4]], config={"min.insync.replicas": "1"})
    admin.create_topics([orders])["orders"].result()
    del admin
    site.write()
    site.types("rivven consume orders --group readers --from-beginning --exit-at-end")
    rounds = Rounds(site)
    for _ in rounds:
        # Node 2 becomes the only in-sync replica, and then comes back empty. Node 4 has all records.
        site.types("systemctl stop rivven # on 4")
        rounds.lose(2)
        site.types("systemctl start rivven # on 4")
        until(lambda: site.nodes("state")[2] == "down")
        [row] = site.json("rivven topic describe orders")["partitions"]
        assert (row["leader"], row["latest"]) == (-1, -1)
        assert "orders" in site.types("rivven group describe readers")
        assert site.json("rivven top --count 1 --interval 0.2")["brokers"] == 3
        doctor = "rivven --bootstrap-server broker-1.example.com:9093 doctor"
        assert "without a leader" in site.types(doctor)
        assert "only in-sync replica" in site.types("rivven cluster replace 2 --yes", code=16)
        site.types(f"rivven cluster replace 2 --force --yes\n{JOIN} # on 2")
        assert "node 4 for orders-0" in site.follows("A partition without a leader")
        site.types("rivven cluster status --wait")


@pytest.mark.nightly
def test_disaster_recovery_from_an_outdated_node_loses_only_the_data_that_it_warns_of(site):
    site.found()
    site.types("systemctl stop rivven # on 1\nrivven topic create unknown\nrivven produce unknown forgotten")
    site.types("rivven produce orders forgotten")
    site.kill(2, 3)
    assert "Add --yes" in site.types(f"rivven cluster recover --config {CONFIG}", code=2)
    site.types(f"rivven cluster recover --config {CONFIG} --yes\nsystemctl start rivven")
    site.types("rivven cluster elect --unclean --topic orders --yes")
    site.types(
        "rivven cluster remove 3 --force --yes\nsystemctl start rivven # on 2\nrivven cluster status --wait"
    )
    site.check_records()
    assert "unknown" not in site.types("rivven topic list")
    assert not any(
        b"forgotten" in file.read_bytes() for file in site.machines[2].data.glob("partitions/*/*.log")
    )
    site.types("systemctl start rivven # on 3", code=17)


@pytest.mark.nightly
def test_runbook_restores_the_entire_cluster_from_its_backups(site):
    def start_all():
        with ThreadPoolExecutor() as threads:
            list(threads.map(site.types, (f"systemctl start rivven # on {node}" for node in (1, 2, 3))))
        site.types("rivven cluster status --wait")

    site.found()
    for node in (1, 2, 3):
        site.types(f"systemctl stop rivven # on {node}")
    for node in (1, 2, 3):
        site.types(f"cp -a data backup # on {node}")
    start_all()
    site.types("rivven topic delete orders --yes")
    site.lose(1, 2, 3)
    for node in (1, 2, 3):
        site.types(f"cp -a backup data # on {node}")
    start_all()
    site.check_records()


@pytest.mark.nightly
@pytest.mark.parametrize("dead", [False, True])
def test_first_node_of_a_cluster_can_be_drained_and_removed_whether_it_is_running_or_dead(site, dead):
    site.found()
    site.types(f"{JOIN} # on 4\nrivven cluster status --wait")
    if dead:
        site.lose(1)
    site.types("rivven cluster drain 1\nrivven cluster remove 1 --yes")
    site.processes[1].wait(60)
    assert [node["id"] for node in site.json("rivven cluster status --wait")["nodes"]] == [2, 3, 4]
    site.check_records()
