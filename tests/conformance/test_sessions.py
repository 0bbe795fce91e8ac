"""Sessions that end (KIP-368): renewed on the live connection, closed when they are over."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from rivven.errors import ErrorCode
from tests.conformance.client import Client
from tests.conformance.process import LOG_SECONDS_MAX, LogTail
from tests.conformance.wire import Refused
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection
from tests.shipped.waiting import until

LIFETIME_S = 4.0
"""Four renewals outlast it, and each of them may be more than two seconds late."""
ROUNDING_MS = 2

SETTINGS = {
    "connection.failed.authentication.delay.ms": 0,
    "connections.max.reauth.ms": int(LIFETIME_S * 1000),
}


@pytest.mark.slow
def test_sasl_session_is_reauthenticated_on_the_live_connection(plain: Connection) -> None:
    assert plain.account is not None
    with Client(plain) as client:
        assert 3000 < client.session_lifetime_ms <= LIFETIME_S * 1000
        for _ in range(4):
            time.sleep(1.05)
            client.login(plain.account)
            assert 3000 < client.session_lifetime_ms <= LIFETIME_S * 1000
            assert client.metadata().brokers


@pytest.mark.medium
def test_connection_closes_when_its_sasl_session_expires(broker: ShippedBroker, plain: Connection) -> None:
    """Three connections wait for their ends at the same time."""
    log = LogTail(broker)
    with ThreadPoolExecutor() as pool:
        idle = [pool.submit(closes_even_if_nothing_is_asked, plain, handshake) for handshake in (0, 1)]
        closes_after_answering_what_was_begun(plain)
        for outcome in idle:
            outcome.result()
    until(lambda: len(log.lines("session expired")) >= 3, LOG_SECONDS_MAX, log.lines)


def closes_even_if_nothing_is_asked(plain: Connection, handshake: int) -> None:
    assert plain.account is not None
    with Client(plain, login=False) as client:
        started = time.monotonic()
        client.login(plain.account, handshake=handshake)
        assert client.is_closed()
        # A lifetime is shortened by up to a tenth, and a client with bare tokens is not told by how much.
        lifetime_ms = client.session_lifetime_ms if handshake else LIFETIME_S * 900
        assert (time.monotonic() - started) * 1000 > lifetime_ms - ROUNDING_MS


def closes_after_answering_what_was_begun(plain: Connection) -> None:
    with Client(plain) as client:
        topic = client.create_topic()
    with Client(plain) as client:
        entry = client.fetch(topic, 0, max_wait_ms=int(LIFETIME_S * 1000) + 300)
        assert entry.error_code == 0
        assert client.is_closed()


def test_second_reauthentication_within_a_second_is_refused_but_keeps_the_session(plain: Connection) -> None:
    assert plain.account is not None
    with Client(plain) as client:
        began = time.monotonic()
        with pytest.raises(Refused) as refused:
            for earlier in range(30):
                client.login(plain.account)
                assert time.monotonic() - began > earlier * 0.999, "only a stall lets another renewal pass"
        assert refused.value.code == ErrorCode.ILLEGAL_SASL_STATE
        assert client.metadata().brokers


@pytest.mark.medium
def test_session_without_expiry_cannot_be_reauthenticated(own_directory: Path) -> None:
    with ShippedBroker(own_directory, settings={"connections.max.reauth.ms": 0}) as broker:
        connection = broker.connection()
        assert connection.account is not None
        with Client(connection) as client:
            assert client.session_lifetime_ms == 0
            with pytest.raises(Refused) as refused:
                client.login(connection.account)
            assert refused.value.code == ErrorCode.ILLEGAL_SASL_STATE
            assert client.metadata().brokers
        assert broker.stop() == 0


def test_reauthentication_as_another_user_or_mechanism_closes_the_connection(plain: Connection) -> None:
    assert plain.account is not None
    with Client(plain) as client:
        other = client.create_user()
    with Client(plain) as client:
        with pytest.raises(Refused) as refused:
            client.login(other)
        assert refused.value.code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert client.is_closed()
    with Client(plain) as client:
        with pytest.raises(Refused) as refused:
            client.login(plain.account, "SCRAM-SHA-512")
        assert refused.value.code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert client.is_closed()
