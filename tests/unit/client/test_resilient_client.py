"""What `ResilientClient` promises about each kind of call, on a clock that moves only when somebody waits."""

import asyncio
import inspect
import random
import socket
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from types import SimpleNamespace

import pybreaker
import pytest
import tenacity

from rivven_client import (
    TEXT,
    CircuitOpen,
    ClientFailed,
    NotAllowed,
    OutcomeUnknown,
    Refused,
    Unavailable,
    connection,
    resilience,
    resilient,
    sync,
)
from rivven_client.admin import topics
from rivven_client.failures import FailureKind, NoQuorum
from rivven_client.resilient import Stats

READS = """
    audit audit_report bridge_consents bridge_status bridges check_schema cluster compatibility
    data_rule_history data_rules deleted_topics erasure erasure_certificate erasure_key erasures explain
    export_bridge_source exports find_certified_records find_records group group_settings groupings groups
    imports issuers keys namespace namespaces policies quotas rbac_policies remaining_rights remote_status
    revocations roles rules schema schema_by_id schema_versions sources subjects tenant tenant_usage tenants
    tokens topic topics transform_assignments transform_logs transforms try_data_rules unheard_nodes
    user_rights users verify_remote wasm_key wasm_module_bytes wasm_modules wasm_revocations wasm_vendors
    whoami
"""
"""The calls of `admin` that are safe to repeat."""


class Service:
    """A program with one client. The test says how each attempt of a call ends, and sees what was tried."""

    def __init__(self, module, login, patch):
        self.module, self.login, self.now = module, login, 0.0
        self.outcomes, self.timeouts, self.waits, self.closed = [], [], [], []
        clock = SimpleNamespace(monotonic=lambda: self.now, sleep=self.sleep)
        dates = SimpleNamespace(now=lambda _: datetime(2030, 1, 1, tzinfo=UTC) + timedelta(seconds=self.now))
        for user in (connection, tenacity, tenacity.nap):
            patch.setattr(user, "time", clock)
        for user in (resilience, pybreaker):
            patch.setattr(user, "datetime", dates)
        patch.setattr(tenacity.wait, "random", random.Random(1))
        for request in ("list_topics", "delete_topic"):
            patch.setattr(topics, request, self.attempt)
        patch.setattr(module, "Producer", self.producer)
        patch.setattr(module, "Consumer", lambda *_, **options: options)

    def start(self, **options):
        self.client = self.module.ResilientClient(**self.login, **options)
        return self.client

    def producer(self, **options):
        self.producer_options = options
        send, close = self.attempt, partial(self.closed.append, "producer")
        return SimpleNamespace(
            send=send if self.module is sync else partial(awaited, send),
            close=close if self.module is sync else partial(awaited, close),
        )

    def sleep(self, seconds):
        self.waits.append(seconds)
        self.now += seconds

    def attempt(self, *given, **named):
        """Takes the next outcome: an error, a function to call, or None. The last one repeats."""
        self.arguments = given, named
        self.timeouts.append(self.client._core.admin.connection.timeout_s)
        outcome = self.outcomes.pop(0) if len(self.outcomes) > 1 else self.outcomes[0]
        if isinstance(outcome, type):
            raise outcome("as the test says")
        return outcome() if outcome else "answer"

    def time_out(self):
        self.now += self.timeouts[-1]
        raise Unavailable("no answer", FailureKind.TIMEOUT)

    def call(self, kind, *outcomes):
        """Returns the number of attempts, and the class of the error if there is one."""
        self.outcomes, before, admin = list(outcomes or [None]), len(self.timeouts), self.client.admin
        calls = {"read": admin.topics, "change": partial(admin.delete_topic, "t")}
        try:
            finish(calls.get(kind, partial(self.client.send, "t", b"x"))())
        except ClientFailed as failure:
            return len(self.timeouts) - before, type(failure)
        return len(self.timeouts) - before, None


async def awaited(function, /, *given, **named):
    return function(*given, **named)


def finish(result):
    """Runs a coroutine that never waits, also within another one."""
    if not inspect.iscoroutine(result):
        return result
    with pytest.raises(StopIteration) as end:
        result.send(None)
    return end.value.value


@pytest.fixture
def login():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        yield {"servers": address, "admin_url": f"http://{address}", "tls": False}


@pytest.fixture(params=[sync, resilient], ids=["blocking", "asyncio"])
def service(request, login, monkeypatch):
    monkeypatch.setattr(asyncio, "to_thread", awaited)
    return Service(request.param, login, monkeypatch)


def test_every_call_of_admin_is_guarded_and_only_the_reads_are_retried(service):
    admin = service.start().admin
    service.client._core.admin.read = lambda call: "read"
    service.client._core.admin.change = lambda call: "change"
    names = {name for name, _ in inspect.getmembers(type(admin), inspect.isfunction) if name[0] != "_"}
    kinds = {name: finish(getattr(admin, name)()) for name in names - {"close", "read", "change"}}
    assert {name for name, kind in kinds.items() if kind != "change"} == set(READS.split())
    assert set(kinds.values()) == {"read", "change"}


@pytest.mark.parametrize(
    ("options", "deadline"), [({}, 30), ({"deadline_s": 17}, 17), ({"deadline_s": 4}, 4)]
)
def test_read_is_tried_for_ten_seconds_at_a_time_and_ends_at_the_deadline(service, options, deadline):
    service.start(**options)
    assert service.call("read", service.time_out) == (deadline // 10 + (deadline % 10 > 0), Unavailable)
    assert service.timeouts[0] == min(deadline, 10)
    assert service.now == pytest.approx(deadline)


def test_read_does_not_wait_for_a_retry_beyond_the_deadline(service):
    service.start(deadline_s=2, failures_max=100)
    attempts, _ = service.call("read", Unavailable)
    assert 1 < attempts < 11
    assert service.now < 2
    assert service.client.stats().repeats == attempts - 1


@pytest.mark.parametrize("kind", ["read", "change"])
def test_requests_of_one_call_share_its_deadline_and_the_next_call_has_a_new_one(service, kind):
    admin, left = service.start(deadline_s=14)._core.admin, []

    def requests():
        for seconds in (9, 60):
            service.now += seconds
            left.extend([admin.connection.timeout_s, admin.api._timeout_s])

    assert service.call(kind, requests) == (1, None)
    assert left == [5, 5, connection.POLL_S, connection.POLL_S]
    assert admin.connection.timeout_s == 10


@pytest.mark.parametrize(
    ("options", "deadline", "tolerated"),
    [({}, 30, 30), ({"deadline_s": 7}, 7, 7), ({"unreachable_after_s": 3}, 30, 3)],
)
def test_sends_get_the_deadline_and_consumers_tolerate_an_outage_for_as_long(
    service, options, deadline, tolerated
):
    client = service.start(**options)
    assert service.producer_options["delivery_timeout_s"] == deadline
    assert client.consumer("t")["unreachable_after_s"] == tolerated
    assert client.consumer("t", unreachable_after_s=1)["unreachable_after_s"] == 1


def test_librdkafka_retries_a_send_without_duplicates_until_the_deadline(login, monkeypatch):
    made, create = [], connection.create_client
    monkeypatch.setattr(
        connection, "create_client", lambda kind, settings: made.append(settings) or create(kind, settings)
    )
    sync.ResilientClient(deadline_s=7, **login).close()
    assert [(each["enable.idempotence"], each["message.timeout.ms"]) for each in made] == [(True, 7000)]


def test_producer_consumers_and_admin_share_the_login_and_the_payloads(service, monkeypatch):
    monkeypatch.setattr(resilient, "check_options", lambda *_: None)
    shared = {"auth": ("ann", "secret"), "payloads": object()}
    client = service.start(values=TEXT, **shared)
    own = {"group": "g", "values": TEXT, "on_assigned": print, "on_revoked": repr}
    assert client.consumer("t", **own).items() >= (service.login | shared | own).items()
    assert client.consumer("t", payloads=None)["payloads"] is None
    assert service.producer_options.items() >= (service.login | shared | {"values": TEXT}).items()
    assert client._core.admin.connection.profile.settings["sasl.username"] == "ann"


def test_send_passes_the_whole_record_on_and_close_ends_producer_and_admin(service):
    client, service.outcomes = service.start(), [None]
    record = {"key": "k", "headers": {"h": b"1"}, "partition": 2, "timestamp_ms": 3, "delay": 4}
    assert finish(client.send("t", b"x", **record)) == "answer"
    assert service.arguments == (("t", b"x"), record)
    client._core.admin.connection.close = partial(service.closed.append, "admin")
    finish(client.close())
    assert service.closed == ["producer", "admin"]


@pytest.mark.parametrize("failure", [Unavailable, OutcomeUnknown, Refused, NotAllowed, ClientFailed])
def test_only_an_unanswered_read_is_retried(service, failure):
    client, unanswered = service.start(), failure in (Unavailable, OutcomeUnknown)
    assert service.call("read", failure, None) == ((2, None) if unanswered else (1, failure))
    assert service.call("change", failure, None) == service.call("send", failure, None) == (1, failure)
    assert client.stats().repeats == unanswered


@pytest.mark.parametrize(
    ("lost", "answered", "failure"),
    [(Unavailable, False, Unavailable), (Unavailable, True, OutcomeUnknown), (NoQuorum, True, NoQuorum)],
)
def test_change_that_may_have_reached_a_broker_has_an_unknown_outcome(service, lost, answered, failure):
    def lose():
        raise lost("the connection ended", FailureKind.UNREACHABLE)

    service.start()._core.admin.connection.answered = answered
    assert service.call("change", lose) == (1, failure)


def test_waits_between_retries_are_random_and_double_up_to_five_seconds(service):
    for _ in range(8):
        service.start(deadline_s=1000, failures_max=100)
        assert service.call("read", Unavailable) == (11, Unavailable)
    for retry in range(10):
        waits, longest = service.waits[retry::10], min(0.1 * 2**retry, 5)
        assert min(waits) < longest * 0.6 < max(waits) <= longest


def test_ten_answers_earn_one_retry_and_at_most_ten_are_saved_up(service):
    service.start(deadline_s=1000, failures_max=100)
    for answers, retries in [(30, 10), (0, 0), (9, 0), (2, 1), (20, 2)]:
        for index in range(answers):
            service.call("send", Refused if index % 2 else None)
        assert service.call("read", Unavailable) == (1 + retries, Unavailable)
    assert service.client.stats().repeats == 13


@pytest.mark.parametrize("kind", ["send", "change"])
@pytest.mark.parametrize(("options", "most"), [({}, 5), ({"failures_max": 2}, 2)])
def test_unanswered_calls_in_a_row_open_the_circuit_for_every_kind_of_call(service, kind, options, most):
    client = service.start(**options)
    for answer in (None, Refused, NotAllowed):
        for _ in range(most - 1):
            service.call(kind, Unavailable)
        assert service.call(kind, answer) == (1, answer)
    for index in range(most):
        assert client.stats().circuit == "closed"
        service.call(kind, OutcomeUnknown if index % 2 else Unavailable)
    assert client.stats().circuit == "open"
    assert [service.call(each) for each in ("send", "change", "read")] == [(0, CircuitOpen)] * 3
    assert (service.waits, client.stats().repeats) == ([], 0)


def test_read_counts_once_however_often_it_is_retried(service):
    client = service.start(deadline_s=1000)
    assert service.call("read", Unavailable) == (11, Unavailable)
    assert service.call("send") == (1, None)
    for _ in range(5):
        assert client.stats().circuit == "closed"
        assert service.call("read", Unavailable) == (1, Unavailable)
    assert service.call("send") == (0, CircuitOpen)


def test_read_is_not_retried_once_other_calls_have_opened_the_circuit(service):
    def fail_beside_a_send():
        service.call("send", Unavailable)
        raise Unavailable("down")

    client = service.start(failures_max=1)
    service.call("read", fail_beside_a_send)
    assert (client.stats().circuit, client.stats().repeats) == ("open", 0)


def test_read_that_probes_an_open_circuit_is_not_retried(service):
    service.start(failures_max=1)
    service.call("send", Unavailable)
    service.now += 11
    assert service.call("read", Unavailable) == (1, Unavailable)


@pytest.mark.parametrize(("options", "open_s"), [({}, 10), ({"open_s": 3}, 3)])
@pytest.mark.parametrize("answer", [None, Refused])
def test_open_circuit_lets_one_call_probe_after_each_pause_until_one_is_answered(
    service, options, open_s, answer
):
    client, beside = service.start(failures_max=1, **options), []

    def probe():
        beside.extend(service.call(kind) for kind in ("send", "change"))
        assert client.stats().circuit == "half-open"
        raise Unavailable("still down")

    service.call("send", Unavailable)
    for outcome, failure in [(probe, Unavailable), (answer, answer)]:
        service.now += open_s - 0.125
        assert service.call("send") == (0, CircuitOpen)
        service.now += 0.25
        assert service.call("send", outcome) == (1, failure)
    assert beside == [(0, CircuitOpen)] * 2
    assert client.stats().circuit == "closed"


def test_cancelled_probe_leaves_the_circuit_open_and_lets_the_next_call_probe(service):
    client = service.start(failures_max=1)
    service.call("send", Unavailable)
    service.now += 11
    with suppress(asyncio.CancelledError):
        service.call("send", asyncio.CancelledError)
    assert (client.stats().circuit, client.stats().unanswered) == ("open", 0)
    assert service.call("send") == (1, None)


def test_stats_count_each_send_once_by_its_outcome(service):
    client, during = service.start(failures_max=3), []
    service.call("send", lambda: during.append(client.stats()))
    service.call("read")
    for failure in (Refused, OutcomeUnknown, OutcomeUnknown, Unavailable, None):
        service.call("send", failure)
    assert during == [Stats(unanswered=1)]
    assert client.stats() == Stats(sent=1, failed=3, unknown=2, circuit="open")


@pytest.mark.parametrize("tracing", [True, False])
def test_headers_carry_the_trace_only_with_tracing_and_processing_continues_it(service, tracing):
    trace = pytest.importorskip("opentelemetry.trace")
    client, service.outcomes = service.start(**({"tracing": True} if tracing else {})), [None]
    sampled = trace.SpanContext(77, 88, is_remote=False, trace_flags=trace.TraceFlags(1))
    with trace.use_span(trace.NonRecordingSpan(sampled)):
        finish(client.send("t", b"x", headers=[("own", b"1")]))
    headers = service.arguments[1]["headers"]
    assert [name for name, _ in headers] == (["own", "traceparent"] if tracing else ["own"])
    with client.processing(SimpleNamespace(topic="t", headers=headers)):
        assert trace.get_current_span().get_span_context().trace_id == (77 if tracing else 0)
