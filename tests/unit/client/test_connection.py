"""Waiting for librdkafka in slices: a refused login is told at once, a slow answer is waited for."""

from __future__ import annotations

from concurrent.futures import Future
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer

from rivven_client.connection import SLICE_S_MAX, Connection, _create_client
from rivven_client.failures import ClientFailed, FailureKind, NotAllowed
from rivven_client.outages import RESTART_S, SLOW_LOGIN_S
from rivven_client.profile import Profile


class Silent:
    """A blocking client function without an answer; at its last call it gives `last`."""

    def __init__(self, calls: int, last: Exception | str) -> None:
        self.slices: list[float] = []
        self._calls, self._last = calls, last

    def __call__(self, *, timeout: float) -> str:
        self.slices.append(timeout)
        if len(self.slices) < self._calls:
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
        if isinstance(self._last, str):
            return self._last
        raise self._last


def connection(timeout_s: float = 15.0) -> Connection:
    return Connection(Profile("test", {"bootstrap.servers": "localhost:1"}), timeout_s)


def test_blocking_librdkafka_call_is_retried_with_doubling_timeouts_until_it_answers() -> None:
    silent = Silent(6, "answer")
    assert connection().call(silent) == "answer"
    assert silent.slices == [0.2, 0.4, 0.8, 1.6, 3.2, 6.4]


def test_no_single_librdkafka_wait_exceeds_the_overall_client_timeout() -> None:
    silent = Silent(2, "answer")
    assert connection(0.3).call(silent) == "answer"
    assert silent.slices == [0.2, 0.3]


@pytest.mark.parametrize("outage", [True, False])
def test_librdkafka_client_that_times_out_is_replaced(outage: bool) -> None:
    connected, unanswered = connection(), failed(KafkaError._TIMED_OUT)
    first = connected.admin()
    if outage:
        connected._on_error(KafkaError(KafkaError._ALL_BROKERS_DOWN))
    connected.refresh()
    assert connected.admin() is first
    with pytest.raises(ClientFailed):
        connected.result(unanswered)
    connected.refresh()
    assert connected.admin() is not first


@pytest.mark.parametrize(
    ("line", "is_fetch"),
    [
        ("Timed out FetchRequest in flight (after 60511ms, timeout #0)", True),
        (
            "Timed out FindCoordinatorRequest in flight (after 60008ms, timeout #0): "
            "possibly held back by preceeding FetchRequest with timeout in 491ms",
            True,
        ),
        ("Timed out OffsetFetchRequest in flight (after 60008ms, timeout #0)", False),
    ],
)
def test_fetch_that_times_out_or_holds_back_another_request_is_noted(line: str, is_fetch: bool) -> None:
    asked = connection()
    asked._on_log(5, "%s [%s] %s", "REQTMOUT", "consumer", f"[thrd:b:9092/1]: b:9092/1: {line}")
    assert asked.fetch_timed_out is is_fetch


def failed(code):
    future = Future()
    future.set_exception(KafkaException(KafkaError(code)))
    return future


def test_admin_read_is_retried_when_librdkafka_drops_its_broker_connection() -> None:
    answered = Future()
    answered.set_result("answer")
    futures = iter([failed(KafkaError._DESTROY_BROKER), answered])
    assert connection().read(lambda _: next(futures)) == "answer"
    futures = iter([failed(KafkaError.TOPIC_AUTHORIZATION_FAILED), answered])
    with pytest.raises(NotAllowed):
        connection().read(lambda _: next(futures))
    with pytest.raises(ClientFailed):
        connection(0.15).read(lambda _: failed(KafkaError._DESTROY_BROKER))


def test_librdkafka_error_other_than_a_timeout_ends_the_wait_at_once() -> None:
    refused = KafkaException(KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED))
    silent = Silent(1, refused)
    with pytest.raises(ClientFailed) as raised:
        connection().call(silent)
    assert raised.value.kind is FailureKind.DENIED
    assert len(silent.slices) == 1


def test_refused_login_fails_a_librdkafka_call_without_waiting_for_the_full_timeout() -> None:
    asked = connection()

    def refused(*, timeout: float) -> str:
        assert timeout < SLICE_S_MAX, "the first slice is short"
        asked._on_error(KafkaError(KafkaError._AUTHENTICATION, "invalid credentials"))
        raise KafkaException(KafkaError(KafkaError._TRANSPORT))

    with pytest.raises(ClientFailed, match="invalid credentials") as raised:
        asked.call(refused)
    assert raised.value.kind is FailureKind.AUTHENTICATION


def test_client_settings_error_names_a_missing_ca_file(tmp_path: Path) -> None:
    gone = tmp_path / "ca.crt"
    with pytest.raises(ClientFailed, match="the client settings are refused") as failed:
        _create_client(
            Producer,
            {"bootstrap.servers": "localhost", "security.protocol": "ssl", "ssl.ca.location": str(gone)},
        )
    assert f"ssl.ca.location: {gone}: no such file" in failed.value.reason
    assert failed.value.kind is FailureKind.SETTINGS


def test_sasl_settings_without_a_mechanism_are_refused_with_a_request_for_one() -> None:
    with pytest.raises(ClientFailed, match=r"sasl\.mechanism is missing"):
        _create_client(Producer, {"bootstrap.servers": "localhost", "security.protocol": "sasl_ssl"})


@pytest.mark.parametrize("cause", [KafkaError._TRANSPORT, KafkaError._TIMED_OUT])
def test_connection_lost_during_login_is_not_reported_as_refused_credentials(cause: int) -> None:
    asked = connection()
    asked._on_error(KafkaError(KafkaError._AUTHENTICATION, f"handshake failed: {KafkaError(cause).str()}"))
    assert asked.refusal() is None


@pytest.mark.parametrize(
    ("answer", "is_refusal"),
    [("the token cannot be checked now; try again", False), ('{"status":"invalid_token"}', True)],
)
def test_client_waits_longer_but_not_forever_while_its_jwt_cannot_be_checked(answer, is_refusal) -> None:
    connected = connection()
    outage = connected.outage

    def gives_up_after(seconds: float) -> bool:
        outage.note_disconnect()
        outage._confirmed = outage.since + seconds
        return outage.has_lasted_too_long(0)

    connected._on_error(KafkaError(KafkaError._AUTHENTICATION, f"SASL authentication error: {answer}"))
    assert isinstance(connected.refusal(), NotAllowed) == is_refusal
    assert ("identity provider" in connected.unreachable().hint) != is_refusal
    assert gives_up_after(RESTART_S + 1) == is_refusal
    assert gives_up_after(RESTART_S + SLOW_LOGIN_S + 1)
    outage.end()
    assert gives_up_after(RESTART_S + 1), "the next outage has another cause"
