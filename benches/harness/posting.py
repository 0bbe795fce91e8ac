"""Clients that repeat prepared requests on kept connections, each with one request in flight.

They write bytes to a socket and hardly parse the answer, so that they leave the cores to the broker.
"""

from __future__ import annotations

import itertools
import re
import socket
import ssl
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from urllib.parse import urlsplit

from rivven.protocol.api import ApiKey
from rivven.protocol.codec import parse_response, parse_response_header
from tests.conformance.wire import TIMEOUT_S, Wire
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection

CLIENTS = 8
PRODUCE_VERSION = 9
_LENGTH = re.compile(rb"(?i)\r\ncontent-length: (\d+)")

Exchange = Callable[[bytes], int]
"""Sends a request, and returns its answer's HTTP status, or its highest error code in Kafka's protocol."""

Repeat = Callable[[Sequence[bytes], float], Counter[int]]
"""All clients repeat these requests for so many seconds. Returns how often each outcome came."""


def http_request(method: str, target: str, token: str, content_type: str, body: bytes) -> bytes:
    """A request with the headers that curl sends."""
    lines = [
        f"{method} {target} HTTP/1.1",
        "Host: localhost",
        "User-Agent: bench",
        "Accept: */*",
        f"Authorization: Bearer {token}",
        f"Content-Type: {content_type}",
        f"Content-Length: {len(body)}",
    ]
    return "\r\n".join([*lines, "", ""]).encode() + body


@contextmanager
def over_http(broker: ShippedBroker) -> Iterator[Repeat]:
    """On the Admin API's port. A connection that the broker closes fails the measurement."""
    context = ssl.create_default_context(cafile=broker.pki.ca)
    address = "127.0.0.1", urlsplit(broker.admin_url()).port
    with ExitStack() as stack:
        exchanges = []
        for _ in range(CLIENTS):
            plain = socket.create_connection(address, TIMEOUT_S)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            secure = stack.enter_context(context.wrap_socket(plain, server_hostname="localhost"))
            exchanges.append(partial(_http_exchange, secure))
        yield partial(_repeat, exchanges)


@contextmanager
def over_kafka(connection: Connection) -> Iterator[Repeat]:
    with ExitStack() as stack:
        wires = [stack.enter_context(Wire(connection)) for _ in range(CLIENTS)]
        yield partial(_repeat, [partial(_produce_exchange, wire) for wire in wires])


def _http_exchange(secure: ssl.SSLSocket, request: bytes) -> int:
    secure.sendall(request)
    answer = b""
    while b"\r\n\r\n" not in answer:
        answer += _receive(secure)
    head, _, body = answer.partition(b"\r\n\r\n")
    length = _LENGTH.search(head)
    while length and len(body) < int(length[1]):
        body += _receive(secure)
    return int(head.split()[1])


def _receive(secure: ssl.SSLSocket) -> bytes:
    if not (data := secure.recv(1 << 16)):
        raise ConnectionError("the broker closed the connection")
    return data


def _produce_exchange(wire: Wire, request: bytes) -> int:
    wire.send_raw(request)
    answer = wire.receive_frame()
    _, position = parse_response_header(ApiKey.PRODUCE, PRODUCE_VERSION, answer)
    [topic] = parse_response(ApiKey.PRODUCE, PRODUCE_VERSION, answer, position).responses
    return max(partition.error_code for partition in topic.partition_responses)


def _repeat(exchanges: Sequence[Exchange], requests: Sequence[bytes], seconds: float) -> Counter[int]:
    end = time.monotonic() + seconds

    def client(place: int) -> Counter[int]:
        outcomes: Counter[int] = Counter()
        own = itertools.islice(itertools.cycle(requests), place, None)
        while not outcomes or time.monotonic() < end:
            outcomes[exchanges[place](next(own))] += 1
        return outcomes

    with ThreadPoolExecutor(len(exchanges)) as threads:
        return sum(threads.map(client, range(len(exchanges))), Counter())
