"""An operator follows the hint of a refused start, with a backup of an earlier moment. No record is lost."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client
from tests.conformance.keys_commands import encrypted
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.registry import RegistryHttp

pytestmark = pytest.mark.slow


def refusal(broker: ShippedBroker) -> str:
    """The exit code, the reason and the hint of a start that must fail."""
    broker.log.unlink(missing_ok=True)
    with pytest.raises(BrokerDidNotStart) as raised, broker:
        pass
    assert "Traceback" not in str(raised.value)
    return str(raised.value)


def write_topic(broker: ShippedBroker, name: str) -> Path:
    """Start, write one record to a new topic, and stop. Returns the partition's folder."""
    with broker, Client(broker.connection()) as client:
        client.create_topic(name)
        broker.until(lambda: client.list_offset(name, -1).error_code == 0)
        client.produced(name, b"one")
        return broker.data / "partitions" / f"{client.topic_id(name)}-0"


def assert_served(broker: ShippedBroker, *names: str) -> None:
    with broker, Client(broker.connection()) as client:
        for name in names:
            broker.until(lambda name=name: client.list_offset(name, -1).error_code == 0)
            assert client.values(name) == [b"one"]


def put_back(journal: Path, content: bytes) -> None:
    journal.write_bytes(content)
    journal.with_name(f"{journal.name}.end").unlink(missing_ok=True)


def test_starting_with_an_older_metadata_journal_removes_no_partition_and_no_key(tmp_path: Path) -> None:
    broker = ShippedBroker(tmp_path / "broker", extra=encrypted(tmp_path))
    journal = broker.data / "metadata.journal"
    write_topic(broker, "early")
    older = journal.read_bytes()
    late = write_topic(broker, "late")
    newer = journal.read_bytes()
    journal.unlink()
    assert "repeat revocations" in refusal(broker)

    put_back(journal, older)
    assert f"is older than the partitions: it does not know {late.name}" in refusal(broker)

    late.rename(tmp_path / "aside")
    assert_served(broker, "early")

    (tmp_path / "aside").rename(late)
    put_back(journal, newer)
    assert_served(broker, "early", "late")


def test_start_is_refused_with_a_metadata_journal_from_before_partitions_were_added(tmp_path: Path) -> None:
    broker = ShippedBroker(tmp_path)
    journal = broker.data / "metadata.journal"
    first = write_topic(broker, "orders")
    older = journal.read_bytes()
    asked = m.CreatePartitionsRequest
    grown = asked(topics=[asked.CreatePartitionsTopic(name="orders", count=2, assignments=None)])
    with broker, Client(broker.connection()) as client:
        client.call(ApiKey.CREATE_PARTITIONS, 2, grown)
        broker.until(first.with_name(f"{first.name[:-1]}1").exists)
    put_back(journal, older)
    assert "is older than the partitions" in refusal(broker)


def test_interrupted_topic_deletion_is_finished_at_start_even_if_journal_compaction_is_due(
    tmp_path: Path,
) -> None:
    broker = ShippedBroker(tmp_path / "broker", extra=encrypted(tmp_path))
    folder = write_topic(broker, "deleted")
    keys = tmp_path / "key-store/topics" / f"{folder.name.removesuffix('-0')}.keys"
    broker.program = tmp_path / "never-removes"
    broker.program.write_text(
        f"{RIVVEN.read_text().splitlines()[0]}\n"
        "from rivven.cluster.replicas import Replicas\n"
        "from rivven.machine.local_journal import LocalJournal\n"
        "async def postponed(self, hosted): pass\n"
        "Replicas._remove = postponed\n"
        "LocalJournal.compaction_due = property(lambda self: True)\n"
        "from rivven_cli.entry import main\n"
        "raise SystemExit(main())\n"
    )
    broker.program.chmod(0o700)
    with broker, Client(broker.connection()) as client:
        assert client.delete_topic("deleted") == 0
        for _ in range(3):
            client.create_topic()
        broker.kill()
    assert folder.exists()
    assert keys.exists()
    broker.program = RIVVEN
    with broker:
        broker.until(lambda: not list(folder.parent.glob(f"{folder.name}*")))
    assert not keys.exists()


@pytest.mark.parametrize("with_topic", [True, False])
def test_lost_metadata_journal_is_not_recreated_even_when_no_partition_is_visible(
    tmp_path: Path, with_topic: bool
) -> None:
    broker = ShippedBroker(tmp_path)
    if with_topic:
        write_topic(broker, "orders")
    else:
        assert_served(broker)
    (broker.data / "partitions").rename(tmp_path / "volume")
    (broker.data / "partitions").mkdir()
    for name in ("metadata.journal", "metadata.journal.end"):
        (broker.data / name).unlink()
    assert "metadata.journal: the metadata journal is missing" in refusal(broker)
    assert not (broker.data / "metadata.journal").exists()


def test_start_without_the_volume_of_partitions_is_refused_and_loses_nothing(tmp_path: Path) -> None:
    broker = ShippedBroker(tmp_path)
    write_topic(broker, "early")
    with broker, Client(broker.connection()) as client:
        client.produced("early", b"two")
        client.produced(client.create_topic("late"), b"one")
        broker.kill()
    folder, volume = broker.data / "partitions", tmp_path / "volume"
    folder.rename(volume)
    folder.mkdir()
    assert "volume may not be mounted" in refusal(broker)
    folder.rmdir()  # This fails if the start has put anything there.
    volume.rename(folder)
    with broker, Client(broker.connection()) as client:
        assert (client.values("early"), client.values("late")) == ([b"one", b"two"], [b"one"])

    folder.rename(volume)
    assert "remove log-checkpoint and durable-ends" in refusal(broker)
    for name in ("log-checkpoint", "durable-ends"):
        (broker.data / name).unlink()
    with broker, Client(broker.connection()) as client:
        assert client.produced("early", b"anew") == 0


def test_first_start_accepts_a_partitions_directory_that_holds_only_lost_and_found(tmp_path: Path) -> None:
    broker = ShippedBroker(tmp_path)
    (broker.data / "partitions/lost+found").mkdir(parents=True)
    write_topic(broker, "orders")
    assert_served(broker, "orders")


def test_lost_identity_file_is_not_recreated_and_can_be_rewritten_as_documented(tmp_path: Path) -> None:
    broker = ShippedBroker(tmp_path)
    write_topic(broker, "orders")
    identity = broker.data / "identity.json"
    identity.unlink()
    assert "identity.json: the identity file is missing" in refusal(broker)
    assert not identity.exists()

    fields = {"format": 1, "cluster_id": "unknown", "node_id": 1, "directory_id": "1" * 32}
    identity.write_text(json.dumps(fields))
    cluster_id = broker.ready["cluster_id"]
    assert cluster_id in refusal(broker)
    identity.write_text(json.dumps(fields | {"cluster_id": cluster_id}))
    assert_served(broker, "orders")


def test_lost_key_store_secrets_are_not_regenerated(tmp_path: Path) -> None:
    broker = ShippedBroker(tmp_path / "broker", extra=encrypted(tmp_path))
    write_topic(broker, "orders")
    secrets = tmp_path / "key-store/secrets"
    secrets.rename(tmp_path / "aside")
    assert "secrets: is missing from the key store" in refusal(broker)
    (tmp_path / "aside").rename(secrets)
    assert_served(broker, "orders")


@pytest.mark.cluster
def test_outdated_identity_file_does_not_make_a_node_bootstrap_a_second_cluster(tmp_path: Path) -> None:
    node = ShippedCluster(tmp_path, size=1)[1]
    identity = node.data / "identity.json"
    older = json.loads(identity.read_text())
    write_topic(node, "orders")
    identity.write_text(json.dumps(older))
    assert 'set "format" in it to 2' in refusal(node)
    identity.write_text(json.dumps(older | {"format": 2}))
    assert_served(node, "orders")


@pytest.mark.cluster
def test_restoring_an_old_quorum_journal_on_the_only_voter_deletes_no_partition_data(tmp_path: Path) -> None:
    node = ShippedCluster(tmp_path, size=1)[1]
    journal = node.data / "quorum.journal"
    write_topic(node, "early")
    older = journal.read_bytes()
    write_topic(node, "late")
    newer = journal.read_bytes()

    put_back(journal, older)
    assert "quorum.journal is lost, or older" in refusal(node)
    assert journal.read_bytes() == older, "a journal that grows at each refusal would seem whole in the end"
    journal.unlink()
    journal.with_suffix(".journal.end").unlink(missing_ok=True)
    assert "quorum.journal is lost, or older" in refusal(node)

    put_back(journal, newer)
    assert_served(node, "early", "late")

    put_back(journal, older)
    done = execute([RIVVEN, "cluster", "recover", "--config", node.config_path, "--yes"])
    assert done.returncode == 0, done.stderr
    assert_served(node, "early")
    with node, RegistryHttp(node) as registry:  # The lost entries may have issued schema ids.
        assert node.until(lambda: registry.register("early-value", '"string"') == 1_000_001)


@pytest.mark.cluster
def test_node_with_an_outdated_quorum_journal_rejoins_after_cluster_replace(tmp_path: Path) -> None:
    with ShippedCluster(tmp_path) as cluster:
        node, journal = cluster[3], cluster[3].data / "quorum.journal"
        node.stop()
        older = journal.read_bytes()
        cluster.start(3)
        cluster.create_topic()
        cluster.wait_whole()
        node.stop()
        put_back(journal, older)
        assert "rivven cluster replace 3" in refusal(node)

        first = cluster[1]
        login = first.connection().librdkafka_file(tmp_path / "client.properties")
        replace = [RIVVEN, "--command-config", login, "--admin-url", first.admin_url(), "cluster", "replace"]
        cluster.until(lambda: execute([*replace, "3", "--yes"]).returncode == 0)
        cluster.start(3)
        cluster.wait_whole()
