"""Deadlines and counts before authentication, on a broker whose limits are small enough to reach quickly."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Iterator

import pytest

from rivven.identity.connection_admission import UNAUTHENTICATED_SECONDS
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client
from tests.conformance.process import LogTail
from tests.conformance.wire import Closed, Refused
from tests.interop.logs import assert_logs
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account, Connection

PLAIN = "sasl_plaintext"
DEADLINE_S = 0.6
PER_ADDRESS, TOTAL = 8, 20
DRIPS = 160
"""One every 50 ms. They outlast `DEADLINE_S` by far, and end before the default deadlines."""

STEP_S = 2.5
"""A limit within which the client must get something done, even if the machine stalls."""

SETTINGS = {"connection.failed.authentication.delay.ms": 50}
EXTRA = {
    "limits": {
        "connection_timeout_secs": DEADLINE_S,
        "handshake_timeout_secs": DEADLINE_S,
    }
}


@pytest.fixture(scope="module")
def patient(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShippedBroker]:
    """A broker with few places and the default deadlines, which close nothing during a test."""
    places = {"limits": {"max_connections_per_ip": PER_ADDRESS, "max_connections": TOTAL}}
    directory = tmp_path_factory.mktemp("patient")
    made = ShippedBroker(directory, settings=SETTINGS, protocols=("sasl_ssl", PLAIN), extra=places)
    with made.unharmed():
        yield made


def connect(connection: Connection, source: str = "127.0.0.1") -> socket.socket:
    host, _, port = connection.bootstrap.rpartition(":")
    sock = socket.create_connection((host, int(port)), timeout=10, source_address=(source, 0))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def is_open(sock: socket.socket, seconds: float = 0.1) -> bool:
    sock.settimeout(seconds)
    try:
        return sock.recv(1) != b""
    except TimeoutError:
        return True
    except ConnectionError:
        return False


@contextlib.contextmanager
def lasts_until_the_deadline() -> Iterator[None]:
    """Enter this before connecting, because the broker counts from its accept."""
    started = time.monotonic()
    yield
    assert time.monotonic() - started > DEADLINE_S * 0.9


def drip_until_closed(sock: socket.socket, drip: bytes) -> None:
    """Send one byte of `drip` every 50 ms until the broker closes."""
    sock.settimeout(0.05)
    for index in range(DRIPS):
        try:
            if sock.recv(1) == b"":
                break
        except TimeoutError:
            with contextlib.suppress(ConnectionError):
                sock.sendall(drip[index : index + 1])
        except ConnectionError:
            break
    else:
        pytest.fail("still open")


@pytest.mark.medium
def test_slow_loris_connection_is_closed_at_the_login_deadline(
    broker: ShippedBroker, plain: Connection
) -> None:
    log = LogTail(broker)
    with lasts_until_the_deadline(), connect(plain) as sock:
        drip_until_closed(sock, bytes.fromhex("00000100") + bytes(DRIPS))
    log.wait_for("not authenticated in time")
    assert len(log.lines("rivven.server")) == 1


@pytest.mark.medium
def test_answered_requests_do_not_extend_the_login_deadline(plain: Connection) -> None:
    started = time.monotonic()
    with lasts_until_the_deadline(), Client(plain, login=False) as client, pytest.raises(Closed):
        while time.monotonic() - started < 10:
            client.call(ApiKey.API_VERSIONS, 0, m.ApiVersionsRequest())
            time.sleep(0.05)


@pytest.mark.medium
@pytest.mark.parametrize(
    "hello", [b"", b"\x16\x03\x01\x02\x00\x01\x00" + bytes(500)], ids=["silent", "a slow hello"]
)
def test_a_half_open_tls_handshake_is_closed_by_the_deadline(broker: ShippedBroker, hello: bytes) -> None:
    log = LogTail(broker)
    with lasts_until_the_deadline(), connect(broker.connection("sasl_ssl")) as sock:
        drip_until_closed(sock, hello)
    log.wait_for("TLS handshake took too long")


@pytest.mark.slow
def test_tls_connection_without_a_login_is_closed_at_the_login_deadline(own_directory) -> None:
    broker = ShippedBroker(own_directory, extra={"limits": {"connection_timeout_secs": STEP_S}})
    with broker, Client(broker.connection(), login=False) as client:
        assert client.is_closed(), "it is open as if the deadline were the default of 30 s"


@pytest.mark.medium
def test_silent_connection_is_closed_as_idle_unless_it_waits_for_a_response(own_directory) -> None:
    broker = ShippedBroker(own_directory, extra={"limits": {"idle_timeout_secs": STEP_S}})
    with broker, Client(broker.connection()) as idle, Client(broker.connection()) as waiting:
        topic = waiting.create_topic()
        entry = waiting.fetch(topic, 0, max_wait_ms=int(STEP_S * 1000) + 1000)
        assert (entry.error_code, bytes(entry.records)) == (0, b"")
        assert idle.is_closed()
        assert_logs(broker, "idle")


def test_more_connections_than_one_address_may_hold_are_refused(patient: ShippedBroker) -> None:
    plain = patient.connection(PLAIN)
    wait_for_connections(patient, 0)
    log = LogTail(patient)
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(connect(plain)) for _ in range(PER_ADDRESS)]
        with connect(plain) as one_more:
            assert not is_open(one_more, 5)
        assert all(is_open(sock, 0.01) for sock in held)
        line = log.wait_for("refused 127.0.0.1")
        assert "limits.max_connections_per_ip" in line
        with connect(plain, "127.0.0.2") as elsewhere:
            wait_for_connections(patient, PER_ADDRESS + 1)
            assert is_open(elsewhere, 0.05)
        held[0].close()
        wait_for_connections(patient, PER_ADDRESS - 1)
        with Client(plain) as again:
            assert again.metadata().brokers
        assert all(is_open(sock, 0.01) for sock in held[1:]), "it got the place that became free"


def test_more_connections_than_the_broker_may_hold_are_refused(patient: ShippedBroker) -> None:
    plain = patient.connection(PLAIN)
    wait_for_connections(patient, 0)
    log = LogTail(patient)
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(connect(plain, f"127.0.1.{index % 4 + 1}")) for index in range(TOTAL)]
        with connect(plain, "127.0.2.1") as one_more:
            assert not is_open(one_more, 5)
        assert all(is_open(sock, 0.01) for sock in held)
        assert "limits.max_connections" in log.wait_for("refused 127.0.2.1")
    wait_for_connections(patient, 0)
    with Client(plain) as client:
        assert client.metadata().brokers


@pytest.mark.medium
def test_connections_that_never_log_in_do_not_lock_out_other_clients(patient: ShippedBroker) -> None:
    """Where they may stay for half a minute, as they may by default."""
    wait_for_connections(patient, 0)
    with contextlib.ExitStack() as stack:
        way_in = patient.connection()
        same = [stack.enter_context(connect(way_in)) for _ in range(PER_ADDRESS)]
        wait_for_connections(patient, PER_ADDRESS)
        time.sleep(UNAUTHENTICATED_SECONDS + 0.1)
        with Client(way_in) as client:
            assert client.metadata().brokers
            assert sum(is_open(sock, 0.01) for sock in same) == PER_ADDRESS - 1
            others = [f"127.0.1.{index % 4 + 1}" for index in range(TOTAL - PER_ADDRESS)]
            held = [stack.enter_context(connect(way_in, source)) for source in others]
            time.sleep(UNAUTHENTICATED_SECONDS + 0.1)
            stack.enter_context(connect(way_in, "127.0.2.1"))
            assert client.metadata().brokers, "who has logged in stays"
            assert all(is_open(sock, 0.01) for sock in held), "the oldest went first"


def wait_for_connections(broker: ShippedBroker, count: int) -> None:
    """Wait until the broker counts exactly so many open connections."""
    broker.until(lambda: broker.metric("rivven_connections", required=False) == count, 20)


@pytest.mark.medium
def test_repeated_wrong_passwords_are_answered_ever_more_slowly(patient: ShippedBroker) -> None:
    """The refusal is held back, longer after each failure of the same address; nobody else waits."""
    plain = patient.connection(PLAIN)
    wait_for_connections(patient, 0)
    times = []
    for _ in range(4):
        with Client(plain, login=False) as client:
            started = time.monotonic()
            with pytest.raises(Refused):
                client.login(Account("admin", "guess"))
            times.append(time.monotonic() - started)
    assert times[0] >= 0.05
    assert times[3] >= 0.35, times
