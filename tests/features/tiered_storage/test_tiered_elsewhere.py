"""Tiered topics with Kafka's own tools, in a server of several processes, and on a copied disk."""

import re
import shutil
import sys

import pytest

from tests.cluster.processes import PARTITIONS, Machine
from tests.conformance.client import Client
from tests.features.tiered_storage.tiered import (
    QUICK,
    TIERED,
    alter,
    consume,
    produce,
    segments,
    wait_for_retention,
)
from tests.shipped.broker import ShippedBroker

pytestmark = [pytest.mark.slow, pytest.mark.nightly, pytest.mark.timeout(600)]

VALUES = [b"%04d" % number * 100 for number in range(300)]
SETTINGS = {name.replace("_", "."): value for name, value in TIERED.items()}


def test_kafka_tools_tier_a_topic_read_all_its_records_and_turn_tiering_off(java, seaweed, tmp_path):
    def run(tool, arguments, *, fails=False):
        file = broker.connection().java_file(tmp_path / "command.properties")
        where = ["--bootstrap-server", broker.connection().bootstrap, "--command-config", str(file)]
        done = java.tool(f"org.apache.kafka.tools.{tool}", *where, *arguments.split())
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stdout + done.stderr

    def offset(time):
        return int(re.search(r"orders:0:(\d+)", run("GetOffsetShell", f"--topic orders --time {time}"))[1])

    broker = ShippedBroker(tmp_path, settings=QUICK, extra={"storage": {"remote": seaweed.settings()}})
    with broker.unharmed(), Client(broker.connection()) as client:
        configs = "--config remote.storage.enable=true --config local.retention.bytes=0"
        run("TopicCommand", f"--create --topic orders {configs}")
        assert alter(client, "orders", **TIERED).error_code == 0  # The tool refuses such small segments.
        topic_id = client.topic_id("orders")
        produce(broker.connection(), "orders", VALUES)
        broker.until(lambda: len(segments(broker, topic_id)) == 1)
        [base] = segments(broker, topic_id)
        assert [offset(time) for time in (-2, -4, -5, -6, 1)] == [0, base, base - 1, base, 0]

        reading = "--topic orders --from-beginning --isolation-level read_committed --max-messages 300"
        assert re.findall(rb"(?m)^\d+$", run("consumer.ConsoleConsumer", reading).encode()) == VALUES

        turn_off = "--alter --topic orders --add-config remote.storage.enable=false"
        assert "remote.log.delete.on.disable" in run("ConfigCommand", turn_off, fails=True)
        run("ConfigCommand", f"{turn_off},remote.log.delete.on.disable=true")
        broker.until(lambda: client.list_offset("orders", -2).offset == base)


@pytest.mark.cluster
@pytest.mark.skipif(sys.platform != "linux", reason="looks at processes in /proc")
def test_tiered_topic_survives_adding_and_removing_broker_processes(seaweed, tmp_path):
    def fill():
        for index in range(PARTITIONS):
            produce(broker.connection(), "orders", VALUES, index)
        broker.until(lambda: len(list(broker.data.rglob(f"partitions/{topic_id}-*/*.log"))) == PARTITIONS)

    def check(rounds):
        rows = list(enumerate(VALUES * rounds))
        assert consume(broker.connection(), "orders", range(PARTITIONS)) == dict.fromkeys(
            range(PARTITIONS), rows
        )

    broker = ShippedBroker(tmp_path, settings=QUICK, extra={"storage": {"remote": seaweed.settings()}})
    machine = Machine(broker)
    with broker, Client(broker.connection()) as client:
        machine.create(**SETTINGS)
        topic_id = client.topic_id("orders")
        fill()
    with machine.with_count(2):
        machine.types("cluster rebalance --yes")
        broker.until(lambda: {row.leader for row in machine.rows()} == {1, 1001})
        check(1)
        fill()
        machine.kill()
        broker.start()
        check(2)
    with machine.with_count(1):
        machine.wait_for_further()
        fill()
        check(3)
    assert "Traceback" not in broker.logged() and "RivvenRemoteFault" not in broker.logged()


def test_tiered_node_on_an_older_disk_copy_keeps_its_new_records_after_a_restart(seaweed, tmp_path):
    remote = seaweed.settings()
    broker = ShippedBroker(tmp_path, settings=QUICK, extra={"storage": {"remote": remote}})
    with broker, Client(broker.connection()) as client:
        topic_id = client.topic_id(client.create_topic("orders", **TIERED))
        client.produced("orders", b"in both")
    shutil.copytree(broker.data, tmp_path / "older")
    with broker:
        produce(broker.connection(), "orders", VALUES)
        broker.until(lambda: len(segments(broker, topic_id)) == 1)
    shutil.rmtree(broker.data)
    (tmp_path / "older").rename(broker.data)
    with broker:
        produce(broker.connection(), "orders", others := VALUES[::-1] * 2)
    with broker, Client(broker.connection()) as client:
        broker.until(lambda: broker.metric('rivven_remote_faults{reason="superseded"}') == 1)
        seaweed.delete(f"{remote['prefix']}fence")  # The operator goes on with this copy.
        broker.until(lambda: broker.metric('rivven_remote_faults{reason="diverged"}') == 1)
        assert broker.metric('rivven_remote_faults{reason="superseded"}') == 0
        wait_for_retention(broker, client)
        assert consume(broker.connection(), "orders") == {0: list(enumerate([b"in both", *others]))}
