"""Clients that come and go, and monitors that keep a broker from ever being idle.

The scenario `memory` and the soak's churn share them. They cost the client as little as they can.
"""

from __future__ import annotations

import functools
import http.client
import socket
import ssl
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from benches.harness.logins import by_scram
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client
from tests.shipped.connection import Connection

ON_RUSTLS, ON_SSL, TCP_CHECK, HTTP_REQUEST = "rustls", "ssl", "TCP", "HTTP"
TLS_VERSIONS = {ON_RUSTLS: ssl.TLSVersion.TLSv1_3, ON_SSL: ssl.TLSVersion.TLSv1_2}
"""The broker chooses its engine by the newest version that a client offers."""
MIX = (*[ON_RUSTLS, ON_SSL] * 4, TCP_CHECK, HTTP_REQUEST) * 6
"""The short connections of one visit."""
WIDE_PARTITIONS = 1000
MONITOR_PAUSE_SECONDS = 0.3
ANSWER_SECONDS_MAX = 120
LATEST = -1


@functools.cache
def _context(newest: ssl.TLSVersion) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.maximum_version = newest
    context.set_ecdh_curve("prime256v1")  # Some systems prefer P-384, which costs far more.
    # The broker is our own, and checking its certificate would cost only the client.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


class Visitor(NamedTuple):
    """Makes short connections to one node, which leads the first partition of `topic`."""

    connection: Connection
    admin_address: str
    topic: str

    def visit(self, kinds: Sequence[str]) -> None:
        """One connection of each of these kinds. It raises unless the broker has served them all.

        They stay open until the last is served. Connections that end at once would be freed by the
        collections of young objects, and so hide a leak.
        """
        with ExitStack() as open_now:
            for kind in kinds:
                if kind == TCP_CHECK:
                    host, _, port = self.connection.bootstrap.rpartition(":")
                    open_now.enter_context(socket.create_connection((host, int(port)), ANSWER_SECONDS_MAX))
                elif kind == HTTP_REQUEST:
                    self._ask_admin_api(open_now)
                else:
                    self._fetch(open_now, TLS_VERSIONS[kind])

    def _fetch(self, open_now: ExitStack, version: ssl.TLSVersion) -> None:
        client = open_now.enter_context(Client(self.connection, login=False, context=_context(version)))
        by_scram(self.connection.account, client)
        answer = client.fetch(self.topic, 0)
        if answer.error_code or not answer.records:
            raise RuntimeError(f"the fetch of {self.topic} got no records, and error {answer.error_code}")

    def _ask_admin_api(self, open_now: ExitStack) -> None:
        context = _context(ssl.TLSVersion.TLSv1_3)
        api = http.client.HTTPSConnection(self.admin_address, timeout=ANSWER_SECONDS_MAX, context=context)
        open_now.callback(api.close)
        api.request("GET", "/console/")
        answer = api.getresponse()
        answer.read()
        if answer.status != http.HTTPStatus.OK:
            raise RuntimeError(f"the console's page has the status {answer.status}")


@contextmanager
def monitoring(connection: Connection, topic: str) -> Iterator[None]:
    """Ask one node again and again for the end offsets of a topic of `WIDE_PARTITIONS`."""
    asked = m.ListOffsetsRequest
    partitions = [
        asked.ListOffsetsPartition(partition_index=index, timestamp=LATEST)
        for index in range(WIDE_PARTITIONS)
    ]
    request = asked(replica_id=-1, topics=[asked.ListOffsetsTopic(name=topic, partitions=partitions)])
    enough = threading.Event()

    def watch(client: Client) -> None:
        while not enough.wait(MONITOR_PAUSE_SECONDS):
            [answer] = client.call(ApiKey.LIST_OFFSETS, 7, request, ANSWER_SECONDS_MAX).topics
            # In a cluster, other nodes lead some of the partitions.
            if all(each.error_code for each in answer.partitions):
                raise RuntimeError(f"the monitor got no offset of {topic}")

    with Client(connection) as client, ThreadPoolExecutor(1) as threads:
        running = threads.submit(watch, client)
        try:
            yield
        finally:
            enough.set()
    running.result()
