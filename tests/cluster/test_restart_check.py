"""The nodes of a cluster know whether they would start again, and hold a rolling restart back."""

from __future__ import annotations

import base64
import json
import os
import signal
import socket

import pytest

from rivven_cli.exits import Exit
from tests.architecture.source import ROOT
from tests.cluster.machines import Site
from tests.dev.runbook import blocks
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.ports import free_port
from tests.shipped.restarts import checked, command, reasons

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ShippedCluster(tmp_path_factory.mktemp("restarts")) as made:
        yield made


def other_secret(cluster):
    (path := cluster[2].directory / "other-secret").touch(0o600)
    path.write_bytes(base64.b64encode(os.urandom(32)))
    cluster.change(2, secret=f"file:{path}")
    return lambda: cluster.change(2, secret=f"file:{cluster.secret_path}")


def other_topic_default(cluster):
    settings = cluster[2]._config["broker"]
    cluster[2].change(broker=settings | {"log.retention.ms": 1000})
    return lambda: cluster[2].change(broker=settings)


def no_section(cluster):
    cluster[2].change(cluster=None)
    return lambda: cluster.change(2)


def damaged_node_key(cluster):
    path = cluster[2].data / "peer.key"
    key = path.read_bytes()
    path.write_bytes(key[:40])
    return lambda: path.write_bytes(key)


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        (other_topic_default, "retention"),
        pytest.param(other_secret, "each other's secret", marks=pytest.mark.nightly),
        pytest.param(no_section, "belongs to a node of a cluster", marks=pytest.mark.nightly),
        pytest.param(damaged_node_key, "peer.key is damaged", marks=pytest.mark.nightly),
    ],
)
def test_guard_at_one_node_waits_for_another_that_its_cluster_would_not_take_back(cluster, fault, words):
    command(cluster[1], "cluster status --wait")
    mend = fault(cluster)
    held = command(cluster[1], "cluster status --wait --within 0", Exit.TIMEOUT).err
    assert "do not restart node 2" in held and words in held
    nodes = json.loads(command(cluster[3], "cluster status -o json").out)["nodes"]
    assert [node["restart"]["verdict"] for node in nodes] == ["would_start", "would_fail", "would_start"]

    cluster[2].stop()
    with pytest.raises(BrokerDidNotStart, match="exit code"):
        cluster[2].start()
    assert checked(cluster[1])[2]["verdict"] == "down"
    mend()
    cluster[2].start()
    command(cluster[1], "cluster status --wait")
    assert {node["verdict"] for node in checked(cluster[2]).values()} == {"would_start"}


@pytest.mark.nightly
def test_node_that_does_not_answer_is_never_called_fine(cluster):
    command(cluster[1], "cluster status --wait")
    frozen = next(key for key in (2, 3) if key != cluster.quorum().leader_id)
    cluster[frozen].signal(signal.SIGSTOP)
    try:
        nodes = json.loads(command(cluster[1], "cluster status -o json").out)["nodes"]
    finally:
        cluster[frozen].signal(signal.SIGCONT)
    assert nodes[frozen - 1]["restart"]["verdict"] in ("unknown", "down")


@pytest.mark.nightly
def test_secret_that_a_lost_node_has_kept_is_no_objection(tmp_path):
    (new := tmp_path / "new-secret").touch(0o600)
    new.write_bytes(base64.b64encode(os.urandom(32)))
    with ShippedCluster(tmp_path / "cluster") as cluster:
        cluster.wait_whole()
        lost, other = (key for key in cluster.nodes if key != cluster.quorum().leader_id)
        cluster[lost].kill()

        def secret_ids():
            nodes = json.loads(command(cluster[other], "cluster status -o json").out)["nodes"]
            return {tuple(node["secret_ids"]) for node in nodes if node["state"] != "down"}

        files = f"file:{cluster.secret_path}", f"file:{new}"
        for secret, accepted in (files, files[::-1], (files[1], None)):
            before = secret_ids()
            for key in cluster.running:
                cluster.change(key, secret=secret, accepted_secret=accepted)
            cluster.until(lambda before=before: secret_ids().isdisjoint(before))
        verdicts = {key: node["verdict"] for key, node in checked(cluster[other]).items()}
        assert verdicts == dict.fromkeys(cluster.running, "would_start") | {lost: "down"}


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_guide_prints_what_it_shows_and_its_guard_lets_a_mended_node_restart(tmp_path):
    page = ROOT / "docs/operate/restarts.md"
    (_, ask), (_, shown) = blocks(page, "Run the check")
    [(_, guarded)] = blocks(page, "Guard a restart")
    guard, restart = guarded.strip().split(" && ")
    with Site(tmp_path) as site:
        site.found()
        key = site.machines[2].etc / "tls/server.key"
        aside = key.rename(key.with_name("aside"))
        assert site.types(ask, Exit.CLUSTER) == site.adapted(shown, 2)
        assert "do not restart node 2" in site.types(guard.replace("5m", "0"), Exit.TIMEOUT)
        aside.rename(key)
        site.types(f"{guard}\n{restart}  # on 2\n{guard}")
        site.check_records()


@pytest.mark.nightly
def test_processes_of_one_machine_know_their_own_ports_from_those_of_others(tmp_path):
    ports = [free_port() for _ in range(3)]
    step = next(step for step in range(3000, 4000) if all(_is_free(port + step) for port in ports))
    processes = {"count": 2, "port_step": step, "peer_port": ports[0]}
    listener = {"name": "sasl_ssl", "protocol": "sasl_ssl", "bind": f"127.0.0.1:{ports[1]}"}
    extra = {"processes": processes, "listeners": [listener], "admin": {"bind": f"127.0.0.1:{ports[2]}"}}
    with ShippedBroker(tmp_path, extra=extra) as broker:
        command(broker, "cluster status --wait --nodes 2")
        assert [node["verdict"] for node in checked(broker).values()] == ["would_start"] * 2

        broker.change(processes={})
        assert "holds the partitions of 2 processes" in reasons(checked(broker, Exit.CLUSTER)[1])

        step = next(more for more in range(step + 500, 6000) if _is_free(ports[1] + more))
        with socket.create_server(("127.0.0.1", ports[1] + step)):
            broker.change(processes=processes | {"port_step": step})
            assert "cannot listen on" in reasons(checked(broker, Exit.CLUSTER)[1])
            broker.stop()
            with pytest.raises(BrokerDidNotStart, match="cannot listen on"):
                broker.start()


def _is_free(port):
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def test_restart_check_after_a_rotation_misses_only_the_secret_in_use(tmp_path):
    with ShippedCluster(tmp_path, 1) as cluster:
        node, new_path = cluster[1], tmp_path / "rotated-secret"
        new_path.touch(0o600)
        new_path.write_bytes(base64.b64encode(os.urandom(32)))
        cluster.change(1, secret=f"file:{new_path}", accepted_secret=f"file:{cluster.secret_path}")
        assert node.logs("cluster.secret has changed")
        cluster.change(1, accepted_secret=None)
        node.until(lambda: node.logged().count("cluster.secret has changed") == 2)
        cluster.secret_path.unlink()

        node.change(logging={"levle": "debug"})
        [problem] = checked(node, Exit.CLUSTER)[1]["problems"]
        assert "levle" in problem["reason"] and not problem["may_lose"]
        new_path.unlink()
        [loss, _] = checked(node, Exit.CLUSTER)[1]["problems"]
        assert new_path.name in loss["reason"] and loss["may_lose"]
