"""An empty data directory beside a used key store: no command writes to either, and each says why."""

import shutil

import pytest

from rivven_cli.exits import Exit
from tests.conformance.client import Client
from tests.shipped.broker import ADMIN, BrokerDidNotStart, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.on_disk import contents
from tests.shipped.ports import free_ports
from tests.shipped.tenants import rivven_as

pytestmark = pytest.mark.slow

ENCRYPTED = {"storage": {"encryption": {"enabled": True}}}
SAID = "volume may not be mounted"


def test_single_node_refuses_an_empty_data_directory_beside_a_used_key_store(tmp_path):
    broker = ShippedBroker(tmp_path, extra=ENCRYPTED)
    broker.init()
    store, config = tmp_path / "broker-data-keys", ("--config", broker.config_path)
    volume, keys = broker.data.rename(tmp_path / "volume"), dict(contents(store))
    (broker.data / "lost+found").mkdir(parents=True)
    for code, *words in (
        (Exit.KEYS, "server", *config),
        (Exit.KEYS, "server", "--dev", "--port", "0", "--data-dir", broker.data),
        (Exit.KEYS, "server", "init", "--admin", ADMIN, *config),
        (Exit.KEYS, "server", "reset-password", "--user", ADMIN, *config),
        (Exit.KEYS, "keys", "init", *config),
        (Exit.CONFIG, "config", "check", broker.config_path),
    ):
        done = execute([RIVVEN, *words], timeout=60)
        assert (done.returncode, SAID in done.stderr) == (code, True), (words, done.stderr)
        assert "restore a backup" in done.stderr
        assert [path.name for path in broker.data.iterdir()] == ["lost+found"]
        assert dict(contents(store)) == keys
    volume.rename(broker.data / "data")  # The systemd unit keeps the data there.
    execute([RIVVEN, "config", "check", broker.config_path], check=True)
    shutil.rmtree(broker.data)
    store.rename(tmp_path / "old-keys")
    broker.init()


@pytest.mark.cluster
@pytest.mark.nightly
def test_node_with_an_empty_data_directory_is_replaced_only_after_its_key_store_is_moved(tmp_path):
    with ShippedCluster(tmp_path, cluster={"lost_disk": "replace"}, extra=ENCRYPTED) as cluster:
        topic, node = cluster.create_topic(replicas=[[1, 2, 3]]), cluster[3]
        with cluster.client(cluster.leader(topic)) as client:
            client.produced(topic, b"kept")
        assert node.stop() == 0
        volume = node.data.rename(tmp_path / "volume")
        with pytest.raises(BrokerDidNotStart, match=f"(?s){SAID}.*rivven cluster replace 3"):
            node.start()
        assert not node.data.exists()
        volume.rename(node.data)
        node.start()
        cluster.wait_whole()
        assert node.stop() == 0 and "empty disk" not in cluster.tail(100_000)

        shutil.rmtree(node.data)
        (node.directory / "broker-data-keys").rename(tmp_path / "old-keys")
        assert rivven_as(cluster[1], None, "cluster", "replace", "3", "--yes").returncode == 0
        node.start()
        cluster.wait_whole()


@pytest.mark.cluster
@pytest.mark.nightly
def test_multi_process_broker_writes_nothing_if_unmounted_and_survives_one_empty_process_directory(tmp_path):
    port, broker = free_ports(6), ShippedBroker(tmp_path, extra=ENCRYPTED)
    broker.change(
        listeners=[{"name": "sasl_ssl", "protocol": "sasl_ssl", "bind": f"127.0.0.1:{port}"}],
        admin={"bind": f"127.0.0.1:{port + 2}"},
        processes={"count": 2, "port_step": 3, "peer_port": port + 1},
    )
    with broker, Client(broker.connection()) as client:
        assert len(client.metadata().brokers) == 2
    volume = broker.data.rename(tmp_path / "volume")
    with pytest.raises(BrokerDidNotStart, match=SAID):
        broker.start()
    assert not broker.data.exists()
    volume.rename(broker.data)
    shutil.rmtree(broker.data / "processes/1001")
    broker.spawn()
    try:
        assert broker.logs("node 1001 has ended with code 5; fix that") and broker.running
    finally:
        broker.stop()
