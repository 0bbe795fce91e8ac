"""A single node and a cluster lose all their disks, and return from SeaweedFS."""

import json
import re
import shlex
from pathlib import Path

import pytest
import yaml

from rivven_client.admin.http import path
from tests.dev.runbook import blocks
from tests.dev.transcript import strip_output
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    ORDERS,
    Site,
    backed_up,
    flipped,
    key_store,
    lose_disks,
    offline,
    pieces,
    refused,
    restore,
    status,
    topic_id,
    wait_for_backup,
)
from tests.features.tiered_storage.tiered import consume, produce
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.tenants import admin_of, api_of, rivven_as
from tests.shipped.trail import events
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PAGE = Path(__file__).parents[3] / "docs/operate/backup.md"


def as_in_the_manual(remote):
    [(_, text)] = blocks(PAGE, "Back up to a bucket")
    keys = yaml.safe_load(text)
    assert keys["storage"]["remote"].keys() <= {*remote, "backup", "backup_interval"}
    keys["storage"]["remote"] |= remote | {"backup_interval": 0.5}
    return keys


def lines(heading):
    [(_, text)] = blocks(PAGE, heading)
    return [shlex.split(line)[1:] for line in strip_output(text).splitlines()]


@pytest.mark.nightly
@pytest.mark.cluster
def test_cluster_is_restored_from_the_bucket_with_the_documented_commands(seaweed, tmp_path):
    extra = as_in_the_manual(seaweed.settings())
    with ShippedCluster(tmp_path, settings=FEW_PARTITIONS, extra=extra) as cluster:
        cluster.create_topic(name="elsewhere", replicas=[[3]])
        produce(cluster.connection(), "elsewhere", [b"on one node"])
        site = Site(cluster[1])
        wait_for_backup(cluster[1])
        for words in lines("Watch the backup"):
            shown = rivven_as(cluster[1], None, *words)
            assert (shown.returncode, bool(shown.stdout)) == (0, True), shown.stderr
        status = rivven_as(cluster[1], None, "remote", "status", "-o", "json")
        counted = json.loads(status.stdout)
        assert counted["backup_partitions"] > counted["partitions"], "other nodes lead some of them"
        placed = [row.replica_nodes for row in cluster.partitions("orders")]
        for node_id in (1, 2, 3):
            cluster[node_id].kill()
        for node_id in (1, 2, 3):
            lose_disks(cluster[node_id], tmp_path / f"keyring-{node_id}")

        stores = offline(cluster[1], "remote", "status").facts["key_stores"]
        assert [store["node"] for store in stores] == [1, 2, 3]
        lacking = refused(restore(cluster[1], "--force", "--keyring", tmp_path / "keyring-2"), 8)
        assert f"topic elsewhere needs the KEK {stores[2]['keks'][0]} of node 3" in lacking
        for words in lines("Restore from the bucket"):
            words = [cluster[1].config_path if word.startswith("/etc/") else word for word in words]
            watched = (
                ["--force"] if "--dry-run" in words else []
            )  # It is enough to watch the heartbeats once.
            done = execute([RIVVEN, *words, *watched], cwd=tmp_path, timeout=120)
            assert done.returncode == 0, done.stderr
        assert "let nodes 2, 3 join" in done.stdout

        cluster.start(1)
        site.assert_restored()
        cluster.start(2, 3)
        cluster.wait_whole()
        cluster.until(lambda: cluster.partitions("elsewhere")[0].replica_nodes == [3], "the move back")
        assert [row.replica_nodes for row in cluster.partitions("orders")] == placed
        verified = rivven_as(cluster[1], None, "audit", "verify", "--remote", "-o", "json")
        assert verified.returncode == 0, verified.stdout + verified.stderr
        assert sorted(lack["node"] for lack in json.loads(verified.stdout).get("left_out", ())) == [1, 2, 3]
        cluster[1].stop()
        assert consume(cluster.connection(), "orders")[0] == list(enumerate([*ORDERS, b"afterwards"]))
        assert consume(cluster.connection(), "elsewhere") == {0: [(0, b"on one node")]}
        assert consume(cluster.connection(), "stock") == {0: [(0, b"3"), (1, b"5")]}


def test_single_node_is_restored_from_the_bucket_and_invalid_restores_are_refused(seaweed, tmp_path):
    remote = seaweed.settings(backup=True, backup_interval=0.5)
    with ShippedBroker(tmp_path, settings=FEW_PARTITIONS, extra=backed_up(remote)).unharmed() as node:
        site = Site(node)
        with admin_of(node) as admin:
            admin.create_topic("secrets", partitions=1)
        produce(node.connection(), "secrets", [b"to be shredded"])
        before = wait_for_backup(node)["keks"]
        api_of(node).post(path("keys", "shred"), {"topic": "secrets"})
        keks = status(node)["keks"]
        # The uploads let go of the shredded topic's partition only in their next round.
        node.until(lambda: (found := status(node))["backup_partitions"] == found["partitions"])
        counted = status(node)
        assert counted["backup_partitions"] == counted["partitions"] > 0, "one node leads them all"
        shown = rivven_as(node, None, "remote", "status").stdout
        assert re.search(rf"^partitions: +{counted['backup_partitions']}$", shown, re.MULTILINE), shown
        assert not set(before) <= set(keks), "the key store was uploaded before its KEK was destroyed"
        assert node.metric("rivven_remote_backup_age_seconds") < float("inf")
        [piece, *_] = pieces(seaweed, remote, topic_id(node, "orders"))
        node.stop()

        stored = b"".join(map(seaweed.read, seaweed.keys(remote["prefix"])))
        keyring = (key_store(node) / "keyring").read_bytes()
        assert keyring[-36:-4] not in stored and b"order 1" not in stored
        assert json.loads((node.data / "encryption.key").read_text())["wrapped"].encode() in stored
        assert "is not empty" in refused(restore(node), 5)
        kept = lose_disks(node, tmp_path / "kept")
        assert re.search("KEKs are missing.* KEK (\\S+) of node", refused(restore(node), 8))[1] in keks
        content = seaweed.read(piece)
        seaweed.write(piece, flipped(content, -9))
        assert f"{piece.removeprefix(remote['prefix'])} of topic orders is altered" in refused(
            restore(node, "--keyring", kept), 7
        )
        seaweed.write(piece, content)
        assert not node.data.exists(), "a refusal changes nothing"

        facts = restore(node, "--keyring", kept).facts
        assert (facts["restored"], facts["generation"], facts["other_nodes"]) == (True, 1, [])
        node.start()
        site.assert_restored()
        with admin_of(node) as admin:
            assert "secrets" not in [topic.name for topic in admin.topics()]
        assert [each["result"] for each in events(node) if each["action"] == "restore"] == [
            "intent",
            "success",
        ]
        until(lambda: not seaweed.keys(f"{remote['prefix']}backup/0/"), why=node.tail)
        assert not set(keks) & set(wait_for_backup(node)["keks"])
