"""Simulates thousands of clients in one thread for `rivven bench`, each a socket that repeats one request.
Raises ClientFailed.

A client library needs threads for each connection, and would use more processor time than the broker. Here a
request is encoded once, and an answer is decoded only if it differs from the last good one.
"""

from __future__ import annotations

import resource
import selectors
import ssl
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from confluent_kafka import KafkaError

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.exceptions import ProtocolError
from rivven.records.batch import Record, build_batch
from rivven_cli.kafka_sockets import SocketDialler, SocketLink
from rivven_client.failures import ClientFailed, FailureKind, from_kafka_error

FETCH_WAIT_S = 0.5
"""The default `fetch.max.wait.ms` of Kafka's consumers."""
_VERSIONS = {ApiKey.PRODUCE: 10, ApiKey.FETCH: 16, ApiKey.METADATA: 12}
"""The API versions that librdkafka sends. They are lowered if the broker supports only older ones."""
_SPARE_FILES = 256


class Crowd:
    """Many benchmark connections, each to the leader of one partition of a topic. Close it after use."""

    def __init__(self, settings: Mapping[str, str], topic: str, timeout_s: float = 60) -> None:
        self._topic, self._timeout_s = topic, timeout_s
        self._links: list[SocketLink] = []
        with self._translating_errors():
            self._dialler = SocketDialler(settings, "rivven-bench", timeout_s)
            link = self._dialler.bootstrap()
            with link.socket:
                self._fetch_metadata(link)
        self._selector = selectors.DefaultSelector()

    def close(self) -> None:
        """Close every connection."""
        self._selector.close()
        for link in self._links:
            link.socket.close()

    def add_producers(self, count: int, value: bytes) -> None:
        """Opens `count` connections whose request produces one record with acks=all."""
        batch = bytes(build_batch([Record(0, time.time_ns() // 1_000_000, None, value)]))
        requests = []
        for index in range(len(self._leaders)):
            data = m.ProduceRequest.PartitionProduceData(index=index, records=batch)
            topic = m.ProduceRequest.TopicProduceData(name=self._topic, partition_data=[data])
            requests.append(m.ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=[topic]))
        self._add(count, ApiKey.PRODUCE, requests)

    def add_idle_consumers(self, count: int, ends: Sequence[int]) -> None:
        """Opens `count` connections that fetch at the log end, with no fetch session, like librdkafka."""
        requests = []
        for index, end in enumerate(ends):
            data = m.FetchRequest.FetchPartition(
                partition=index, fetch_offset=end, partition_max_bytes=1 << 20
            )
            topic = m.FetchRequest.FetchTopic(topic=self._topic, topic_id=self._topic_id, partitions=[data])
            requests.append(m.FetchRequest(max_wait_ms=int(FETCH_WAIT_S * 1000), min_bytes=1, topics=[topic]))
        self._add(count, ApiKey.FETCH, requests)

    def run(self, seconds: float) -> list[float]:
        """Repeats each connection's request for `seconds`, awaits the last responses, and returns all
        latencies.

        Consumers start staggered over one fetch wait, because real consumers are not synchronized.
        """
        clock, select = time.perf_counter, self._selector.select
        durations: list[float] = []
        now = began = clock()
        end, active = began + seconds, len(self._links)
        gap = FETCH_WAIT_S / active if self._links[0].api is ApiKey.FETCH else 0
        due = deque((began + number * gap, link) for number, link in enumerate(self._links))
        with self._translating_errors():
            while active:
                while due and due[0][0] <= (now := clock()):
                    due.popleft()[1].send(now)
                ready = select(due[0][0] - now if due else self._timeout_s + FETCH_WAIT_S)
                if not ready and not due:
                    raise TimeoutError(f"{active} requests were not answered")
                for key, _ in ready:
                    link = key.data
                    if (answer := link.receive()) is None:
                        continue
                    now = clock()
                    durations.append(now - link.sent_at)
                    if link.good is None or not answer.startswith(link.good, 8):
                        link.good = self._check_response(link, answer)
                    if now < end:
                        link.send(now)
                    else:
                        active -= 1
        return durations

    def _check_response(self, link: SocketLink, answer: bytes) -> bytes:
        """Checks a broker's response, and raises the error in it, if any.

        Returns the bytes that every successful response repeats, so that later responses need not be decoded.
        """
        decoded = link.decode(answer)
        if link.api is ApiKey.PRODUCE:
            self._refuse(decoded.responses[0].partition_responses[0].error_code)
            name = self._topic.encode()
            # The name is followed by the number of partitions, the index and the error code.
            header = (3 if len(name) < 127 else 4) if link.version >= 9 else 6
            return answer[8 : 8 + header + len(name) + (1 if link.version >= 9 else 4) + 6]
        self._refuse(decoded.error_code)
        for partition in (each for topic in decoded.responses for each in topic.partitions):
            self._refuse(partition.error_code)
            if partition.records:
                raise ClientFailed(f"{self._topic} is not idle: somebody writes to it", FailureKind.INVALID)
        return answer[8:]

    def _refuse(self, code: int) -> None:
        if code:
            raise from_kafka_error(KafkaError(code), self._topic)

    def _add(self, count: int, api: ApiKey, requests: Sequence[Any]) -> None:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if 0 <= soft < count + _SPARE_FILES:
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (count + _SPARE_FILES, hard))
            except ValueError, OSError:
                reason = f"{count} connections need a higher limit of open files (ulimit -n)"
                raise ClientFailed(reason, FailureKind.INVALID) from None
        with self._translating_errors():
            for number in range(count):
                link = self._dialler.connect(*self._leaders[number % len(requests)])
                self._links.append(link)
                link.prepare(api, self._versions[api], requests[number % len(requests)])
                link.socket.setblocking(False)
                self._selector.register(link.socket, selectors.EVENT_READ, link)

    def _fetch_metadata(self, link: SocketLink) -> None:
        offered = link.call(ApiKey.API_VERSIONS, 0, m.ApiVersionsRequest()).api_keys
        newest = {each.api_key: each.max_version for each in offered}
        self._versions = {api: min(version, newest[api]) for api, version in _VERSIONS.items()}
        asked = [m.MetadataRequest.MetadataRequestTopic(name=self._topic)]
        request = m.MetadataRequest(topics=asked, allow_auto_topic_creation=False)
        found = link.call(ApiKey.METADATA, self._versions[ApiKey.METADATA], request)
        [topic] = found.topics
        self._refuse(topic.error_code)
        brokers = {broker.node_id: (broker.host, broker.port) for broker in found.brokers}
        leaders = [each.leader_id for each in sorted(topic.partitions, key=lambda row: row.partition_index)]
        if not brokers.keys() >= set(leaders):
            self._refuse(KafkaError.LEADER_NOT_AVAILABLE)
        self._topic_id, self._leaders = topic.topic_id, [brokers[leader] for leader in leaders]

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except ssl.SSLCertVerificationError as error:
            raise ClientFailed(str(error), FailureKind.TLS) from None
        except ProtocolError as error:
            raise ClientFailed(
                f"the broker's answer does not follow Kafka's protocol: {error}", FailureKind.OTHER
            ) from None
        except OSError as error:
            reason = f"with {len(self._links)} connections open: {error}"
            if isinstance(error, TimeoutError):
                raise ClientFailed(reason, FailureKind.TIMEOUT) from None
            raise ClientFailed(
                f"{reason}; see the broker's limits for connections", FailureKind.UNREACHABLE
            ) from None
