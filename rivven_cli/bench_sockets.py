"""Thousands of clients in one thread, each a socket that repeats one request. Raises ClientFailed.

A client library needs threads for each connection, and would use more processor time than the broker. Here a
request is encoded once, and an answer is decoded only if it differs from the last good one.
"""

from __future__ import annotations

import resource
import secrets
import selectors
import socket
import ssl
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from confluent_kafka import KafkaError

from rivven.protocol import codec, scram
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.exceptions import ProtocolError
from rivven.records.batch import Record, build_batch
from rivven_client.failures import ClientFailed, FailureKind, from_kafka_error
from rivven_client.handshake import tls_context

FETCH_WAIT_S = 0.5
"""The default `fetch.max.wait.ms` of Kafka's consumers."""
_VERSIONS = {ApiKey.PRODUCE: 10, ApiKey.FETCH: 16, ApiKey.METADATA: 12}
"""The API versions that librdkafka sends. They are lowered if the broker supports only older ones."""
_MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
_READ_BYTES = 16_384
"""The size of a whole TLS record, so that no decrypted bytes stay buffered unseen by the selector."""
_SPARE_FILES = 256


class _Link:
    """One connection with at most one request under way."""

    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        self.sent_at = 0.0
        self.good: bytes | None = None
        """The prefix of a successful response, after its size and correlation id."""
        self._received = b""
        self._number = 0

    def prepare(self, api: ApiKey, version: int, request: Any) -> None:
        self.api, self.version = api, version
        frame = codec.request_header_bytes(codec.RequestHeader(api, version, 0, "rivven-bench"))
        frame += codec.write_request(api, version, request)
        self._head, self._tail = len(frame).to_bytes(4) + frame[:4], frame[8:]

    def send(self, now: float) -> None:
        self.sent_at = now
        self._number += 1
        self.socket.sendall(self._head + self._number.to_bytes(4) + self._tail)

    def receive(self) -> bytes | None:
        """Reads from the socket. Returns the response once it is complete, and None until then."""
        try:
            data = self.socket.recv(_READ_BYTES)
        except (BlockingIOError, ssl.SSLWantReadError):
            return None
        if not data:
            raise ConnectionError("the broker closed a connection")
        data = self._received + data
        if len(data) < 4 + int.from_bytes(data[:4]):
            self._received = data
            return None
        self._received = b""
        return data

    def decode(self, answer: bytes) -> Any:
        _, position = codec.parse_response_header(self.api, self.version, answer[4:])
        return codec.parse_response(self.api, self.version, answer, 4 + position)

    def call(self, api: ApiKey, version: int, request: Any) -> Any:
        self.prepare(api, version, request)
        self.send(0)
        while (answer := self.receive()) is None:
            pass
        return self.decode(answer)


class Crowd:
    """Connections to the leaders of a topic's partitions, one partition each. Close it after use."""

    def __init__(self, settings: Mapping[str, str], topic: str, timeout_s: float = 60) -> None:
        self._settings, self._topic, self._timeout_s = settings, topic, timeout_s
        protocol = settings.get("security.protocol", "").upper()
        self._mechanism = None
        if protocol.startswith("SASL"):
            self._mechanism = settings.get("sasl.mechanism") or settings.get("sasl.mechanisms")
            if self._mechanism not in _MECHANISMS:
                reason = f"this measurement logs in only with {', '.join(_MECHANISMS)} or a certificate"
                raise ClientFailed(reason, FailureKind.SETTINGS)
        self._links: list[_Link] = []
        with self._failures():
            self._tls = tls_context(settings) if protocol.endswith("SSL") else None
            link = self._bootstrap()
            with link.socket:
                self._describe(link)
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
        with self._failures():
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
                        link.good = self._checked(link, answer)
                    if now < end:
                        link.send(now)
                    else:
                        active -= 1
        return durations

    def _checked(self, link: _Link, answer: bytes) -> bytes:
        """Raise the error in an answer, or return the part of it that every good answer repeats."""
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
            except (ValueError, OSError):
                reason = f"{count} connections need a higher limit of open files (ulimit -n)"
                raise ClientFailed(reason, FailureKind.INVALID) from None
        with self._failures():
            for number in range(count):
                link = self._connect(*self._leaders[number % len(requests)])
                self._links.append(link)
                link.prepare(api, self._versions[api], requests[number % len(requests)])
                link.socket.setblocking(False)
                self._selector.register(link.socket, selectors.EVENT_READ, link)

    def _bootstrap(self) -> _Link:
        *others, last = (
            _address(text) for text in self._settings["bootstrap.servers"].replace(",", " ").split()
        )
        for address in others:
            with suppress(OSError):
                return self._connect(*address)
        return self._connect(*last)

    def _describe(self, link: _Link) -> None:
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

    def _connect(self, host: str, port: int) -> _Link:
        link = _Link(socket.create_connection((host, port), self._timeout_s))
        try:
            link.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._tls is not None:
                link.socket = self._tls.wrap_socket(link.socket, server_hostname=host)
            # Wait for a response, which proves that the broker accepted the socket, so its backlog cannot
            # overflow.
            link.prepare(ApiKey.API_VERSIONS, 0, m.ApiVersionsRequest())
            link.send(0)
            while link.receive() is None:
                pass
            if self._mechanism is not None:
                self._log_in(link, self._mechanism)
        except (OSError, ProtocolError, ClientFailed):
            link.socket.close()
            raise
        return link

    def _log_in(self, link: _Link, mechanism: str) -> None:
        def step(message: bytes) -> bytes:
            answer = link.call(ApiKey.SASL_AUTHENTICATE, 1, m.SaslAuthenticateRequest(auth_bytes=message))
            if answer.error_code:
                raise ClientFailed(answer.error_message or "the login failed", FailureKind.AUTHENTICATION)
            return bytes(answer.auth_bytes)

        user, password = self._settings["sasl.username"], self._settings["sasl.password"]
        if link.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism=mechanism)).error_code:
            raise ClientFailed(f"the broker does not offer {mechanism}", FailureKind.AUTHENTICATION)
        if mechanism == "PLAIN":
            step(f"\0{user}\0{password}".encode())
            return
        first = scram.client_first(user, secrets.token_hex(16))
        challenge = scram.parse_server_first(step(first.message), first)
        final, expected = scram.client_final(scram.ScramMechanism(mechanism), password, first, challenge)
        scram.verify_server_final(step(final), expected)

    @contextmanager
    def _failures(self) -> Iterator[None]:
        try:
            yield
        except ssl.SSLCertVerificationError as error:
            raise ClientFailed(str(error), FailureKind.TLS) from None
        except ProtocolError as error:
            raise ClientFailed(f"the broker's answer is wrong: {error}", FailureKind.OTHER) from None
        except OSError as error:
            reason = f"with {len(self._links)} connections open: {error}"
            if isinstance(error, TimeoutError):
                raise ClientFailed(reason, FailureKind.TIMEOUT) from None
            raise ClientFailed(
                f"{reason}; see the broker's limits for connections", FailureKind.UNREACHABLE
            ) from None


def _address(text: str) -> tuple[str, int]:
    text = text.rpartition("://")[2]
    host, _, port = text.rpartition(":")
    return (host.strip("[]"), int(port)) if port.isdecimal() else (text.strip("[]"), 9092)
