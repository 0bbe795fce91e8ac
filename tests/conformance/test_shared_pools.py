"""One user takes all that it can get of a pool, and another user is still served."""

from __future__ import annotations

import contextlib
import http.client
import os
import select
import signal
import ssl
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from rivven.api.fetch_sessions import SESSIONS_MAX
from rivven.errors import ErrorCode as E
from rivven.protocol.api import ApiKey
from rivven.records.record_checks import has_native_checks
from rivven.types import Operation, PatternType, ResourceType
from tests.conformance.client import Client, batch, fetch_request, produce_request
from tests.conformance.web import web_of
from tests.conformance.wire import Closed
from tests.shipped.dense_batches import many_headers, many_records
from tests.shipped.waiting import until
from tests.skips import NO_COMPILER

pytestmark = pytest.mark.slow

MIB = 1 << 20
CONNECTIONS = 40
SETTINGS = {"log.cleaner.backoff.ms": 100}
EXTRA = {
    "limits": {
        "max_connections_per_ip": CONNECTIONS,
        "request_memory_bytes": 4 * MIB,
        "max_batch_size": 2 * MIB,
    }
}


@pytest.fixture
def greedy(admin, plain):
    """The way in of a user who may write and read every topic whose name begins with `t`."""
    account = admin.create_user()
    for operation in Operation.WRITE, Operation.READ:
        admin.allow(account.user, operation, ResourceType.TOPIC, "t", pattern=PatternType.PREFIXED)
    return plain.as_user(account)


@pytest.fixture
def held():
    with contextlib.ExitStack() as stack:
        yield stack


def workers_of(broker):
    children = [Path(task, "children").read_text() for task in Path(f"/proc/{broker.pid}/task").iterdir()]
    return [int(pid) for pid in " ".join(children).split()]


def test_millions_of_records_in_a_small_batch_are_refused(admin, greedy):
    with Client(greedy) as client:
        assert client.produce(admin.create_topic(), many_records(9_000_000)).error_code == E.MESSAGE_TOO_LARGE


@pytest.mark.skipif(not Path("/proc/thread-self/children").exists(), reason="finds the worker in /proc")
def test_slow_batch_validation_for_one_user_does_not_delay_other_users(broker, admin, greedy, held):
    """The worker is stopped, so that its job lasts as long as the test needs."""
    topic, clients = admin.create_topic(), [held.enter_context(Client(greedy)) for _ in range(8)]
    assert clients[0].produce(topic, many_records(100)).error_code == 0
    for worker in workers_of(broker):
        os.kill(worker, signal.SIGSTOP)
        held.callback(os.kill, worker, signal.SIGCONT)
    received, request = broker.metric("rivven_received_bytes_total"), produce_request(topic, many_records(99))
    for client in clients:
        client.send(ApiKey.PRODUCE, 9, request)
    until(lambda: broker.metric("rivven_received_bytes_total") >= received + 8 * len(many_records(99)))
    assert admin.produced(topic, b"small") == 100
    assert admin.produce(topic, many_records(50)).base_offset == 101
    assert admin.list_offset(topic, 1).offset == 0
    assert not select.select([client.sock for client in clients], [], [], 0)[0]


def test_one_user_cannot_take_all_connections_of_its_address(broker, admin, plain, greedy, held):
    until(lambda: broker.metric("rivven_connections") == 1)
    with pytest.raises(Closed):
        for taken in range(CONNECTIONS):  # noqa: B007
            held.enter_context(last := Client(greedy)).metadata()
    assert CONNECTIONS * 0.8 <= taken < CONNECTIONS - 1
    last.close()
    broker.until(lambda: "has reached its share of the 40 connections from 127.0.0.1" in broker.logged())
    with Client(plain) as other:
        assert other.metadata().brokers
    held.close()
    until(lambda: broker.metric("rivven_connections") == 1)
    with Client(greedy) as again:
        assert again.metadata().brokers


def test_one_user_cannot_take_all_admin_api_connections(broker, admin, greedy, held):
    web = web_of(broker).as_user(greedy.account)
    place, context = urlsplit(web.url), ssl.create_default_context(cafile=str(web.ca))
    path, statuses = f"/rest/topics/{admin.create_topic()}/records", []
    # Each request waits for its body, because a crowded port keeps no idle connection.
    headers = {"Authorization": web.authorization, "Content-Length": "1", "Expect": "100-continue"}
    while 429 not in statuses:
        connection = http.client.HTTPSConnection(place.hostname, place.port, context=context, timeout=30)
        held.callback(connection.close)
        connection.request("POST", path, headers=headers)
        statuses.append(int(connection.sock.recv(4096).split()[1]))
    assert statuses.count(100) == len(statuses) - 1 >= CONNECTIONS * 0.8
    assert web_of(broker).get("/v1/users").status == 200


def test_incomplete_requests_of_one_user_leave_memory_for_others(broker, admin, greedy, held):
    topic, clients = admin.create_topic(), [held.enter_context(Client(greedy)) for _ in range(8)]
    received = broker.metric("rivven_received_bytes_total")
    for client in clients:
        client.send_raw(MIB.to_bytes(4, "big") + bytes(8))
    until(lambda: broker.metric("rivven_received_bytes_total") >= received + 8 * 12)
    assert admin.produce(topic, batch(bytes(300_000))).error_code == 0


def test_one_user_cannot_take_all_fetch_sessions(admin, greedy):
    request = fetch_request(admin.create_topic(), 0, session_epoch=0)
    with Client(greedy) as client:
        sessions = [client.call(ApiKey.FETCH, 12, request).session_id for _ in range(SESSIONS_MAX)]
    assert sum(map(bool, sessions)) == SESSIONS_MAX * 0.9
    assert admin.call(ApiKey.FETCH, 12, request).session_id


@pytest.mark.nightly
@pytest.mark.skipif(not has_native_checks(), reason=NO_COMPILER)
def test_slow_compaction_of_one_topic_does_not_delay_other_topics(broker, admin, greedy, held):
    settings = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
    slow, other = admin.create_topic(**settings), admin.create_topic(**settings)
    with Client(greedy) as client:
        request = produce_request(slow, many_headers(30_000_000))
        for _ in range(5):
            assert client.call(ApiKey.PRODUCE, 9, request).responses[0].partition_responses[0].error_code == 0

    def stop_the_worker_in_its_rewrite():
        for pid in workers_of(broker):
            os.kill(pid, signal.SIGSTOP)
            if any(os.path.realpath(file).endswith(".cleaned") for file in Path(f"/proc/{pid}/fd").iterdir()):
                return pid
            os.kill(pid, signal.SIGCONT)
        admin.call(ApiKey.PRODUCE, 9, request)  # So another pass follows.
        return None

    held.callback(os.kill, until(stop_the_worker_in_its_rewrite), signal.SIGCONT)
    admin.produced(other, b"old", b"new")
    until(lambda: admin.produced(other, b"later") and b"old" not in admin.values(other))
    assert admin.delete_topic(slow) == 0
