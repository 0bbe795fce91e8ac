"""Idempotent producers of three libraries behind one interface, and a member of a consumer group."""

from __future__ import annotations

import asyncio
import re
import subprocess
import threading
from contextlib import suppress

from aiokafka import AIOKafkaProducer
from confluent_kafka import Consumer, KafkaError, Producer

QUICK_RETRIES = {
    "retry.backoff.ms": 50,
    "retry.backoff.max.ms": 300,
    "reconnect.backoff.max.ms": 300,
    "topic.metadata.refresh.interval.ms": 2000,
}


class StockClient(threading.Thread):
    """Notes what the cluster tells it. The test's thread judges that, because an error here fails nothing."""

    def __init__(self):
        super().__init__(name=type(self).__name__, daemon=True)
        self.sent = 0
        self.records = []
        """The partition, offset and value of all that was acknowledged or read."""
        self.errors = []
        self.closing = threading.Event()

    def close(self):
        self.closing.set()
        self.join(30)

    def note(self, error, message):
        if error is None:
            self.records.append((message.partition(), message.offset(), message.value()))
        else:
            self.errors.append(error)


class Librdkafka(StockClient):
    def __init__(self, connection, topic):
        super().__init__()
        settings = connection.librdkafka(
            enable_idempotence=True, request_timeout_ms=3000, socket_timeout_ms=4000
        )
        self._producer, self._topic = Producer(settings | QUICK_RETRIES), topic

    def send(self, partition, value):
        self._producer.produce(self._topic, value, partition=partition, on_delivery=self.note)

    def run(self):
        while not self.closing.is_set():
            self._producer.poll(0.1)
        self._producer.purge()
        self._producer.flush(5)
        del self._producer


class Aiokafka(StockClient):
    def __init__(self, connection, topic):
        super().__init__()
        self._settings = connection.aiokafka() | {"bootstrap_servers": connection.bootstrap.split(",")}
        self._topic, self._loop, self._queue = topic, asyncio.new_event_loop(), asyncio.Queue()

    def send(self, partition, value):
        self._loop.call_soon_threadsafe(self._queue.put_nowait, (partition, value))

    def close(self):
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._queue.put_nowait, None)
        super().close()

    def run(self):
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            try:
                runner.run(self._produce())
            except Exception as error:  # noqa: BLE001
                self.errors.append(error)

    async def _produce(self):
        # It drops the records of a partition that has had no leader for as long as its request timeout.
        producer = AIOKafkaProducer(
            **self._settings, enable_idempotence=True, request_timeout_ms=120_000, metadata_max_age_ms=2000
        )
        try:
            await producer.start()
            while record := await self._queue.get():
                answer = await producer.send(self._topic, record[1], partition=record[0])
                answer.add_done_callback(lambda done, record=record: self._answered(done, *record))
        finally:
            await asyncio.wait_for(producer.stop(), 10)

    def _answered(self, done, partition, value):
        if done.exception():
            self.errors.append(done.exception())
        else:
            self.records.append((partition, done.result().offset, value))


class Java(StockClient):
    def __init__(self, connection, topic, java, directory):
        super().__init__()
        command = [*java.line_producer(), connection.java_file(directory / "java.properties"), topic]
        with (directory / "java.log").open("wb") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log
            )
        assert self._process.stdout.readline() == b"ready\n", (directory / "java.log").read_text()

    def send(self, partition, value):
        self._process.stdin.write(b"%d %s\n" % (partition, value))
        self._process.stdin.flush()

    def close(self):
        self._process.kill()
        super().close()

    def run(self):
        with self._process:
            for line in self._process.stdout:
                if found := re.fullmatch(rb"(\d+) (\d+) (.*)\n", line):
                    self.records.append((int(found[2]), int(found[1]), found[3]))
                else:
                    self.errors.append(line)
        self.errors.append(f"exit code {self._process.returncode}")


class GroupMember(StockClient):
    """With a rack it reads from the copy in that rack."""

    def __init__(self, connection, topic, rack=""):
        super().__init__()
        settings = connection.librdkafka(
            group_id=f"readers-of-{topic}",
            client_rack=rack,
            auto_offset_reset="earliest",
            auto_commit_interval_ms=500,
            session_timeout_ms=10_000,
            heartbeat_interval_ms=500,
            fetch_error_backoff_ms=100,
        )
        self._consumer, self._topic = Consumer(settings | QUICK_RETRIES), topic
        self._consumer.subscribe([topic])

    def run(self):
        while not self.closing.is_set():
            for message in self._consumer.consume(500, 0.1):
                self.note(message.error(), message)
                if _has_given_up_its_partitions(message.error()):
                    self._consumer.unsubscribe()
                    self._consumer.subscribe([self._topic])
        self._consumer.close()


def _has_given_up_its_partitions(error):
    """If the coordinator moves just after an assignment, librdkafka never asks for the offsets again.

    That is its bug 5586. The manual's troubleshooting page has this workaround.
    """
    moved = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE)
    return error is not None and error.code() in moved and "fetch committed offsets" in error.str()
