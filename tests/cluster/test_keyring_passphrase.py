"""Turning encryption on and changing passphrases, where every node and process has a keyring of its own."""

import pytest

from rivven_cli.exits import Exit
from tests.cluster.processes import Machine
from tests.cluster.served import write
from tests.conformance.keys_commands import MARKER, KeysCommand
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.plain_texts import leave_plain_texts, plain_files

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


def sealed_with(file, **keyring):
    return {"storage": {"encryption": {"enabled": True, "file": {"passphrase": f"file:{file}", **keyring}}}}


def test_cluster_turns_encryption_on_and_changes_every_nodes_passphrase(tmp_path):
    file, old = tmp_path / "passphrase", tmp_path / "old"
    file.write_text("the first")
    with ShippedCluster(tmp_path) as cluster:
        cluster.create_topic(name="orders", replicas=[[1, 2, 3]])
        write(cluster, "orders", MARKER)
        leave_plain_texts(cluster.connection().librdkafka(), "orders")
        for node_id, node in cluster.nodes.items():
            node.stop()
            node.change(**sealed_with(file))
            cluster.start(node_id)
            cluster.wait_whole()
        keys = KeysCommand(cluster[1])
        assert "no encrypted topic has plain data" in keys("reencrypt", "--plain", "--wait")
        assert [name for node in cluster.nodes.values() for name in plain_files(node.data, MARKER)] == []

        cluster[3].stop()
        assert "node 3 is away" in keys("reencrypt", "--plain", "--wait", code=Exit.FAILED)
        file.rename(old)
        file.write_text("the second")
        done = keys.run("keys", "passphrase")
        assert (done.returncode, done.stdout.count("is now sealed")) == (Exit.UNREACHABLE, 2)
        assert "node 3: it is away" in done.stderr
        keys("passphrase", "--config", cluster[3].config_path, "--old-passphrase-file", old)
        cluster[1].stop()
        cluster[2].stop()
        cluster.start()
        with cluster.client(cluster.leader("orders")) as client:
            cluster.until(lambda: not client.fetch("orders", 0).error_code and client.values("orders"))
            assert client.values("orders") == [MARKER]


def test_passphrase_changes_for_every_process_of_a_machine(tmp_path):
    file, old = tmp_path / "passphrase", tmp_path / "old"
    file.write_text("the first")
    machine = Machine(
        ShippedBroker(tmp_path / "broker", extra=sealed_with(file, path=f"{tmp_path}/ring/keys"))
    )
    with machine.with_count(2) as broker:
        keys = KeysCommand(broker)
        machine.create()
        machine.write()
        file.write_text("the second")
        assert [each["changed"] for each in keys.json("passphrase")["items"]] == [True, True]
        broker.stop()
        file.rename(old)
        file.write_text("the third")
        found = keys.json("passphrase", "--config", broker.config_path, "--old-passphrase-file", old)
        assert [each["changed"] for each in found["items"]] == [True, True]
        broker.start()
        machine.check()
