"""How far `--processes` scales.

Wall time shows a gain only while cores are free. So this also measures the processor time of the busiest
process for a unit of work, which limits what any number of cores can give.
"""

from __future__ import annotations

import os
import selectors
import socket
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from confluent_kafka.admin import AdminClient, NewTopic

from benches.harness import measures
from benches.harness.clusters import until
from benches.harness.librdkafka import produce_for
from benches.harness.report import Report
from benches.harness.wire import error_codes, produce_request
from tests.conformance.client import Client, fresh
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection
from tests.shipped.ports import free_ports

GROUP = "processes"
PARTITIONS, CONNECTIONS, RECORD_BYTES = 24, 48, 1024
NO_SYNC = {"flush.messages": "1000000000"}
"""The processes share one disk, which is not what is measured here."""


class Machine:
    """Each kind of work returns its units in a second, and the busiest and all processor seconds for one."""

    def __init__(self, stack: ExitStack, directory: Path, count: int) -> None:
        port, protocols = free_ports(3 * count), ("plaintext", "sasl_ssl")
        extra = {
            "listeners": [
                {"name": name, "protocol": name, "bind": f"127.0.0.1:{port + index}"}
                for index, name in enumerate(protocols)
            ],
            "admin": None,
            "authorization": {"super_users": ["User:admin", "User:ANONYMOUS"]},
            "processes": {"count": count, "port_step": 3, "peer_port": port + 2},
        }
        self.name = f"{count} process{'es' * (count > 1)}"
        self.broker = stack.enter_context(ShippedBroker(directory, protocols=protocols, extra=extra))
        self._processes = self.broker.ready.get("processes", [self.broker.ready])
        self._admin = AdminClient(self.broker.connection("plaintext").librdkafka())

    def _topic(self, stack: ExitStack, processes: list[dict]) -> str:
        name, rows = fresh(), [[process["node_id"]] for process in processes]
        topic = NewTopic(name, len(rows), replica_assignment=rows, config=NO_SYNC)
        self._admin.create_topics([topic])[name].result(60)
        stack.callback(lambda: self._admin.delete_topics([name])[name].result(60))
        with Client(Connection(processes[0]["listeners"]["plaintext"])) as client:
            until(lambda: not client.list_offset(name, -1).error_code)
        return name

    def _measured(self, work: Callable[[], tuple[int, float]], unit: float) -> tuple[float, float, float]:
        before = {each["pid"]: measures.processor_seconds(each["pid"]) for each in self._processes}
        count, elapsed = work()
        spent = [measures.processor_seconds(pid) - seconds for pid, seconds in before.items()]
        units = count / unit
        return units / elapsed, max(spent) / units, sum(spent) / units

    def bulk(self, seconds: float) -> tuple[float, float, float]:
        conf = self.broker.connection().librdkafka(queue_buffering_max_kbytes=32_768)
        with ExitStack() as stack:
            topic = self._topic(stack, (self._processes * PARTITIONS)[:PARTITIONS])
            measures.warm_memory(1 << 30)
            return self._measured(
                lambda: produce_for(
                    conf, topic, partitions=PARTITIONS, record_bytes=RECORD_BYTES, seconds=seconds
                ),
                1e6 / RECORD_BYTES,
            )

    def small(self, seconds: float) -> tuple[float, float, float]:
        with ExitStack() as stack, selectors.DefaultSelector() as selector:
            for process in self._processes:
                topic = self._topic(stack, [process])
                host, _, port = process["listeners"]["plaintext"].rpartition(":")
                for _ in range(CONNECTIONS // len(self._processes)):
                    sock = stack.enter_context(socket.create_connection((host, int(port))))
                    selector.register(
                        sock, selectors.EVENT_READ, (sock, topic, produce_request(topic, 1, b"x" * 100))
                    )
            return self._measured(lambda: _one_at_a_time(selector, seconds), 1000)


def _one_at_a_time(selector: selectors.BaseSelector, seconds: float) -> tuple[int, float]:
    count, began = 0, time.perf_counter()
    for sock, _, request in (key.data for key in selector.get_map().values()):
        sock.sendall(request)
    while (elapsed := time.perf_counter() - began) < seconds:
        for sock, topic, request in (key.data for key, _ in selector.select(1)):
            if (codes := error_codes(sock.recv(4096)[4:], topic, 1)) != {0}:
                raise RuntimeError(f"a record was refused with {codes}")
            sock.sendall(request)
            count += 1
    return count, elapsed


WORKS = {
    f"produce 1 KiB, SASL_SSL, {PARTITIONS} partitions": (Machine.bulk, "MB"),
    f"{CONNECTIONS} connections, one small record at a time": (Machine.small, "1,000"),
}


def measure(report: Report, directory: Path, counts: list[int], seconds: float, rounds: int) -> None:
    found = defaultdict(list)
    with ExitStack() as stack:
        machines = [Machine(stack, directory / str(count), count) for count in counts]
        for machine in machines:
            report.add(
                GROUP, machine.name, "idle, memory", measures.resident_megabytes(machine.broker.pid), "MB"
            )
        for number in range(rounds):
            for case, (work, _) in WORKS.items():
                for machine in machines[:: -1 if number % 2 else 1]:
                    found[case, machine.name].append(work(machine, seconds))
    medians = {key: [median(column) for column in zip(*rows, strict=True)] for key, rows in found.items()}
    for (case, name), (rate, busiest, total) in medians.items():
        unit, base = WORKS[case][1], medians[case, machines[0].name][1]
        report.add(GROUP, name, f"{case}: on this machine", rate, f"{unit}/s")
        report.add(GROUP, name, f"{case}: processor time of all", 1000 * total, f"ms/{unit}")
        report.add(GROUP, name, f"{case}: gain by the busiest process", base / busiest, "times")
    report.note(
        f"processes: medians of {rounds} interleaved rounds without syncs, with the client on the same"
        f" {os.cpu_count()} cores. The gain compares the processor time of the busiest process for the same"
        " work. It is an estimate for a machine with enough cores, not a measured speed"
    )
