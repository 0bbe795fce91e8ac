"""The slowest request of an ordinary client, while others hold up their own connections."""

from __future__ import annotations

import contextlib
import threading
import time
from pathlib import Path

from benches.scenarios.budgets.timing import Cases, seconds_of
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from tests.conformance.bearer import LISTENER
from tests.conformance.client import Client, batch, fetch_request, produce_request
from tests.conformance.settings import set_quotas
from tests.conformance.wire import Closed, Refused, frame
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection

ROUND_TRIP_S = 1.0
LOGIN_S = 2.0
"""Half of the longest delay of a failed login, which a right password must not get."""

MIB = 1 << 20
LIMITS = {"response_memory_bytes": 64 * MIB, "request_memory_bytes": 40 * MIB, "max_batch_size": 20 * MIB}
"""So little memory that the neighbours would use it up."""

STALLED, GUESSERS = 100, 24
QUOTA_BYTES = 100_000


def cases(directory: Path) -> Cases:
    listeners = [
        LISTENER | {"sasl": ["SCRAM-SHA-256", "PLAIN"]},
        {"name": "sasl_plaintext", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"},
    ]
    broker = ShippedBroker(directory, extra={"listeners": listeners, "limits": LIMITS})
    with broker, Client(broker.connection("sasl_plaintext")) as client:
        plain = broker.connection("sasl_plaintext")
        neighbours = {
            "a fetch that waits": _beside_a_long_poll,
            f"{STALLED} consumers that do not read": _beside_stalled_consumers,
            "a slow sender of 12 MiB": _beside_a_slow_sender,
            "a throttled producer": _beside_a_throttled_producer,
        }
        for name, beside in neighbours.items():
            yield f"produce and fetch beside {name}", beside(client, plain), ROUND_TRIP_S
        victim = broker.connection(account=client.create_user())
        for mechanism in ("SCRAM-SHA-256", "PLAIN"):
            slowest = _login_beside_guesses(victim.with_mechanism(mechanism))
            yield f"login beside {GUESSERS} guessers at its address, {mechanism}", slowest, LOGIN_S


def _slowest_round_trip(client: Client, count: int = 50) -> float:
    topic = client.create_topic()

    def round_trip() -> None:
        assert client.fetch(topic, client.produced(topic, b"v")).records

    return max(seconds_of(round_trip) for _ in range(count))


def _beside_a_long_poll(client: Client, plain: Connection) -> float:
    with Client(plain) as waiting:
        waiting.send(ApiKey.FETCH, 12, fetch_request(client.create_topic(), 0, max_wait_ms=60_000))
        return _slowest_round_trip(client)


def _beside_stalled_consumers(client: Client, plain: Connection) -> float:
    topic = client.create_topic()
    for _ in range(60):
        client.produced(topic, bytes(1_000_000))
    with contextlib.ExitStack() as stack:
        for _ in range(STALLED):
            stalled = stack.enter_context(Client(plain, receive_buffer=4096))
            stalled.send(ApiKey.FETCH, 12, fetch_request(topic, 0))
        return _slowest_round_trip(client)


def _beside_a_slow_sender(client: Client, plain: Connection) -> float:
    topic = client.create_topic(max_message_bytes=str(16 * MIB))
    whole = frame(ApiKey.PRODUCE, 9, produce_request(topic, batch(bytes(12 * MIB))))
    times = []
    with Client(plain) as sender:
        for start in range(0, len(whole), MIB):
            sender.send_raw(whole[start : start + MIB])
            times.append(_slowest_round_trip(client, 3))
    return max(times)


def _beside_a_throttled_producer(client: Client, plain: Connection) -> float:
    user, topic = client.create_user(), client.create_topic()
    client.allow(user.user, Operation.WRITE, ResourceType.TOPIC, topic)
    set_quotas(client, (("user", user.user),), producer_byte_rate=QUOTA_BYTES)
    with Client(plain.as_user(user)) as noisy:
        answer = noisy.call(ApiKey.PRODUCE, 9, produce_request(topic, batch(bytes(5 * QUOTA_BYTES))))
        assert answer.throttle_time_ms > 1000 * ROUND_TRIP_S
        noisy.send(ApiKey.PRODUCE, 9, produce_request(topic, batch(b"waits")))
        return _slowest_round_trip(client)


def _login_beside_guesses(victim: Connection) -> float:
    over = threading.Event()

    def guess() -> None:
        while not over.is_set():
            with contextlib.suppress(Refused, Closed, OSError):
                Client(victim.with_password("a guess"))

    threads = [threading.Thread(target=guess) for _ in range(GUESSERS)]
    for thread in threads:
        thread.start()
    try:
        time.sleep(0.5)
        return max(seconds_of(lambda: Client(victim).close()) for _ in range(10))
    finally:
        over.set()
        for thread in threads:
            thread.join()
