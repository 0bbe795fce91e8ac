"""Gives a broker a long history and little live state, and checks later that it serves that state."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from rivven.audit.chain import Chain, Head, line_hash
from rivven.audit.events import ALLOWED, AUTHORIZATION, AuditEvent
from rivven.audit.signing import load_signer
from rivven.audit.trail import CHECKPOINT_LINES
from rivven.protocol import messages as m
from tests.conformance.answers import Names, error_codes
from tests.conformance.client import Client, batch, now_ms, produce_request, read_all
from tests.conformance.sharing import ACCEPT, Sharer, configure, describe_offsets
from tests.conformance.transactional import PASSING, Transactional, settled, worst
from tests.shipped.broker import ShippedBroker

PROTOCOL = "plaintext"
PARTITIONS = 100
"""Of the topic `events`. Each commit has an offset for all of them, and each producer writes to all."""
TRANSACTIONAL_IDS = [f"writer-{number}" for number in range(20)]
SHARE_GROUPS = [f"workers-{number}" for number in range(10)]
SEGMENTED_PARTITIONS = 10
AUDIT_LINES_OF_A_FILE = 20_000
REQUESTS_IN_FLIGHT = 8
ANSWER_SECONDS_MAX = 120


@dataclass(frozen=True, slots=True)
class Age:
    """How much history there is."""

    committed_offsets: int
    transactions: int
    acknowledgements: int
    producer_entries: int
    audit_lines: int
    segments: int

    def times(self, factor: int) -> Age:
        return Age(*(factor * getattr(self, name) for name in self.__slots__))


USUAL_AGE = Age(
    # Ten times this nearly fills a segment of `__consumer_offsets`, which is the worst case. At a million
    # the segment would be closed, and compaction would remove the history.
    committed_offsets=90_000,
    transactions=2_000,
    acknowledgements=2_000,
    producer_entries=50_000,
    audit_lines=50_000,
    segments=500,
)


class History:
    """What was written to one data directory. Copies of the directory can be checked against it too."""

    def __init__(self, age: Age) -> None:
        self.age = age
        self._commits = age.committed_offsets // PARTITIONS
        self._transactions_of_an_id = age.transactions // len(TRANSACTIONAL_IDS)
        self._jobs = age.acknowledgements // len(SHARE_GROUPS)
        self._producers = age.producer_entries // PARTITIONS
        self._segments_of_a_partition = age.segments // SEGMENTED_PARTITIONS
        self._oldest_producer = -1
        self._epochs: dict[str, int] = {}

    def write(self, broker: ShippedBroker) -> None:
        """Age a broker that does not run, and leave it stopped."""
        with broker.unharmed(), Client(broker.connection(PROTOCOL)) as client:
            self._create_topics(client)
        # The trail comes first, so that it ends with the lines of a real stop.
        extend_audit_trail(broker.data / "audit", self.age.audit_lines)

        def on_own_connection(work: Callable[[Client], None]) -> None:
            with Client(broker.connection(PROTOCOL)) as client:
                work(client)

        # The writers of a step run together, so that they share the broker's syncs.
        steps: list[list[Callable[[Client], None]]] = [
            [self._commit_offsets],
            [self._write_with_new_producers],
            [self._fill_segments],
            [partial(self._transact, name) for name in TRANSACTIONAL_IDS],
            [partial(self._acknowledge_jobs, name) for name in SHARE_GROUPS],
        ]
        with broker.unharmed():
            for writers in steps:
                with ThreadPoolExecutor(len(writers)) as threads:
                    list(threads.map(on_own_connection, writers))

    def _create_topics(self, client: Client) -> None:
        client.create_topic("events", PARTITIONS)
        client.create_topic("ledger")
        client.create_topic("segmented", SEGMENTED_PARTITIONS, segment_bytes="100")
        client.create_topic("jobs")
        client.produced("jobs", *[b"job"] * self._jobs)

    def _commit_offsets(self, client: Client) -> None:
        kind = m.OffsetCommitRequest

        def commit(offset: int) -> m.OffsetCommitRequest:
            partitions = [
                kind.OffsetCommitRequestPartition(partition_index=index, committed_offset=offset)
                for index in range(PARTITIONS)
            ]
            topic = kind.OffsetCommitRequestTopic(name="events", partitions=partitions)
            return kind(group_id="readers", topics=[topic])

        assert worst(settled(client, 8, commit(1))) == 0  # This waits for the coordinator.
        send_all(client, 8, map(commit, range(2, self._commits + 1)))

    def _write_with_new_producers(self, client: Client) -> None:
        producer_ids = [client.producer_id()[0] for _ in range(self._producers)]
        self._oldest_producer = producer_ids[0]
        send_all(client, 9, map(first_request_of, producer_ids))

    def _fill_segments(self, client: Client) -> None:
        batches = (batch(b"%d" % number) for number in range(self._segments_of_a_partition))
        requests = (produce_request("segmented", *[each] * SEGMENTED_PARTITIONS) for each in batches)
        send_all(client, 9, requests)

    def _transact(self, name: str, client: Client) -> None:
        producer = Transactional(client, name, protocol=2)
        assert producer.init() == 0
        for _ in range(self._transactions_of_an_id):
            assert producer.send("ledger", b"entry") == 0
            assert producer.end() == 0
        producer.wait_for("CompleteCommit")
        self._epochs[name] = producer.epoch

    def _acknowledge_jobs(self, group: str, client: Client) -> None:
        """One request for each job, so that each is stored by itself."""
        assert configure(client, group, auto_offset_reset="earliest") == 0
        worker = Sharer(client, "jobs", group)
        done = 0
        while done < self._jobs:
            for _ in worker.wait(max_records=100, share_acquire_mode=1):
                assert worker.acknowledge((done, done, ACCEPT)) == 0
                done += 1
        assert worker.beat(member_epoch=-1).error_code == 0

    def serves_offsets(self, client: Client) -> bool:
        """False while the coordinator loads. A wrong answer fails an assertion, as in the next two."""
        answer = answer_if_loaded(client, 7, m.OffsetFetchRequest(group_id="readers", topics=None))
        if answer is None:
            return False
        [topic] = answer.topics
        assert [each.committed_offset for each in topic.partitions] == [self._commits] * PARTITIONS
        return True

    def serves_transactions(self, client: Client) -> bool:
        request = m.DescribeTransactionsRequest(transactional_ids=TRANSACTIONAL_IDS)
        answer = answer_if_loaded(client, 0, request)
        if answer is None:
            return False
        states = answer.transaction_states
        assert {each.transactional_id: each.producer_epoch for each in states} == self._epochs
        assert {each.transaction_state for each in states} == {"CompleteCommit"}
        return True

    def serves_share_groups(self, client: Client) -> bool:
        topic_id = client.topic_id("jobs")
        for group in SHARE_GROUPS:
            answer = answer_if_loaded(client, 1, describe_offsets(Names("jobs", topic_id, group, "", "")))
            if answer is None:
                return False
            [partition] = answer.groups[0].topics[0].partitions
            assert (partition.start_offset, partition.lag) == (self._jobs, 0)
        return True

    def use_partitions(self, client: Client) -> None:
        """Make the first use of the old producers' state and of the old segments, and check the answers."""
        repeated = first_request_of(self._oldest_producer)
        [topic] = client.call(repeated.__api_key__, 9, repeated, ANSWER_SECONDS_MAX).responses
        placed = [(each.error_code, each.base_offset) for each in topic.partition_responses]
        assert placed == [(0, 0)] * PARTITIONS, "the oldest producer's batch is not known as a duplicate"
        for partition in range(SEGMENTED_PARTITIONS):
            for offset in (0, self._segments_of_a_partition // 2, self._segments_of_a_partition - 1):
                fetched = client.fetch("segmented", offset, partition=partition, max_bytes=1)
                assert read_all(fetched.records)[0].value == b"%d" % offset
        assert client.list_offset("segmented", now_ms()).offset == -1  # It has to consider every segment.


def first_request_of(producer_id: int) -> m.ProduceRequest:
    records = batch(b"event", producer_id=producer_id, producer_epoch=0, base_sequence=0)
    return produce_request("events", *[records] * PARTITIONS, timeout_ms=1000 * ANSWER_SECONDS_MAX)


def send_all(client: Client, version: int, requests: Iterable[Any]) -> None:
    """Send requests without waiting for each answer. None may be refused."""
    in_flight: deque[tuple[int, int]] = deque()

    def receive_oldest() -> None:
        api, correlation = in_flight.popleft()
        assert worst(client.receive(api, version, correlation, ANSWER_SECONDS_MAX)) == 0

    for request in requests:
        in_flight.append((request.__api_key__, client.send(request.__api_key__, version, request)))
        if len(in_flight) == REQUESTS_IN_FLIGHT:
            receive_oldest()
    while in_flight:
        receive_oldest()


def answer_if_loaded(client: Client, version: int, request: Any) -> Any | None:
    answer = client.call(request.__api_key__, version, request, ANSWER_SECONDS_MAX)
    if not PASSING.isdisjoint(error_codes(answer)):
        return None
    assert worst(answer) == 0, answer
    return answer


def extend_audit_trail(folder: Path, count: int) -> None:
    """Continue a stopped broker's chain with the lines that a lag exporter causes, in several files."""
    current = folder / "audit.log"
    (folder / "stopped").unlink(missing_ok=True)  # Otherwise the start takes unsigned lines for a forgery.
    lines = current.read_bytes().splitlines()
    first_sequence = json.loads(lines[0])["sequence"]
    chain = Chain(Head(json.loads(lines[-1])["sequence"] + 1, line_hash(lines[-1])))
    signer = load_signer((folder / "signing.key").read_bytes())
    for written in range(0, count, AUDIT_LINES_OF_A_FILE):
        current.rename(folder / f"audit.log.{first_sequence:020d}")
        first_sequence = chain.head.next_sequence
        current.touch(0o600)
        with current.open("wb") as file:
            for event in exporter_events(min(AUDIT_LINES_OF_A_FILE, count - written)):
                file.write(chain.append(event, now_ms()).data + b"\n")
                if chain.head.next_sequence % CHECKPOINT_LINES == 0:
                    file.write(chain.checkpoint(now_ms(), signer.sign, signer.key_id).data + b"\n")


def exporter_events(count: int) -> Iterator[AuditEvent]:
    for number in range(count):
        yield AuditEvent(
            AUTHORIZATION,
            "describe",
            resource=f"topic:team-{number % 500}",
            result=ALLOWED,
            principal="user:lag-exporter",
            client_ip="127.0.0.1",
            listener=PROTOCOL,
            details={"count": 2, "engine": "acl", "client_id": "lag-exporter"},
        )
