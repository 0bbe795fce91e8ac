"""Nodes with `node.cluster_id_file` found a cluster once, whatever happens to their disks."""

import shutil

import pytest

from rivven.core.start_failures import ExitCode
from tests.cluster.joining import refusal, secret_file
from tests.cluster.served import write
from tests.health.stage import findings_of
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.restarts import command

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(240)]

WAITS = "it joins only that cluster"


def recording_cluster(directory, size):
    """As `rivven setup` writes it: all list all, and the first may found."""
    cluster = ShippedCluster(directory, size)
    addresses = [section["listener"]["bind"] for section in cluster.sections.values()]
    for key, node in cluster.nodes.items():
        cluster.change(key, join=addresses, found=True)
        node.change(node={"id": key, "cluster_id_file": str(record_of(node))})
    return cluster


def record_of(node):
    return node.directory / "cluster-id"


def lose_disk(node):
    node.kill()
    shutil.rmtree(node.data)


def test_first_node_with_an_empty_disk_rejoins_and_never_founds(tmp_path):
    with recording_cluster(tmp_path, 3) as cluster:
        first, cluster_id = cluster[1], cluster[1].ready["cluster_id"]
        assert {record_of(node).read_text() for node in cluster.nodes.values()} == {f"{cluster_id}\n"}
        topic = cluster.create_topic()
        write(cluster, topic, b"kept")
        lose_disk(first)

        join = cluster.sections[1]["join"]
        cluster.change(1, join=[])
        first.change(processes={"port_step": 10})
        for options in ([], ["--processes", "2"]):
            done = execute([RIVVEN, "server", "--config", first.config_path, *options])
            assert done.returncode == ExitCode.DATA_DIRECTORY, done.stderr
            assert "rivven cluster replace 1" in done.stderr
            assert not first.data.exists()

        cluster.change(1, join=join, lost_disk="replace")
        cluster.start(1)
        cluster.wait_whole()
        assert first.ready["cluster_id"] == cluster_id
        assert 1 in cluster.partitions(topic)[0].isr_nodes


def test_nodes_that_are_all_empty_wait_although_the_first_has_lost_its_record(tmp_path):
    with recording_cluster(tmp_path, 2) as cluster:
        cluster_id = cluster[1].ready["cluster_id"]
        for node in cluster.nodes.values():
            lose_disk(node)
        for node in cluster.nodes.values():
            node.spawn()
        for node in cluster.nodes.values():
            cluster.until(
                lambda node=node: WAITS in node.logged() and f"in cluster {cluster_id}" in node.logged()
            )

        cluster[1].kill()
        record_of(cluster[1]).unlink()
        before = len(cluster[1].logged())
        cluster[1].spawn()
        cluster.until(lambda: f"in cluster {cluster_id}" in cluster[1].logged()[before:])
        assert not any((node.data / "identity.json").exists() for node in cluster.nodes.values())


def test_empty_node_does_not_enter_another_cluster(tmp_path):
    cluster = recording_cluster(tmp_path, 2)
    record_of(cluster[2]).write_text("B" * 22)
    try:
        cluster.start(1)
        assert "belongs to another cluster" in refusal(cluster[2])
        assert not (cluster[2].data / "identity.json").exists()
        record_of(cluster[2]).unlink()
        cluster.start(2)  # It would be refused as a duplicate if the first attempt had counted.
        assert record_of(cluster[2]).read_text().strip() == cluster[1].ready["cluster_id"]
    finally:
        cluster.__exit__(None)


def test_callers_make_a_second_cluster_unhealthy_but_only_with_its_secret(tmp_path):
    with ShippedCluster(tmp_path / "cluster", 3) as cluster:
        first = cluster[1]

        def is_called():
            return any(each.code == "CALLED_BY_OTHER_CLUSTER" for each in findings_of(first))

        lose_disk(first)
        first.init()
        cluster.patch(1, "from rivven.peers import foreign_callers\nforeign_callers.REMEMBERED_SECONDS = 5\n")
        cluster.change(1, secret=secret_file(tmp_path / "other-secret"))
        before = len(first.logged())
        first.start()
        cluster.until(lambda: "the cluster listener refused" in first.logged()[before:])
        assert not is_called()

        cluster.change(1, secret=f"file:{cluster.secret_path}")
        first.restart()
        cluster.until(is_called)
        for key in (2, 3):
            cluster[key].kill()
        cluster.until(lambda: not is_called())


def test_recovered_node_keeps_its_cluster_and_an_emptied_one_joins_it_again(tmp_path):
    with recording_cluster(tmp_path, 3) as cluster:
        cluster_id, survivor = cluster[1].ready["cluster_id"], cluster[2]
        topic = cluster.create_topic()
        write(cluster, topic, b"kept")
        for key in (1, 3):
            lose_disk(cluster[key])
        survivor.kill()

        def recover(node):
            return execute([RIVVEN, "cluster", "recover", "--config", node.config_path, "--yes"])

        assert recover(cluster[1]).returncode == ExitCode.DATA_DIRECTORY
        assert not cluster[1].data.exists()
        recovered = recover(survivor)
        assert recovered.returncode == 0, recovered.stderr
        cluster.start(2)
        command(survivor, "cluster replace 1 --yes")
        cluster.start(1)
        assert cluster[1].ready["cluster_id"] == survivor.ready["cluster_id"] == cluster_id
        with cluster.client(cluster.leader(topic)) as client:
            # The killed survivor learns the high watermark again only once a second replica is in sync.
            cluster.until(lambda: client.values(topic))
            assert client.values(topic) == [b"kept"]
