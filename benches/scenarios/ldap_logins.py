"""What logins cost a directory, and what a hung directory costs a live load. It needs slapd."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median

from benches.harness import live
from benches.harness.brokers import RELAXED
from benches.harness.report import Report
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh
from tests.conformance.wire import Refused
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.slapd import Slapd, account

GROUP = "directory"
RECONNECTS, ROUNDS = 1_000, 5
TRAFFIC = live.Traffic(12, 2_000)
WAITING_LOGINS = 16
"""Twice the provider's threads, so that all of them hang, and others wait for them."""


def measure(report: Report, directory: Path, seconds: float) -> None:
    with Slapd(directory / "slapd") as slapd:
        provider = {"name": "ldap", "settings": slapd.settings(server_timeout_secs=None)}
        with PlainLoginBroker(
            directory / "broker", extra={"auth": {"password_provider": provider}}
        ) as broker:
            _reconnects(report, broker, slapd)
            _hung_directory(report, broker, slapd, 2 * seconds)


def _reconnects(report: Report, broker: PlainLoginBroker, slapd: Slapd) -> None:
    before, began = slapd.binds(), time.monotonic()
    for _ in range(RECONNECTS):
        with Client(broker.connection(account=account("ann"))):
            pass
    case = f"{RECONNECTS} reconnects of one user"
    report.add(GROUP, "Rivven", f"{case}, time", time.monotonic() - began, "s")
    report.add(GROUP, "slapd", case, slapd.binds() - before, "binds")


def _hung_directory(report: Report, broker: PlainLoginBroker, slapd: Slapd, seconds: float) -> None:
    with Client(broker.connection()) as admin:
        topic = admin.create_topic(partitions=TRAFFIC.partitions, **RELAXED)
        admin.allow("ann", Operation.ALL, ResourceType.TOPIC, topic)
        admin.allow("ann", Operation.ALL, ResourceType.GROUP, topic)
    before, during = [], []
    with live.librdkafka(broker.connection(account=account("ann")), topic, TRAFFIC) as run:
        run(seconds)
        for _ in range(ROUNDS):
            before.append(run(seconds)[1:])
            with _hung_with_waiting_logins(broker, slapd):
                run(seconds / 6)
                during.append(run(seconds)[1:])
            run(seconds / 6)  # The directory works off what has waited.
    for at, figure in enumerate(("p50", "p99")):
        ratio = median(hung[at] / usual[at] for hung, usual in zip(during, before, strict=True))
        report.add(GROUP, "Rivven", f"live {figure} before", median(each[at] for each in before) / 1000, "ms")
        report.add(GROUP, "Rivven", f"live {figure} while the directory hangs", ratio, "x")


@contextmanager
def _hung_with_waiting_logins(broker: PlainLoginBroker, slapd: Slapd) -> Iterator[None]:
    """Each client is another user, and tries again as soon as it is refused."""
    stopping = threading.Event()

    def keep_trying(name: str) -> None:
        while not stopping.is_set():
            with suppress(Refused), Client(broker.connection(account=account(name))):
                assert stopping.is_set(), "a login succeeded while the directory hung"

    names = [slapd.add_user(fresh("user")).user for _ in range(WAITING_LOGINS)]
    with ThreadPoolExecutor(WAITING_LOGINS) as pool, slapd.hung():
        clients = [pool.submit(keep_trying, name) for name in names]
        try:
            yield
        finally:
            stopping.set()
    for client in clients:
        client.result()
