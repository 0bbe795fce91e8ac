"""The broker and its workers under the restrictions of the unit in `deploy/`."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.architecture.source import ROOT
from tests.cluster.processes import Machine
from tests.conformance.client import now_ms
from tests.conformance.prepared_command import program
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.deployment import confinement
from tests.deployment.programs import required
from tests.shipped.broker import ShippedBroker
from tests.shipped.restarts import checked

pytestmark = [
    pytest.mark.interop,
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux filters system calls"),
]

UNIT = (ROOT / "deploy/rivven.service").read_text()
WITHOUT_PRIORITIES = UNIT.replace("SystemCallFilter=setpriority\n", "ProcSubset=pid\n")
"""The restrictions of the unit that earlier versions came with, which operators may keep."""


def confined(directory, unit, **extra):
    required("systemd-analyze")
    broker = ShippedBroker(directory, settings={"log.cleaner.backoff.ms": 100}, extra=extra)
    step = f"import runpy; runpy.run_path({confinement.__file__!r})['confine']({unit!r})"
    broker.program = program(directory, step)
    return broker


def use_workers(broker):
    """Have a topic compacted, and look up a time in the middle of a compressed batch."""
    conf = broker.connection().librdkafka
    admin, producer = AdminClient(conf()), Producer(conf(compression_type="zstd", linger_ms=1000))
    compact = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}
    for created in admin.create_topics([NewTopic("times", 1), NewTopic("table", 1, config=compact)]).values():
        created.result(60)
    began = now_ms() - 5000
    for number in range(5000):
        producer.produce("times", bytes(100), timestamp=began + number)

    def compacted():
        producer.produce("table", b"value", b"key")
        assert producer.flush(60) == 0
        return broker.metric("rivven_compaction_removed_records_total")

    broker.until(compacted)
    consumer = Consumer(conf(group_id="g"))
    try:
        assert consumer.offsets_for_times([TopicPartition("times", 0, began + 2500)], 60)[0].offset == 2500
    finally:
        consumer.close()
    assert broker.metric("rivven_worker_start_failures_total") == 0
    assert broker.metric("process_resident_memory_bytes") > 0, "the dashboard shows it"
    assert web_of(broker).get("/v1/whoami").status == 200
    assert {node["verdict"] for node in checked(broker).values()} == {"would_start"}


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    ("unit", "lowered"), [(UNIT, True), (WITHOUT_PRIORITIES, False)], ids=["own", "earlier"]
)
def test_worker_processes_run_under_the_systemd_unit_restrictions(private_path, unit, lowered):
    with confined(private_path, unit, storage={"encryption": {"enabled": True}}).unharmed() as broker:
        assert "Seccomp:\t2" in Path(f"/proc/{broker.pid}/status").read_text()
        use_workers(broker)
        # Compaction runs at the broker's priority, and the console's search in a worker with a lower one.
        assert Visitor(web_of(broker)).found("table")
        tasks = Path(f"/proc/{broker.pid}/task").glob("*/children")
        workers = [int(pid) for children in tasks for pid in children.read_text().split()]
        own = os.getpriority(os.PRIO_PROCESS, broker.pid)
        assert workers
        if own < 19:  # No priority is lower.
            assert any(os.getpriority(os.PRIO_PROCESS, pid) > own for pid in workers) is lowered


@pytest.mark.cluster
@pytest.mark.nightly
def test_multi_process_broker_runs_under_the_systemd_unit_restrictions(private_path):
    machine = Machine(confined(private_path, WITHOUT_PRIORITIES))
    with machine.with_count(2).unharmed() as broker:
        use_workers(broker)


def test_worker_process_that_cannot_start_is_logged_and_counted(private_path):
    """Without `dup2`, a process cannot be given its pipes."""
    with confined(private_path, f"{UNIT}SystemCallFilter=~dup2 dup3\n") as broker:
        conf = broker.connection().librdkafka()
        admin, producer = AdminClient(conf), Producer(conf)
        compact = {"cleanup.policy": "compact", "segment.ms": "100"}
        admin.create_topics([NewTopic("table", 1, config=compact)])["table"].result(60)

        def counted():
            producer.produce("table", b"value", b"key")
            assert producer.flush(60) == 0
            return broker.metric("rivven_worker_start_failures_total")

        broker.until(counted)
        broker.until(lambda: "a worker process cannot start" in broker.logged())
