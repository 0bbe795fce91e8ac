"""A shipped broker beside clients that vanish without closing their connections."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer

from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, fetch_request
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

SOCKETS = Path("/proc/net/tcp")
KEEPALIVE_TIMER = 2


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShippedBroker]:
    extra = {
        "limits": {"request_memory_bytes": 4 << 20, "max_batch_size": 2 << 20, "max_message_size": 1 << 20}
    }
    directory = tmp_path_factory.mktemp("stalled")
    with ShippedBroker(directory, protocols=("ssl",), extra=extra) as started:
        yield started


def address_of(text: str) -> tuple[str, int]:
    return "127.0.0.1", int(text.rpartition(":")[2])


def test_producer_writes_although_vanished_clients_have_reserved_all_request_memory(
    broker: ShippedBroker,
) -> None:
    connection = broker.connection("ssl")
    with Client(connection) as client:
        topic = client.create_topic()
    with contextlib.ExitStack() as vanished:
        for _ in range(40):
            plain = socket.create_connection(address_of(connection.bootstrap), 30)
            link = vanished.enter_context(
                connection.ssl_context().wrap_socket(plain, server_hostname="localhost")
            )
            link.sendall(struct.pack(">i", 1_000_000) + bytes(20_000))
        until(lambda: broker.metric("rivven_request_memory_bytes") >= 3_000_000)

        errors = []
        producer = Producer(connection.librdkafka(message_timeout_ms=40_000))
        producer.produce(topic, bytes(900_000), on_delivery=lambda error, _: errors.append(error))
        producer.flush(45)
        del producer
    assert errors == [None]
    assert "a request has stopped arriving" in broker.logged()


@pytest.mark.nightly
@pytest.mark.parametrize("protocol", ["plaintext", "ssl"])
def test_vanished_clients_with_filled_sockets_do_not_each_get_the_full_time(
    tmp_path: Path, protocol: str
) -> None:
    request_bytes = 2_500_000  # There is room for only one.
    limits = {"request_memory_bytes": 4 << 20, "max_batch_size": 3 << 20, "max_message_size": 3 << 20}
    with (
        ShippedBroker(tmp_path, protocols=(protocol,), extra={"limits": limits}) as broker,
        contextlib.ExitStack() as stack,
    ):
        connection = broker.connection(protocol)
        healthy, *vanished = (stack.enter_context(Client(connection)) for _ in range(11))
        topic = healthy.create_topic()
        for client in vanished:
            client.sock.sendall(struct.pack(">i", request_bytes) + bytes(100_000))

        errors = []
        producer = Producer(connection.librdkafka(message_max_bytes=3_000_000, message_timeout_ms=50_000))
        producer.produce(topic, bytes(request_bytes), on_delivery=lambda error, _: errors.append(error))
        producer.flush(55)
        del producer
        assert errors == [None]
        assert broker.logged().count("and has not resumed") > len(vanished) // 2


@pytest.mark.nightly
@pytest.mark.timeout(240)
@pytest.mark.parametrize("protocol", ["plaintext", "ssl"])
def test_consumers_that_do_not_read_lose_response_memory_and_a_slow_one_keeps_it(
    tmp_path: Path, protocol: str
) -> None:
    extra = {"limits": {"response_memory_bytes": 128 << 20}}
    with (
        ShippedBroker(tmp_path, protocols=(protocol,), extra=extra) as broker,
        contextlib.ExitStack() as stack,
    ):
        slow, *stalled = (stack.enter_context(Client(broker.connection(protocol))) for _ in range(8))
        topic = slow.create_topic()
        for _ in range(20):
            slow.produced(topic, bytes(1_000_000))
        for client in (slow, *stalled):
            client.send(
                ApiKey.FETCH, 12, fetch_request(topic, 0, max_bytes=32 << 20, partition_max_bytes=32 << 20)
            )
        missing = int.from_bytes(slow.sock.recv(4), "big")
        until(lambda: broker.metric("rivven_response_memory_bytes") > 64 << 20)

        def stalled_ones_were_closed() -> bool:
            nonlocal missing
            missing -= len(slow.sock.recv(8192))
            time.sleep(0.2)  # This sets the pace of the slow consumer.
            return "responses have not been read" in broker.logged()

        until(stalled_ones_were_closed, 120)
        until(lambda: broker.metric("rivven_response_memory_bytes") <= 64 << 20)
        while missing:
            received = len(slow.sock.recv(1 << 20))
            assert received, "the slow consumer was closed"
            missing -= received


def seconds_to_keepalive(client: socket.socket) -> float | None:
    """When the broker's end of this connection sends its next probe, or None if it plans none."""
    brokers_port, clients_port = client.getpeername()[1], client.getsockname()[1]
    for line in SOCKETS.read_text().splitlines()[1:]:
        _, local, remote, _, _, timer, *_ = line.split()
        if local.endswith(f":{brokers_port:04X}") and remote.endswith(f":{clients_port:04X}"):
            kind, ticks = (int(part, 16) for part in timer.split(":"))
            return ticks / os.sysconf("SC_CLK_TCK") if kind == KEEPALIVE_TIMER else None
    return None


@pytest.mark.skipif(not SOCKETS.exists(), reason="only Linux lists the timers of sockets")
@pytest.mark.parametrize("port", ["kafka", "admin", "metrics"])
def test_idle_connection_is_probed_within_a_minute(broker: ShippedBroker, port: str) -> None:
    address = broker.connection("ssl").bootstrap if port == "kafka" else broker.ready[port]
    with socket.create_connection(address_of(address), 30) as client:
        # Between the broker's calls of setsockopt, the timer has the system's two hours.
        assert until(lambda: 0 < (seconds_to_keepalive(client) or 0) <= 60, 30)
