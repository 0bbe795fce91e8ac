"""A shipped broker beside clients that vanish without closing their connections."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer

from tests.conformance.client import Client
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
        assert until(lambda: seconds_to_keepalive(client), 30) <= 60
