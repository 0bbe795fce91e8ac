"""The findings of the cluster's status: nodes, the quorum, partitions, racks, disks, clocks and addresses.

Each look at all fronts costs seconds, so one fault proves all the codes that it causes.
"""

from contextlib import contextmanager

from rivven.cluster.metadata.nodes import LEVELS
from rivven.protocol import messages as m
from rivven_cli.exits import Exit
from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.cluster.served import reassigned
from tests.health.stage import proves
from tests.shipped.broker import FAST_SETTINGS, RIVVEN
from tests.shipped.clocks import HOUR, WallClock
from tests.shipped.cluster import ShippedCluster
from tests.shipped.file_systems import SLOW_SYNCS
from tests.shipped.ports import free_port

WAIT = "cluster status --wait --no-restart-check --within 120"


def by_code(findings):
    return {finding.code: finding for finding in findings}


def followers(cluster):
    return sorted(cluster.nodes.keys() - {cluster.quorum().leader_id})


def move(cluster, topic, index, replicas):
    asked = m.AlterPartitionReassignmentsRequest
    partition = asked.ReassignablePartition(partition_index=index, replicas=replicas)
    with cluster.client() as client:
        cluster.until(lambda: reassigned(client, asked.ReassignableTopic(name=topic, partitions=[partition])))


# -- nodes that are missing ----------------------------------------------------------------------------------


@contextmanager
def balancing_nodes(directory):
    section = {"balance": "auto", "balance_down_secs": 1, "balance_pause_secs": 0.2}
    cluster = ShippedCluster(directory, cluster=section, extra=QUICK_LOGINS)
    for node_id in cluster.nodes:
        cluster.patch(node_id, SLOW_SYNCS)
    with cluster:
        yield cluster


@proves(
    "NODE_DOWN",
    "PARTITIONS_OFFLINE",
    "UNDER_REPLICATED",
    "UNDER_MIN_ISR",
    "TOO_FEW_REPLICAS",
    "CLUSTER_SETTLING",
    "MOVES_STALLED",
    "BALANCING_BLOCKED",
    "RESTART_NOT_CHECKED",
    cluster=True,
)
def stopped_node(stage):
    cluster = stage.shared(balancing_nodes)
    spare, stopped = followers(cluster)
    rivven = Terminal(cluster[spare])
    # With one partition on each node, the balancer has no reason to move any.
    topic = cluster.create_topic(replicas=[[1], [2], [3]])
    rivven("topic create strict --partitions 3 --replication-factor 3 --set min.insync.replicas=3")
    assert cluster[stopped].stop() == 0
    move(cluster, topic, spare - 1, [stopped])

    found = by_code(stage.see(cluster))
    assert found["NODE_DOWN"].nodes == found["RESTART_NOT_CHECKED"].nodes == (stopped,)
    assert f"{topic}-{stopped - 1}" in found["PARTITIONS_OFFLINE"].text
    assert f"{topic}-{spare - 1}" in found["MOVES_STALLED"].text
    cluster.until(lambda: f"manual move of {topic}" in rivven("cluster status").out, "the stuck move")
    printed = rivven("cluster status").out
    assert f"node {stopped} is down\n  next: start it;" in printed and "code: NODE_DOWN (error)" in printed
    assert "NOT_CHECKED" not in printed, "that the node is down is said once"

    with cluster.client(spare) as client:
        watcher = client.create_user()
    rivven(f"acl create --principal user:{watcher.user} --action describe --resource cluster --allow")
    seen = Terminal(cluster[spare], watcher).json("cluster status")
    assert {"PARTITIONS_OFFLINE", "BALANCING_BLOCKED"} <= {each["code"] for each in seen["findings"]}
    assert topic not in str(seen)

    cluster.start(stopped)
    rivven("topic delete strict --yes")
    rivven(f"topic delete {topic} --yes")
    rivven(WAIT)
    stage.see_gone(cluster)


@proves("DRAIN_BLOCKED", "BALANCING_WAITS", cluster=True)
def drain_without_a_target(stage):
    cluster = stage.shared(balancing_nodes)
    drained, _ = followers(cluster)
    rivven = Terminal(cluster[drained])
    topic = cluster.create_topic(factor=3)
    rivven(f"cluster drain {drained}", Exit.REFUSED)
    found = by_code(stage.see(cluster))
    assert not found["DRAIN_BLOCKED"].unhealthy
    rivven(f"cluster drain {drained} --undo")
    rivven(f"topic delete {topic} --yes")
    rivven(WAIT)
    stage.see_gone(cluster)


@proves("DISK_SLOW", "DISK_HANGS", cluster=True)
def lagging_disk(stage):
    cluster = stage.shared(balancing_nodes)
    spare, lagging = followers(cluster)
    delay = cluster[lagging].directory / "delay"
    for seconds, code in (("0.3", "DISK_SLOW"), ("inf", "DISK_HANGS")):
        delay.write_text(seconds)
        [finding] = stage.see(cluster, code)
        assert (finding.nodes, finding.unhealthy) == ((lagging,), code == "DISK_HANGS")
    delay.unlink()
    Terminal(cluster[spare])(WAIT)
    stage.see_gone(cluster)


@proves("NO_QUORUM", "RESTART_IN_DOUBT", "CONFIG_UNKNOWN", cluster=True)
def lost_majority(stage):
    cluster = stage.cluster
    left = cluster[1]
    cluster[2].kill()
    cluster[3].kill()
    found = by_code(stage.see(left))
    assert found["NO_QUORUM"].nodes == (1,) and all(each.unhealthy for each in found.values())
    # Only the command asks the others, and so knows that they do not run.
    assert "rivven cluster recover" not in found["NO_QUORUM"].remedy
    assert "rivven cluster recover" in Terminal(left)("cluster status").out
    cluster.start()
    Terminal(left)(WAIT)
    stage.see_gone(cluster)


# -- a cluster that grows and shrinks ------------------------------------------------------------------------


@proves(
    "UPGRADE_UNFINISHED",
    "TOO_FEW_MACHINES",
    "NODE_AWAITS_APPROVAL",
    "SETTINGS_DIFFER",
    "NODE_NOT_JOINED",
    "RACK_CRITICAL",
    "NODE_EMPTY",
    cluster=True,
)
def node_in_a_third_rack(stage):
    cluster = ShippedCluster(
        stage.directory, extra=lambda key: QUICK_LOGINS | {"node": {"rack": "aabc"[key - 1]}}
    )
    cluster.patch(1, f"from rivven.cluster.metadata import nodes\nnodes.LEVELS = (1, {LEVELS[1] - 1})")
    with cluster:
        rivven = Terminal(cluster[3])
        topic = cluster.create_topic()
        cluster[1].program = RIVVEN
        cluster.change(1, enrolment="approve")
        cluster[1].restart()
        newcomer = cluster.add(4)
        newcomer.spawn()
        assert newcomer.logs("waiting for approval")
        newcomer.kill()
        first = "UPGRADE_UNFINISHED", "TOO_FEW_MACHINES", "NODE_AWAITS_APPROVAL", "SETTINGS_DIFFER"
        found = by_code(stage.see(cluster, *first))
        assert "rack a" in found["TOO_FEW_MACHINES"].text
        assert "cluster.enrolment" in found["SETTINGS_DIFFER"].text
        assert (found["NODE_AWAITS_APPROVAL"].nodes, found["NODE_AWAITS_APPROVAL"].unhealthy) == ((4,), False)

        rivven("cluster upgrade --yes")
        rivven("cluster admit 4 --yes")
        [finding] = stage.see(cluster, "NODE_NOT_JOINED")
        assert (finding.nodes, finding.unhealthy) == ((4,), True)

        cluster.start(4)
        cluster.change(1, enrolment="open")
        cluster[1].restart()
        rivven(f"{WAIT} --nodes 4")
        stage.see_gone(cluster, *first, "NODE_NOT_JOINED")
        [finding] = stage.see(cluster, "RACK_CRITICAL")
        assert "rack a" in finding.text and topic in finding.text

        rivven("cluster drain 2")
        [finding] = stage.see(cluster, "NODE_EMPTY")
        assert finding.remedy == "rivven cluster remove 2"
        rivven("cluster remove 2 --yes")
        cluster[2].wait()
        stage.see_gone(cluster, "RACK_CRITICAL", "NODE_EMPTY")


# -- two machines, of which one is set up badly --------------------------------------------------------------


@proves("ADDRESS_SHARED", "DISK_FULL", cluster=True)
def copied_address_and_full_disk(stage):
    ports = {key: (free_port(), free_port()) for key in (1, 2)}

    def listeners(node_id, advertised_as):
        """The fronts do not use the second one."""
        first, second = (f"127.0.0.1:{port}" for port in ports[node_id])
        advertised = f"127.0.0.1:{ports[advertised_as][1]}"
        return [
            {"name": "sasl_ssl", "protocol": "sasl_ssl", "bind": first},
            {"name": "second", "protocol": "sasl_ssl", "bind": second, "advertised": advertised},
        ]

    cluster = ShippedCluster(
        stage.directory, 2, extra=lambda key: QUICK_LOGINS | {"listeners": listeners(key, 1)}
    )
    cluster[2].change(broker=FAST_SETTINGS | {"log.dir.reserve.bytes": 1 << 60})
    with cluster:
        found = by_code(stage.see(cluster))
        assert (found["ADDRESS_SHARED"].nodes, found["DISK_FULL"].nodes) == ((1, 2), (2,))
        assert not Terminal(cluster[1]).json(WAIT)["healthy"], "--wait does not wait for these"
        cluster[2].change(listeners=listeners(2, 2), broker=FAST_SETTINGS)
        cluster[2].restart()
        Terminal(cluster[1])(WAIT)
        stage.see_gone(cluster)


@proves("CLOCKS_APART", "CLOCK_LEAPED", "DELETION_HELD", cluster=True)
def leaping_clock(stage):
    cluster = ShippedCluster(stage.directory, 2, extra=QUICK_LOGINS)
    clock = WallClock(cluster[2])
    with cluster:
        clock.set(2 * HOUR)
        found = by_code(stage.see(cluster))
        assert found["CLOCKS_APART"].nodes == found["CLOCK_LEAPED"].nodes == (2,)
        clock.set(0)
        stage.see_gone(cluster, "CLOCKS_APART", "DELETION_HELD")
        cluster[2].restart()  # Otherwise it would remember the leap for an hour.
        Terminal(cluster[1])(WAIT)
        stage.see_gone(cluster, "CLOCK_LEAPED")
