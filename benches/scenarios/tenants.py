"""What tenants cost and what they are promised, each as a ratio of two things that take turns."""

from __future__ import annotations

import multiprocessing
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from benches.harness import measures
from benches.harness.brokers import RELAXED
from benches.harness.clusters import until
from benches.harness.report import Report
from benches.harness.wire import error_codes, produce_request
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from rivven_client.admin.http import path
from tests.conformance.client import Client, batch
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import ShippedTenant, api_of, make_tenant

GROUP = "tenants"
PROTOCOL = "sasl_plaintext"
"""TLS would add the same to both sides of each ratio, and so flatter it."""
ROUNDS = 11
TOPIC = "orders"
REQUEST = produce_request(TOPIC, 1, bytes(100), acks=1)
AT_ONCE = 5
"""Requests in flight on a connection, as an idempotent producer has them."""
FLOODING_CONNECTIONS = 4
RATE = 2_000_000
IDLE_TENANTS = 1_000
OWN_TOPICS, OTHER_TOPICS = 20, 2_000
NEVER_REACHED = {
    "producer_byte_rate": "100GB",
    "producer_record_rate": 10**9,
    "request_percentage": 10_000,
    "storage": "1TB",
}


def measure(report: Report, directory: Path, seconds: float) -> None:
    directory.mkdir()
    with ShippedBroker(directory / "one", protocols=("sasl_ssl", PROTOCOL)) as broker:
        acme = make_tenant(broker, "acme", {"prod": NEVER_REACHED}, quotas=NEVER_REACHED)
        _produce(report, acme)
        for name, config in ("synced", {}), ("relaxed", RELAXED):
            quiet, loud = make_tenant(broker, f"quiet-{name}"), make_tenant(broker, f"loud-{name}")
            _flood(report, quiet, loud, config, seconds / 2)
        with ShippedBroker(directory / "small", protocols=("sasl_ssl", PROTOCOL)) as small:
            _listing(report, make_tenant(small, "lists"), make_tenant(broker, "lists"), acme)
    _idle(report, directory / "idle")
    _busy_node(report, directory / "three", 3 * seconds)
    report.note(
        f"tenants: without TLS. A Produce has one record of 100 bytes, and its cost is the broker's processor"
        f" time. The flood is such requests on {FLOODING_CONNECTIONS} connections that never pause"
    )


def _client(tenant: ShippedTenant) -> Client:
    return Client(tenant.connection(protocol=PROTOCOL))


def _exchange(client: Client, count: int = 1) -> None:
    client.sock.sendall(REQUEST * count)
    for _ in range(count):
        assert error_codes(client.receive_frame(), TOPIC, 1) == {0}


def _produce(report: Report, tenant: ShippedTenant) -> None:
    def cost(client: Client) -> float:
        before = measures.processor_seconds(tenant.broker.pid)
        for _ in range(1_000):
            _exchange(client, AT_ONCE)
        return (measures.processor_seconds(tenant.broker.pid) - before) / AT_ONCE * 1e3

    with Client(tenant.broker.connection(PROTOCOL)) as admin, _client(tenant) as own:
        for client in admin, own:
            client.create_topic(TOPIC, **RELAXED)
        user = admin.create_user()  # A super user would skip the authorizers, which no tenant's user can.
        admin.allow(user.user, Operation.WRITE, ResourceType.TOPIC, TOPIC)
        with Client(tenant.broker.connection(PROTOCOL, user)) as root:
            for client in root, own:
                cost(client)
            found = measures.in_turns(ROUNDS, partial(cost, root), partial(cost, own))
    report.add(GROUP, "Rivven", "a Produce in the root", min(found.first), "µs")
    report.add(GROUP, "Rivven", "a Produce in a namespace under quotas, of that", found.ratio(), "x")


def _send_forever(sockets: list[socket.socket]) -> None:
    def send(sock: socket.socket) -> None:
        with suppress(OSError):
            while True:
                sock.sendall(REQUEST * 200)

    def drain(sock: socket.socket) -> None:
        with suppress(OSError):
            while sock.recv(1 << 20):
                time.sleep(0.005)

    threads = [threading.Thread(target=work, args=(sock,)) for sock in sockets for work in (send, drain)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


@contextmanager
def _flooding(tenant: ShippedTenant) -> Iterator[None]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(_client(tenant)).sock for _ in range(FLOODING_CONNECTIONS)]
        flood = multiprocessing.get_context("fork").Process(target=_send_forever, args=(sockets,))
        flood.start()
        stack.callback(flood.join)
        stack.callback(flood.kill)
        yield


def _flood(
    report: Report, quiet: ShippedTenant, loud: ShippedTenant, config: dict[str, str], seconds: float
) -> None:
    def p99(seconds: float) -> float:
        durations, end = [], time.monotonic() + seconds
        while (began := time.monotonic()) < end:
            _exchange(client)
            durations.append(time.monotonic() - began)
            time.sleep(0.002)
        return measures.percentiles(durations).p99

    def beside_the_flood() -> float:
        with _flooding(loud):
            p99(2.2)  # The broker looks at its loop once a second.
            found = p99(seconds)
        measures.wait_until_idle(quiet.broker.pid)
        return found

    with _client(quiet) as client, _client(loud) as other:
        client.create_topic(TOPIC, **config)
        other.create_topic(TOPIC, **config)
        found = measures.in_turns(5, partial(p99, seconds), beside_the_flood)
    case = f"p99 of a quiet tenant's Produce, {'not synced' if config else 'synced'}"
    report.add(GROUP, "Rivven", case, sorted(found.first)[2], "µs")
    report.add(GROUP, "Rivven", "that p99 beside a flooding tenant, of that", found.ratio(), "x")


def _listing(report: Report, alone: ShippedTenant, among: ShippedTenant, neighbour: ShippedTenant) -> None:
    for tenant, count in (alone, OWN_TOPICS), (among, OWN_TOPICS), (neighbour, OTHER_TOPICS):
        topic = partial(m.CreateTopicsRequest.CreatableTopic, num_partitions=1, replication_factor=1)
        request = m.CreateTopicsRequest(topics=[topic(name=f"t{n}") for n in range(count)], timeout_ms=60_000)
        with _client(tenant) as client:
            assert not any(
                each.error_code for each in client.call(ApiKey.CREATE_TOPICS, 7, request, 90).topics
            )

    def cost(tenant: ShippedTenant, client: Client) -> float:
        before = measures.processor_seconds(tenant.broker.pid)
        for _ in range(200):
            assert len(client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=None)).topics) == OWN_TOPICS
        return measures.processor_seconds(tenant.broker.pid) - before

    measures.wait_until_idle(among.broker.pid, 10)
    with _client(alone) as first, _client(among) as second:
        found = measures.in_turns(ROUNDS, partial(cost, alone, first), partial(cost, among, second))
    case = f"listing {OWN_TOPICS} topics beside {OTHER_TOPICS} of a neighbour, of the same alone"
    report.add(GROUP, "Rivven", case, found.ratio(), "x")


def _idle(report: Report, directory: Path) -> None:
    """The tenants are invited, because a thousand passwords would take minutes to derive."""

    def megabytes() -> float:
        broker.restart()
        api_of(broker).get(path("tenants"), {"limit": 1})
        time.sleep(3)
        return measures.resident_megabytes(broker.pid)

    with ShippedBroker(directory) as broker:
        before, api = megabytes(), api_of(broker)
        for number in range(IDLE_TENANTS):
            api.post(path("tenants"), {"name": f"t{number}", "invite": True})
        running = measures.resident_megabytes(broker.pid) - before
        if workers := measures.family(broker.pid)[1:]:
            size = sum(map(measures.resident_megabytes, workers))
            report.note(f"tenants: the memory after making them includes {size:.0f} MB of worker processes")
        report.add(GROUP, "Rivven", f"{IDLE_TENANTS} idle tenants, just made", running, "MB")
        report.add(GROUP, "Rivven", "the same after a restart", megabytes() - before, "MB")


def _busy_node(report: Report, directory: Path, seconds: float) -> None:
    """Two nodes each get a hundredth of the rate, and the third gets all that it takes."""
    large, small = batch(bytes(RATE // 100)), batch(bytes(RATE // 1_000))
    with ShippedCluster(directory) as cluster, ExitStack() as stack:
        tenant = make_tenant(cluster[1], "acme", quotas={"producer_byte_rate": RATE})
        until(lambda: all(len(list(api_of(cluster[n]).listing(path("namespaces")))) == 2 for n in (1, 2, 3)))
        account = tenant.account()
        clients = {node: stack.enter_context(cluster.client(node, account)) for node in (1, 2, 3)}
        asked = m.CreateTopicsRequest
        places = [asked.CreatableReplicaAssignment(partition_index=n - 1, broker_ids=[n]) for n in clients]
        topic = asked.CreatableTopic(name=TOPIC, num_partitions=-1, replication_factor=-1, assignments=places)
        clients[1].call(ApiKey.CREATE_TOPICS, 7, asked(topics=[topic], timeout_ms=30_000))

        def write(node: int, records: bytes) -> bool:
            return not clients[node].produce(TOPIC, records, partition=node - 1).error_code

        until(lambda: all(write(node, small) for node in clients))
        began, sent, trickled = time.monotonic() + 4, 0, 0.0
        while (now := time.monotonic()) < began + seconds:
            assert write(3, large)
            sent += len(large) * (now >= began)
            if now - trickled >= 0.1:
                assert write(1, small) and write(2, small)
                trickled = now
    case = "what one busy node of three gets of a tenant's rate"
    report.add(GROUP, "Rivven", case, sent / seconds / RATE, "x")
