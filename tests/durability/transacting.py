"""Runs of seeded transactions against shipped brokers that are killed meanwhile.

A run has three partitions and two producers, one for each version of the transaction protocol. Several runs
go on at once and share a kill, so that it meets transactions in every state.
"""

from __future__ import annotations

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from confluent_kafka import Consumer, KafkaError, TopicPartition

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from tests.conformance.answers import error_codes
from tests.conformance.client import Client
from tests.conformance.transactional import (
    PASSING,
    Transactional,
    committed_values,
    settled,
    stable_offset,
    worst,
)
from tests.conformance.wire import Closed
from tests.durability.history import Attempt, History
from tests.interop.reference import SLICE_SECONDS, TO_THE_END
from tests.shipped.waiting import until

RUNS_PER_KILL = 5
TRANSACTIONS = 12
"""Of each producer in a run."""
WAIT_SECONDS_MAX = 90
PROTOCOL = "sasl_plaintext"
SETTINGS = {"log.cleaner.backoff.ms": 500}
TOPICS = (
    {"segment_bytes": "1024"},
    {"flush_messages": "100000"},
    {"segment_bytes": "1024", "cleanup_policy": "compact", "min_cleanable_dirty_ratio": "0.01"},
)
_REPEATED = PASSING | {
    E.REQUEST_TIMED_OUT,
    E.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    E.UNSTABLE_OFFSET_COMMIT,
    E.LEADER_NOT_AVAILABLE,
}


class AnyNode(Client):
    """Offers each request to the nodes in turn until one gives a final answer, also across their restarts."""

    def __init__(self, connections):
        self._connections, self._clients, self._at = connections, {}, 0

    def close(self):
        while self._clients:
            self._clients.popitem()[1].close()

    def call(self, api, version, request):
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            for _ in self._connections:
                answer = self._try(Client.call, api, version, request)
                if answer is not None and _REPEATED.isdisjoint(error_codes(answer)):
                    return answer
                self._at = (self._at + 1) % len(self._connections)
            assert time.monotonic() < deadline, (request, answer)
            time.sleep(0.03)

    def send_and_die(self, version, request):
        self._try(Client.send, request.__api_key__, version, request)
        if self._at in self._clients:
            self._clients.pop(self._at).close()

    def _try(self, method, *arguments):
        try:
            if self._at not in self._clients:
                self._clients[self._at] = Client(self._connections[self._at])
            return method(self._clients[self._at], *arguments)
        except Closed, ConnectionError:
            if self._at in self._clients:
                self._clients.pop(self._at).close()
            return None


class Application:
    """One transactional id, whose producer dies and is replaced now and then."""

    def __init__(self, seed, protocol, topics, history, connections):
        self.random, self.name = random.Random(f"{seed}/{protocol}"), f"run-{seed}-{protocol}"
        self.protocol, self.topics, self.history = protocol, topics, history
        self.client, self.attempts = AnyNode(connections), []
        history.producers.append(self.attempts)

    def run(self, progress):
        with self.client:
            self.start()
            for number in range(TRANSACTIONS):
                self.attempts.append(Attempt(has_offset=self.random.random() < 0.6))
                for _ in range(self.random.randint(1, 5)):
                    assert self.send(self.producer) == E.NONE
                if self.attempts[-1].has_offset:
                    assert self.producer.send_offset(self.name, self.topics[0], number) == E.NONE
                if self.random.random() < 0.4:
                    topic = self.random.choice(self.topics)
                    self.history.reads.append((topic, committed_values(self.client, topic)))
                progress.release()
                self.end(self.attempts[-1])
                if self.random.random() < 0.5:
                    self.read_offset()

    def start(self):
        self.producer = Transactional(self.client, self.name, self.protocol)
        assert self.producer.init() == E.NONE

    def send(self, producer, *, add=True):
        records, topic = self.attempts[-1].records, self.random.choice(self.topics)
        value = f"{self.name}.{len(self.attempts) - 1}.{len(records)}".encode()
        records.append((topic, value))
        if add and self.protocol == 1:
            assert producer.add(topic) == E.NONE
        return worst(
            settled(self.client, 10 + self.protocol, producer.produce_request(topic, value, keys=[value]))
        )

    def end(self, attempt):
        (how,), old = (
            self.random.choices(("commit", "abort", "zombie", "unanswered"), (5, 3, 1, 1)),
            self.producer,
        )
        if how == "zombie":
            self.start()
            assert self.send(old, add=False) != E.NONE and old.end() != E.NONE, "a zombie is not fenced"
        elif how == "unanswered":
            attempt.committed = None
            old.described()  # This finds the coordinator.
            self.client.send_and_die(3 + self.protocol, m.EndTxnRequest(committed=True, **old.who))
            self.start()
        else:
            attempt.committed = how == "commit"
            assert old.end(attempt.committed) == E.NONE

    def read_offset(self):
        self.attempts[-1].offset_after = stable_offset(self.client, self.name, self.topics[0])

    def wait_for_last_marker(self):
        with self.client:
            until(lambda: not self.producer.described().transaction_state.startswith("Prepare"))
            self.read_offset()


def read_by_librdkafka(connection, topics):
    found, unread = {topic: [] for topic in topics}, set(topics)
    settings = connection.librdkafka(
        group_id="judge", isolation_level="read_committed", enable_auto_commit=False
    )
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    with closing(Consumer(settings | TO_THE_END)) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0) for topic in topics])
        while unread:
            assert time.monotonic() < deadline, unread
            for message in consumer.consume(2000, SLICE_SECONDS):
                if message.error() is None:
                    found[message.topic()].append(message.value())
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    unread.discard(message.topic())
    return found


def run_together(first_seed, nodes, create_topic):
    """Do `RUNS_PER_KILL` runs, during which some nodes are killed and started again, and judge them."""
    chance, progress = random.Random(first_seed), threading.Semaphore(0)
    connections = [node.connection(PROTOCOL) for node in nodes]
    seeds = range(first_seed, first_seed + RUNS_PER_KILL)
    runs = {seed: ([create_topic(**each) for each in TOPICS], History()) for seed in seeds}
    applications = [
        Application(seed, protocol, *runs[seed], connections) for seed in seeds for protocol in (1, 2)
    ]
    with ThreadPoolExecutor(len(applications)) as pool:
        running = [pool.submit(application.run, progress) for application in applications]
        for _ in range(chance.randint(1, len(applications) * TRANSACTIONS)):
            while not progress.acquire(timeout=0.1):
                for each in filter(lambda each: each.done(), running):
                    each.result()
        time.sleep(chance.uniform(0, 0.01))
        victims = chance.sample(nodes, min(len(nodes), chance.choice((1, 1, 2, 3))))
        for node in victims:
            node.kill()
        if len(nodes) - len(victims) > 1 and chance.random() < 0.5:
            for each in running:  # The others finish without it.
                each.exception()
        for node in victims:
            node.spawn()
        for node in victims:
            node.wait_until_ready()
        for each in running:
            each.result()
    for application in applications:
        application.wait_for_last_marker()
    _judge(runs.values(), connections)


def _judge(runs, connections):
    everything = [topic for topics, _ in runs for topic in topics]
    with AnyNode(connections) as client:
        for topic in everything:
            client.produced(topic, b"end")
        final = read_by_librdkafka(connections[0], everything)
        for topics, history in runs:
            assert all(final[topic][-1:] == [b"end"] for topic in topics), "a transaction hangs"
            history.check({topic: final[topic][: final[topic].index(b"end")] for topic in topics})
        for connection in connections:  # Followers show the same.
            with AnyNode([connection]) as one:
                until(
                    lambda one=one: all(committed_values(one, topic) == final[topic] for topic in everything)
                )
        for topic in everything:
            client.delete_topic(topic)
