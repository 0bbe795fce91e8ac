"""Applications that run throughout a drill, and keep a ledger of what was acknowledged to them."""

from __future__ import annotations

import itertools
import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from queue import SimpleQueue

from confluent_kafka import AcknowledgeType, Consumer, KafkaException, Producer, ShareConsumer

PACE_SECONDS = 0.1
CARD = "4111-1111-1111-1234"
SESSION_MS = 10_000
"""A restarted site keeps its groups' members this long, and copies no offsets meanwhile."""


class RunningClients:
    """Each application has a thread. All have their default settings, unless one is named here."""

    def __init__(self, connection, java, directory):
        self.acknowledged = {name: [] for name in ("java", "plain", "idempotent", "mails", "customers")}
        """By producer: the values that a broker has acknowledged. The first three write to `orders`."""
        self.read = {"java": [], "librdkafka": []}
        """By group: the values of `orders` that it has got."""
        self.jobs = []
        """The (offset, value) of each job that has run."""
        self.finished = []
        """The offsets of the jobs whose end a broker has confirmed."""
        self.deleted = []
        """The customers whose tombstones a broker has acknowledged."""
        self.stop_producing, self._stop = threading.Event(), threading.Event()
        self._connection, self._java, self._directory = connection, java, directory
        self._to_delete = SimpleQueue()

    def delete_customer(self, name):
        self._to_delete.put(name)

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(8) as threads, ExitStack() as stack:
            stack.callback(self._stop.set)
            stack.callback(self.stop_producing.set)
            producer = stack.enter_context(self._java_program(self._java.line_producer(), "orders"))
            consumer = stack.enter_context(
                self._java_program(self._java.line_consumer(), "orders", "RangeAssignor", "may-lose")
            )
            self.producers = [
                threads.submit(self._produce_in_java, producer),
                threads.submit(self._produce, "plain", "orders"),
                threads.submit(self._produce, "idempotent", "orders", enable_idempotence=True),
                threads.submit(self._produce, "mails", "mails"),
                threads.submit(self._update_customers),
            ]
            self._all = [
                *self.producers,
                threads.submit(self._consume_in_java, consumer),
                threads.submit(self._consume),
                threads.submit(self._work),
            ]
            yield self
        self.check()

    def check(self):
        """Raises what has ended an application."""
        for each in self._all:
            if each.done():
                each.result()

    @contextmanager
    def _java_program(self, command, *arguments):
        properties = self._connection.java_file(self._directory / f"java-{len(arguments)}.properties")
        with properties.open("a") as file:  # `LineProducer` would lower the first from its default.
            file.write(f"request.timeout.ms=30000\nsession.timeout.ms={SESSION_MS}\n")
        with (
            (self._directory / "java.log").open("a") as log,
            subprocess.Popen(
                [*command, properties, *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            ) as process,
        ):
            try:
                yield process
            finally:
                self.stop_producing.set()
                process.kill()

    def _numbers(self):
        for number in itertools.count():
            if self.stop_producing.wait(PACE_SECONDS):
                return
            yield number

    def _produce_in_java(self, process):
        assert process.stdout.readline() == "ready\n"
        for number in self._numbers():
            print(f"{number % 2} java-{number}", file=process.stdin, flush=True)
            answer = process.stdout.readline()
            assert answer, "the Java producer has ended"
            if answer.endswith(f" java-{number}\n"):
                self.acknowledged["java"].append(f"java-{number}")

    def _send(self, producer, topic, value, key, ledger, entry):
        """Sends one record, and enters it into the ledger once it is acknowledged."""
        producer.produce(topic, value, key, on_delivery=lambda error, _: error or ledger.append(entry))
        producer.poll(0)

    @contextmanager
    def _producer(self, **settings):
        producer = Producer(self._connection.librdkafka(**settings))
        yield producer
        while producer.flush(PACE_SECONDS) and not self._stop.is_set():
            pass
        producer.purge()

    def _produce(self, name, topic, **settings):
        with self._producer(**settings) as producer:
            for value in (f"{name}-{number}" for number in self._numbers()):
                self._send(producer, topic, value, value, self.acknowledged[name], value)

    def _update_customers(self):
        """Writes ada and bob once, and carol and dan again and again."""
        names = itertools.chain(("ada", "bob"), itertools.cycle(("carol", "dan")))
        with self._producer() as producer:
            for name, number in zip(names, self._numbers(), strict=False):
                value = json.dumps({"name": name, "version": number, "card": CARD})
                self._send(producer, "customers", value, name, self.acknowledged["customers"], (name, number))
                if not self._to_delete.empty():
                    gone = self._to_delete.get()
                    self._send(producer, "customers", None, gone, self.deleted, gone)

    def _consume_in_java(self, process):
        with suppress(ValueError):  # The pipe is closed.
            for line in process.stdout:
                self.read["java"].append(line.strip())
        assert self.stop_producing.is_set(), "the Java consumer has ended"

    def _consume(self):
        settings = self._connection.librdkafka(
            group_id="billing", auto_offset_reset="earliest", session_timeout_ms=SESSION_MS
        )
        with closing(Consumer(settings)) as consumer:
            consumer.subscribe(["orders"])
            while not self._stop.is_set():
                records = consumer.consume(100, PACE_SECONDS)
                self.read["librdkafka"] += [each.value().decode() for each in records if not each.error()]

    def _work(self):
        settings = self._connection.librdkafka(group_id="mails", share_acknowledgement_mode="explicit")
        with closing(ShareConsumer(settings)) as worker:
            worker.subscribe(["mails"])
            while not self._stop.is_set():
                with suppress(KafkaException):
                    self._run_jobs(worker)

    def _run_jobs(self, worker):
        jobs = [each for each in worker.poll(PACE_SECONDS) if not each.error()]
        for job in jobs:
            self.jobs.append((job.offset(), job.value().decode()))
            worker.acknowledge(job, AcknowledgeType.ACCEPT)
        if jobs and (outcome := worker.commit_sync(5)) and not any(outcome.values()):
            self.finished += [job.offset() for job in jobs]
