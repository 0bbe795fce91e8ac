"""`rivven server --processes N`, with librdkafka as the client."""

import fcntl
import json
import os
import random
import re
import signal
import socket
import ssl
import sys
import time
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path

import pytest
from confluent_kafka import KafkaException, Producer, TopicPartition
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from rivven.core.start_failures import ExitCode
from rivven.protocol import messages as m
from tests.cluster.joining import secret_file
from tests.cluster.machines import until
from tests.cluster.processes import PARTITIONS, Machine, runs
from tests.cluster.served import reassigned
from tests.conformance.client import Client
from tests.conformance.prepared_command import program
from tests.dev.runbook import blocks
from tests.dev.transcript import assert_shown, is_transcript, parse_steps
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.dev import DevBroker
from tests.shipped.ports import free_ports
from tests.shipped.tenants import rivven_as
from tests.shipped.transit import ROOT_TOKEN, Key, TransitServer

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(300),
    pytest.mark.skipif(sys.platform != "linux", reason="looks at processes in /proc"),
]

GUIDES = Path(__file__).parents[2] / "docs/operate"


def assert_as_in_the_manual(broker, page, heading):
    [block] = [text for _, text in blocks(GUIDES / page, heading) if is_transcript(text)]
    for command, shown in parse_steps(block):
        assert_shown(shown, rivven_as(broker, None, *command.split()[1:], check=True).stdout, command)


@pytest.mark.slow
def test_single_node_grows_to_three_processes_and_shrinks_back_to_one(tmp_path):
    machine = Machine(broker := ShippedBroker(tmp_path))
    with broker:
        machine.create()
        machine.write()
        with machine.consumer() as consumer:
            consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    segments = {path: path.stat().st_ino for path in broker.data.glob("partitions/*/*.log")}
    with machine.with_count(3):
        assert segments and segments == {path: path.stat().st_ino for path in segments}
        assert_as_in_the_manual(broker, "throttles.md", "With rivven")
        with machine.writing(enable_idempotence=True):
            machine.types("cluster rebalance --yes")
        assert sorted(row.leader for row in machine.rows()) == [1, 1, 1001, 1001, 2001, 2001]
        status = machine.types("cluster status --wait")
        assert status["healthy"], status["advice"]
        assert_as_in_the_manual(broker, "processes.md", "Start")
        nodes = status["nodes"]
        assert [(node["voter"], node["beside"]) for node in nodes] == [(True, None), (False, 1), (False, 1)]
        with pytest.raises(KafkaException, match="number of machines, 1"):
            machine.create("twice", 2)
        assert broker.stop() == 0
    verified = json.loads(execute([RIVVEN, "log", "verify", broker.data, "-o", "json"], check=True).stdout)
    assert verified["records"] > len(machine.written)
    machine.with_count(None)
    assert "give --processes 3" in machine.refusal(ExitCode.DATA_DIRECTORY)
    with machine.with_count(1), machine.writing(enable_idempotence=True):
        machine.wait_for_further()
    [trail] = broker.data.glob("processes/2001.removed-*/audit/audit.log")
    assert "node 1 is missing" in execute([RIVVEN, "audit", "verify", trail], check=True).stderr
    assert "the audit trail of node 2001 was not saved" in broker.logged()
    with machine.with_count(None):
        assert "processes" not in broker.ready
        machine.check()
        with machine.consumer() as consumer:
            assert consumer.committed([TopicPartition("orders", 0)], 60)[0].offset == 1
    assert "Traceback" not in broker.logged()


def assert_fatal_exit_code_waits_for_sighup(machine):
    """A process that ends with such a code is not restarted automatically."""
    broker = machine.broker
    before, key = machine.pids(), broker.data / "processes/1001/peer.key"
    key.chmod(0o644)
    os.kill(before[1001], signal.SIGKILL)
    until(lambda: "node 1001 has ended with code 5; fix that, then send SIGHUP" in broker.logged())
    assert [machine.get(path)[0] for path in ("/livez", "/healthz")] == [200, 503]
    key.chmod(0o600)
    broker.signal(signal.SIGHUP)
    until(lambda: machine.pids() != before)
    assert machine.pids()[1] == before[1]
    assert broker.logged().count("has ended with code 5") == 1


@pytest.mark.slow
def test_server_processes_act_as_one_service_and_crash_independently(tmp_path, monkeypatch):
    machine = Machine(broker := ShippedBroker(tmp_path))
    broker.program = program(tmp_path, "os.setsid()")  # With a terminal, SIGHUP would stop it.
    address = f"rivven-test-{os.getpid()}-{machine.port}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{address}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{address}")
        systemd.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        systemd.settimeout(60)
        with machine.with_count(2):
            text, [(*_, sender)], *_ = systemd.recvmsg(100, 100)
            assert (text[:7], int.from_bytes(sender[:4], sys.byteorder)) == (b"READY=1", broker.pid)
            machine.create()
            broker.signal(signal.SIGHUP)
            until(lambda: set(re.findall(r"SIGHUP.*node_id=(\d+)", broker.logged())) == {"1", "1001"})
            for victim, other in ((1001, 1), (1, 1001)):
                before = machine.pids()
                os.kill(before[victim], signal.SIGKILL)
                until(lambda: machine.pids() != before)  # noqa: B023
                assert machine.pids()[other] == before[other]
                machine.write()
            machine.check()
            until(lambda: machine.get("/readyz")[0] == machine.get("/healthz")[0] == 200)
            until(lambda: machine.get("/metrics")[1].count("process_cpu_seconds_total{node_id=") == 2)
            metrics = machine.get("/metrics", Accept="application/openmetrics-text")[1]
            assert 'rivven_process_restarts_total{node_id="1001"} 1' in metrics
            assert list(text_string_to_metric_families(metrics))
            assert_fatal_exit_code_waits_for_sighup(machine)
            until(lambda: machine.get("/readyz")[0] == machine.get("/livez")[0] == 200)
            os.kill(machine.pids()[1001], signal.SIGSTOP)
            assert machine.get("/readyz")[0] == machine.get("/livez")[0] == 503
            machine.kill()


@pytest.mark.slow
def test_processes_wait_for_the_locks_of_their_predecessors_and_can_be_stopped_meanwhile(tmp_path):
    machine = Machine(broker := ShippedBroker(tmp_path))

    def waits_for(directory):
        return broker.logged().count(f"{directory} is in use by another process; waiting")

    with machine.with_count(2), ExitStack() as files:
        machine.create()
        machine.write()
        machine.kill()
        directories = [broker.data, broker.data / "processes/1001"]
        locks = [files.enter_context((directory / "lock").open()) for directory in directories]
        for lock in locks:
            fcntl.flock(lock, fcntl.LOCK_EX)
        broker.spawn()
        broker.until(lambda: waits_for(broker.data))
        assert broker.stop() == 0
        earlier = [waits_for(directory) for directory in directories]
        broker.spawn()
        for directory, lock, lines in zip(directories, locks, earlier, strict=True):
            broker.until(lambda directory=directory, lines=lines: waits_for(directory) > lines)
            lock.close()
        broker.wait_until_ready()
        machine.check()


@pytest.mark.slow
@pytest.mark.parametrize(("count", "had_several"), [(1, False), (1, True), (2, False)])
def test_second_broker_with_several_processes_is_refused_and_does_not_wait(tmp_path, count, had_several):
    first = Machine(ShippedBroker(tmp_path))
    (tmp_path / "second").mkdir()
    second = Machine(ShippedBroker(tmp_path / "second"))
    if had_several:
        first.broker.init()
        (first.broker.data / "processes").mkdir()
    with first.with_count(count):
        for _ in range(2):  # The first attempt must leave nothing that misleads the next.
            said = second.refusal(
                ExitCode.DATA_DIRECTORY, "--processes", "2", "--data-dir", first.broker.data
            )
            assert "is in use by another process" in said


@pytest.mark.medium
def test_refused_multi_process_start_leaves_a_working_single_node(tmp_path):
    machine = Machine(broker := ShippedBroker(tmp_path))
    with socket.create_server(("127.0.0.1", machine.port + 4)):
        assert "admin of node 1001" in machine.refusal(ExitCode.ADDRESS, "--processes", "2")
    assert "server init" in machine.refusal(ExitCode.NO_CREDENTIALS, "--processes", "2")
    broker.change(processes={})
    assert "processes.port_step" in machine.refusal(ExitCode.CONFIG, "--processes", "2")
    with broker:
        assert "peers" not in broker.ready


@pytest.mark.medium
def test_dev_server_runs_transactions_across_its_processes(tmp_path):
    server = DevBroker(tmp_path, port=free_ports(12))
    server.server_environment.pop("RIVVEN_LISTENERS__1__BIND", None)
    (tmp_path / "ipv4.yaml").write_text("listeners: [{name: dev, protocol: sasl_ssl}]")
    with ExitStack() as stack:
        stack.push(server).start(["--processes", "2", "--config", "ipv4.yaml"])
        execute([RIVVEN, "topic", "create", "t", "--partitions", "2"], cwd=tmp_path, check=True)
        producer = Producer(server.client_settings() | {"transactional.id": "both"})
        producer.init_transactions(60)
        producer.begin_transaction()
        for index in range(2):
            producer.produce("t", b"kept", partition=index)
        producer.commit_transaction(60)
        read = execute([RIVVEN, "consume", "t", "--from-beginning", "--count", "2"], cwd=tmp_path)
        assert read.stdout.count("kept") == 2
        server.signal(signal.SIGINT)
        assert server.wait() == 0
    execute([RIVVEN, "server", "reset-password", "--user", "admin"], cwd=tmp_path, check=True)


@pytest.mark.parametrize(
    "source", [pytest.param("file", marks=pytest.mark.slow), pytest.param("vault", marks=pytest.mark.nightly)]
)
def test_encrypted_partitions_survive_a_crash_while_shrinking_to_one_process(tmp_path, source):
    with TransitServer() as vault:
        vault.keys["second"] = Key()
        (tmp_path / "token").write_text(ROOT_TOKEN)
        own = {
            "file": {"path": str(tmp_path / "ring" / "keyring")},
            "vault": {"address": vault.url, "auth": {"token": f"file:{tmp_path / 'token'}"}},
        }
        extra = {
            "storage": {"encryption": {"enabled": True, "key_source": source, source: own[source]}},
            "audit": {"log_path": str(tmp_path / "trails" / "audit.log")},
        }
        machine = Machine(ShippedBroker(tmp_path, extra=extra), keys=["second"] * (source == "vault"))
        with machine.with_count(2) as broker:
            machine.create(**{"flush.messages": "100000"})
            machine.types("topic create wide --partitions 100")  # These move in several rounds.
            machine.write()
            machine.kill()
        with machine.with_count(1):
            until(lambda: {row.leader for row in machine.rows()} == {1})
            machine.kill()
        with broker:
            machine.wait_for_further()
            machine.check()
        with machine.with_count(2):
            with machine.writing(acks=1):
                machine.types("cluster rebalance --yes --at-once 100")
            assert {row.leader for row in machine.rows()} == {1, 1001}
            assert set(machine.read()) == set(machine.written)
            assert not [path for path in broker.data.rglob("0*.log") if b"record-" in path.read_bytes()]
            machine.types("keys rotate")
    assert len(list(tmp_path.glob("trails/processes/1001*/audit.log"))) == 2


@pytest.mark.slow
def test_broker_refuses_to_start_when_the_data_directory_of_one_of_its_processes_is_missing(tmp_path):
    machine = Machine(broker := ShippedBroker(tmp_path))
    with machine.with_count(2):
        machine.create()
        machine.write()
    place = broker.data / "processes" / "1001"
    away = place.rename(tmp_path / "away")
    assert "directories are missing" in machine.refusal(ExitCode.DATA_DIRECTORY, "--processes", "1")
    with ExitStack() as stack:
        stack.push(broker).spawn()
        until(lambda: "node 1001 has ended with code 17; it starts again in 0.5 s" in broker.logged())
        assert not (tmp_path / "ready.json").exists()
    place.rename(tmp_path / "empty")
    away.rename(place)
    with broker:
        machine.check()


@pytest.mark.nightly
def test_machine_with_several_broker_processes_gets_one_replica_per_partition_and_one_quorum_vote(tmp_path):
    cluster = ShippedCluster(tmp_path)
    first, second = Machine(cluster[1], alone=False), Machine(cluster[2], alone=False)
    for node, machine in ((1, first), (2, second)):
        join = [f"127.0.0.1:{first.port + 2}"] * (node - 1)
        cluster.change(node, listener={"bind": f"127.0.0.1:{machine.port + 2}"}, join=join)
    cluster.change(3, join=join)
    with first.with_count(1), second.with_count(2), cluster[3]:
        status = first.types("cluster status --wait")
        assert [node["id"] for node in status["nodes"] if node["voter"]] == [1, 2, 3]
        assert status["config_problems"] == []
        cluster.create_topic(PARTITIONS, name="orders")
        assert {frozenset(row.replicas) for row in first.rows()} == {frozenset({1, n, 3}) for n in (2, 1002)}
        first.write()
        with first.writing(enable_idempotence=True):
            second.kill()
            until(lambda: all(sorted(row.isrs) == [1, 3] for row in first.rows()))
            second.with_count(1).start()
            second.wait_for_further()
        until(lambda: all(sorted(row.isrs) == sorted(row.replicas) == [1, 2, 3] for row in first.rows()))
        first.check()
    cluster[2].change(cluster=None)
    assert "several machines" in second.refusal(ExitCode.CLUSTER)


@pytest.mark.nightly
def test_process_that_crashes_after_a_secret_rotation_restarts_with_the_new_secret(tmp_path):
    cluster = ShippedCluster(tmp_path, 1)
    machine = Machine(cluster[1], alone=False)
    cluster.change(1, listener={"bind": f"127.0.0.1:{machine.port + 2}"})
    old, new = cluster.sections[1]["secret"], secret_file(tmp_path / "next")
    with machine.with_count(2) as broker:
        machine.create()
        for step, (secret, accepted) in enumerate(((old, new), (new, old), (new, None)), 1):
            cluster.change(1, secret=secret, accepted_secret=accepted)
            until(lambda: broker.logged().count("cluster.secret has changed") == 2 * step)  # noqa: B023
        cluster.secret_path.unlink()
        for victim in (1001, 1):
            before = machine.pids()
            os.kill(before[victim], signal.SIGKILL)
            until(lambda: machine.pids() != before)  # noqa: B023
            machine.write()
        machine.check()


@pytest.mark.nightly
def test_kill_while_changing_the_number_of_broker_processes_loses_no_record(tmp_path):
    machine = Machine(broker := ShippedBroker(tmp_path, extra={"storage": {"encryption": {"enabled": True}}}))

    def interrupt(count):
        with ExitStack() as stack:
            stack.push(machine.with_count(count)).spawn()
            time.sleep(random.uniform(0.5, 3))
            assert broker.running, broker.tail()
            children = Path(f"/proc/{broker.pid}/task/{broker.pid}/children").read_text().split()
            broker.kill()
            until(lambda: not any(map(runs, children)))

    with broker:
        machine.create()
    for _ in range(4):
        interrupt(3)
        with broker:
            machine.types("cluster status --wait")
            machine.types("cluster rebalance --yes")
            machine.write()
            assert {row.leader for row in machine.rows()} == {1, 1001, 2001}
        for count in (2, 1, 1):
            interrupt(count)
    with broker:
        machine.wait_for_further()
        machine.check()


@pytest.mark.nightly
def test_required_audit_topic_led_by_another_broker_process_blocks_neither_stop_nor_start(tmp_path):
    audit = {"output": [{"type": "file"}, {"type": "topic", "required": True}]}
    extra = {"audit": audit, "storage": {"encryption": {"enabled": True}}}
    machine = Machine(broker := ShippedBroker(tmp_path, extra=extra))
    with machine.with_count(2), Client(broker.connection()) as client:
        machine.create()
        machine.write()
        asked = m.AlterPartitionReassignmentsRequest
        target = asked.ReassignablePartition(partition_index=0, replicas=[1001])
        assert reassigned(client, asked.ReassignableTopic(name="__rivven_audit", partitions=[target]))
        until(lambda: machine.rows("__rivven_audit")[0].leader == 1001)
        for pid in (broker.pid, *machine.pids().values()):  # systemd signals all at once.
            os.kill(pid, signal.SIGTERM)
        assert broker.wait(90) == 0
    broker.change(broker={"log.retention.ms": 86_400_000})
    with broker:
        machine.create("later")
        assert broker.stop() == 0
    with machine.with_count(1):
        machine.wait_for_further()
        machine.check()
        shredded = json.dumps(
            machine.types(f"keys shred --topic orders --yes --certificate {tmp_path}/proof")
        )
        assert re.search(r'"not_covered": \[[^]]*1001', shredded), shredded


@pytest.mark.nightly
def test_standalone_multi_process_broker_becomes_a_cluster_and_its_api_tokens_stay_valid(tmp_path):
    cluster = ShippedCluster(tmp_path, 2)
    machine = Machine(cluster[1])
    cluster[1].change(cluster=None)
    with machine.with_count(2):
        machine.create()
        machine.write()
        token = machine.types("auth token create --name kept")["token"]
    peers = f"127.0.0.1:{machine.section.pop('peer_port')}"
    cluster.change(1, listener={"bind": peers})
    cluster.change(2, join=[peers])
    with machine.with_count(3), cluster[2]:
        trust = ssl.create_default_context(cafile=cluster[1].pki.ca)
        with closing(HTTPSConnection("127.0.0.1", machine.port + 7, context=trust)) as third:
            third.request("GET", "/v1/whoami", headers={"Authorization": f"Bearer {token}"})
            assert third.getresponse().status == 200
        machine.types("cluster drain 1")
        assert {row.leader for row in machine.rows()} == {2}
        machine.check()
