"""One machine that runs `rivven server --processes N`."""

import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.cluster.machines import until
from tests.shipped.command import RIVVEN, execute
from tests.shipped.ports import free_ports

PARTITIONS = 6
WRITE_PAUSE_SECONDS = 0.04


class Machine:
    """A broker with ports for three processes, and with a topic whose acknowledged records are counted."""

    def __init__(self, broker, *, alone=True, **section):
        self.broker, self.port, self.written = broker, free_ports(9), []
        self.section = {"port_step": 3, **({"peer_port": self.port + 2} if alone else {}), **section}
        broker.change(
            listeners=[{"name": "sasl_ssl", "protocol": "sasl_ssl", "bind": f"127.0.0.1:{self.port}"}],
            admin={"bind": f"127.0.0.1:{self.port + 1}"},
            processes=self.section,
        )

    def with_count(self, count):
        self.broker.change(processes=self.section | {"count": count})
        return self.broker

    def refusal(self, code, *options):
        done = execute([RIVVEN, "server", "--config", self.broker.config_path, *options])
        assert done.returncode == code, done
        return done.stderr

    def types(self, line):
        file = self.broker.connection().librdkafka_file(self.broker.directory / "client.properties")
        where = ["--command-config", file, "--admin-url", self.broker.admin_url()]
        return json.loads(execute([RIVVEN, *where, *line.split(), "-o", "json"], check=True).stdout)

    def pids(self):
        ready = json.loads((self.broker.directory / "ready.json").read_text())
        return {process["node_id"]: process["pid"] for process in ready["processes"]}

    def get(self, path, **headers):
        with closing(HTTPConnection(*self.broker.metrics_address(), timeout=60)) as connection:
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    def conf(self, **settings):
        return self.broker.connection().librdkafka(reconnect_backoff_max_ms=200, **settings)

    def create(self, name="orders", factor=-1, **config):
        admin = AdminClient(self.conf())
        admin.create_topics([NewTopic(name, PARTITIONS, factor, config=config)])[name].result(60)

    def rows(self, name="orders"):
        return list(AdminClient(self.conf()).list_topics(name, 60).topics[name].partitions.values())

    def write(self, producer=None, partitions=range(PARTITIONS)):
        producer = Producer(self.conf(enable_idempotence=True)) if producer is None else producer
        errors, values = [], [b"record-%d" % (len(self.written) + n) for n in range(len(partitions))]
        for index, value in zip(partitions, values, strict=True):
            producer.produce("orders", value, partition=index, on_delivery=lambda e, _: errors.append(e))
        producer.flush(120)
        assert errors == [None] * len(values), self.broker.tail()
        self.written += values

    @contextmanager
    def writing(self, **settings):
        producer, enough = Producer(self.conf(linger_ms=0, **settings)), threading.Event()

        def write():
            while not enough.wait(WRITE_PAUSE_SECONDS):
                self.write(producer)

        with ThreadPoolExecutor() as threads:
            writer = threads.submit(write)
            try:
                yield
            finally:
                enough.set()
            writer.result()

    def consumer(self):
        return closing(Consumer(self.conf(group_id="g", enable_auto_commit=False, enable_partition_eof=True)))

    def read(self):
        values, ended = [], set()
        with self.consumer() as consumer:
            consumer.assign([TopicPartition("orders", index, 0) for index in range(PARTITIONS)])
            while len(ended) < PARTITIONS:
                if (message := consumer.poll(90)).error():
                    ended.add(message.partition())
                else:
                    values.append(message.value())
        return sorted(values)

    def check(self):
        assert self.read() == sorted(self.written)

    def kill(self):
        pids = self.pids().values()
        self.broker.kill()
        until(lambda: not any(map(runs, pids)))

    def wait_for_further(self, *node_ids):
        folder = self.broker.data / "processes"
        until(lambda: sorted(map(int, filter(str.isdigit, os.listdir(folder)))) == list(node_ids))


def runs(pid):
    """A process keeps its locks until its last thread has ended."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
    return "zombie" not in status or "Threads:\t1\n" not in status
