"""A restore does not harm its backup: the saved keyrings go on opening it, and no new default empties it."""

import shutil
import time

import pytest
from confluent_kafka import Producer

from rivven_client.admin.http import path
from rivven_client.failures import ClientFailed
from rivven_keys.keyring_file import keyring_at
from tests.conformance.keys_commands import KeysCommand
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    backed_up,
    key_store,
    lose_disks,
    refused,
    restore,
    status,
    topic_id,
    wait_for_backup,
)
from tests.features.tiered_storage.tiered import QUICK, consume, produce
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, api_of, make_tenant
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

PLAIN = FEW_PARTITIONS | QUICK
FOR_EVER = {"log.retention.ms": -1}
KEEPING = PLAIN | FOR_EVER | {"offsets.retention.minutes": 500_000}
WEEK_MS = "604800000"


@pytest.fixture
def remote(seaweed):
    return seaweed.settings(backup=True, backup_interval=0.5)


def fill_ledger(node):
    """Its record is older than the built-in retention."""
    with admin_of(node) as admin:
        admin.create_topic("ledger", partitions=1)
    producer = Producer(node.connection().librdkafka())
    producer.produce("ledger", b"last month", timestamp=int((time.time() - 30 * 86_400) * 1000))
    assert producer.flush(60) == 0


def only_value(connection, topic):
    [(_, value)] = consume(connection, topic)[0]
    return value


def wait_for_own_backup(seaweed, remote, node):
    """Until nothing is left in the bucket that the cluster before the restore had encrypted."""
    folder = f"{remote['prefix']}backup/{wait_for_backup(node)['generation'] - 1}/"
    until(lambda: not seaweed.keys(folder), 120, node.tail)


def test_saved_keyring_opens_the_backup_after_each_restore_until_a_shredding(seaweed, remote, tmp_path):
    node = ShippedBroker(tmp_path / "node", settings=KEEPING, extra=backed_up(remote))
    with node:
        fill_ledger(node)
        acme = make_tenant(node, "acme")
        with acme.admin() as own:
            own.create_topic("orders", partitions=1)
        produce(acme.connection(), "orders", [b"of the tenant"])
        wait_for_backup(node)
        tried = restore(node, "--dry-run", "--force")
        assert tried.returncode == 0, tried.stderr
        assert (tried.facts["changed_defaults"], tried.facts["new_keyrings"]) == ([], [])
        assert "is not empty" in tried.facts["node_problems"][0]
        node.stop()
        saved = lose_disks(node, tmp_path / "saved")
        content, saved_kek = saved.read_bytes(), keyring_at(saved).current_id("")

        node.change(broker=PLAIN)
        said = refused(restore(node, "--keyring", saved), 3)
        assert "log.retention.ms" in said and "ledger" in said and "offsets.retention.minutes" in said
        assert not node.data.exists()
        accepted = restore(node, "--keyring", saved, "--dry-run", "--accept-shorter-defaults")
        assert [(each["name"], each["was"], each["now"]) for each in accepted.facts["changed_defaults"]] == [
            ("log.retention.ms", "-1", WEEK_MS),
            ("offsets.retention.minutes", "500000", "10080"),
        ]

        (passphrase := tmp_path / "passphrase").touch(0o600)
        passphrase.write_text("of the new machine")
        encryption = {"enabled": True, "file": {"passphrase": f"file:{passphrase}"}}
        node.change(broker=KEEPING, storage={"encryption": encryption, "remote": remote})
        for generation in (1, 2):
            done = restore(node, "--keyring", saved)
            assert done.returncode == 0, done.stderr
            node.start()
            with admin_of(node) as admin:
                admin.create_topic(f"since-{generation}", partitions=1)
            produce(node.connection(), f"since-{generation}", [b"new"])
            wait_for_own_backup(seaweed, remote, node)
            node.stop()
            lose_disks(node, tmp_path / "never copied")
        done = restore(node, "--keyring", saved)
        assert done.returncode == 0, done.stderr
        assert saved.read_bytes() == content, "the new passphrase has not sealed it"
        node.start()
        assert only_value(node.connection(), "ledger") == b"last month"
        assert only_value(node.connection(), "since-1") == only_value(node.connection(), "since-2") == b"new"
        assert only_value(acme.connection(), "orders") == b"of the tenant"
        wait_for_own_backup(seaweed, remote, node)
        assert saved_kek in status(node)["saved_keks"]

        folder = f"{remote['prefix']}backup/"
        earlier = {key: seaweed.read(key) for key in seaweed.keys(folder)}
        certificate = api_of(node).post(path("keys", "shred"), {"topic": "since-2"})
        assert certificate["state"] == "complete" and saved_kek in certificate["remote"]["other_keks"]
        assert saved_kek not in status(node)["saved_keks"]
        node.stop()
        newest = lose_disks(node, tmp_path / "newest")
        assert "KEKs are missing" in refused(restore(node, "--keyring", saved, "--dry-run"), 8)
        assert restore(node, "--keyring", newest, "--dry-run").returncode == 0
        for key, content in earlier.items():
            seaweed.write(key, content)
        assert "KEKs are missing" in refused(restore(node, "--keyring", newest, "--dry-run", "--force"), 8)


def test_rewrap_and_shredding_do_not_finish_while_a_left_out_topic_keeps_the_old_key_store(
    seaweed, remote, tmp_path
):
    with ShippedBroker(tmp_path / "node", settings=PLAIN, extra=backed_up(remote)) as node:
        for topic in ("left-out", "erased"):
            with admin_of(node) as admin:
                admin.create_topic(topic, partitions=1)
            produce(node.connection(), topic, [b"old"])
        wait_for_backup(node)
        folder, old_store = f"{topic_id(node, 'left-out')}/", "backup/0/keys-0"
        node.stop()
        saved = lose_disks(node, tmp_path / "saved")
        said = refused(restore(node, "--force"), 8)
        assert "--keyring FILE" in said and "keys init" not in said
        done = restore(node, "--force", "--keyring", saved, "--without", "left-out")
        assert done.returncode == 0 and "the old key stores stay" in done.stderr, done.stderr
        assert "copy the whole prefix before this node's first start" in done.stderr
        node.start()
        wait_for_backup(node)
        keys, api = KeysCommand(node), api_of(node)

        def rewrap_until(condition):
            """A slow bucket is a reason of its own for an unfinished rewrap."""
            return until(lambda: condition(keys.run("keys", "rewrap")), 300, node.tail)

        keys("rotate")
        done = rewrap_until(lambda done: old_store in done.stdout and done)
        assert done.returncode == 9 and folder in done.stdout
        assert keyring_at(saved).current_id("") in done.stdout
        with pytest.raises(ClientFailed):
            api.post(path("keys", "shred"), {"topic": "erased"})
        until(lambda: f"rewrapped: the former key store {old_store}" in node.logged(), 300, node.tail)
        assert not list(api.listing(path("keys", "certificates")))
        assert seaweed.keys(remote["prefix"] + old_store), "it has the only keys of the left-out topic"

        for key in seaweed.keys(remote["prefix"] + folder):
            seaweed.delete(key)
        until(lambda: list(api.listing(path("keys", "certificates"))), 300, node.tail)
        rewrap_until(lambda done: done.returncode == 0)
        assert not seaweed.keys(remote["prefix"] + old_store)
        node.stop()
        lose_disks(node, tmp_path / "newest")
        said = refused(restore(node, "--force", "--dry-run", "--keyring", saved), 8)
        assert "decrypting the metadata needs" in said


def test_backup_without_defaults_is_refused_only_if_records_would_expire(remote, tmp_path):
    node = ShippedBroker(tmp_path, settings=PLAIN | FOR_EVER, extra=backed_up(remote))
    node.patch(
        "from rivven.features.tiered_storage.backup import object_format\n"
        "object_format.defaults_in_force = lambda _: None  # As 0.6.0 wrote it."
    )
    with node:
        fill_ledger(node)
        wait_for_backup(node)
        same = restore(node, "--dry-run", "--force")
        assert same.returncode == 0 and "offsets.retention.minutes=10080" in same.stderr, same.stderr
        node.change(broker=PLAIN)
        said = refused(restore(node, "--dry-run", "--force"), 3)
        assert "log.retention.ms" in said and "ledger" in said


@pytest.mark.cluster
def test_saved_keyrings_open_the_backup_of_nodes_that_joined_with_new_ones(seaweed, remote, tmp_path):
    with ShippedCluster(tmp_path, settings=KEEPING, extra=backed_up(remote)) as cluster:
        cluster.create_topic(name="before", replicas=[[3]])
        produce(cluster.connection(), "before", [b"on node 3"])
        acme = make_tenant(cluster[1], "acme")
        with acme.admin() as own:
            own.create_topic("orders", partitions=1, copies=1)
        produce(acme.connection(), "orders", [b"of the tenant"])
        wait_for_backup(cluster[1])
        tried = restore(
            cluster[3],
            "--dry-run",
            "--force",
            "--keyring",
            key_store(cluster[1]) / "keyring",
            "--keyring",
            key_store(cluster[2]) / "keyring",
        )
        assert tried.returncode == 0 and len(tried.facts["node_problems"]) == 2, tried.stderr
        keyrings = []
        for node_id in (1, 2, 3):
            cluster[node_id].kill()
        for node_id in (1, 2, 3):
            keyrings += "--keyring", lose_disks(cluster[node_id], tmp_path / f"saved-{node_id}")
        done = restore(cluster[1], "--force", *keyrings)
        assert done.returncode == 0 and done.facts["new_keyrings"] == [], done.stderr
        cluster.start(1)

        cluster[2].change(broker=PLAIN | FOR_EVER)
        with pytest.raises(BrokerDidNotStart, match=r"offsets\.retention\.minutes is 10080 on node 2"):
            cluster.start(2)
        cluster[2].change(broker=KEEPING)
        cluster.start(2, 3)
        cluster.wait_whole()
        cluster.until(lambda: cluster.partitions("before")[0].replica_nodes == [3], "the move back")
        cluster.create_topic(name="afterwards", replicas=[[2]])
        produce(cluster.connection(), "afterwards", [b"on node 2"])
        wait_for_own_backup(seaweed, remote, cluster[1])
        for node_id in (1, 2, 3):
            cluster[node_id].kill()
        for node_id in (1, 2, 3):
            shutil.rmtree(key_store(cluster[node_id]))
            shutil.rmtree(cluster[node_id].data)

        without_second = [*keyrings[:2], *keyrings[4:]]
        assert "topic afterwards" in refused(restore(cluster[1], "--force", *without_second), 8)
        done = restore(cluster[1], "--force", *keyrings)
        assert done.returncode == 0, done.stderr
        cluster.start(1)
        assert only_value(cluster.connection(), "before") == b"on node 3"
        assert only_value(cluster.connection(), "afterwards") == b"on node 2"
        assert only_value(acme.connection(), "orders") == b"of the tenant"
