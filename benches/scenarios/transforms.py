"""A transform that copies, beside a bare transactional copy loop on `rivven_client`. They take turns."""

from __future__ import annotations

import itertools
import statistics
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benches.harness import measures
from benches.harness.report import Report
from rivven_client import TLS, sync
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of

GROUP = "transforms"
ROUNDS = 3
RECORDS = 60_000
RECORD_BYTES = 400
BATCH = 2000
"""The most records of a transaction, as in the runner."""


def measure(report: Report, directory: Path) -> None:
    from tests.features.transforms import guests, modules, runners

    with ShippedBroker(directory / "broker") as broker, admin_of(broker) as admin:
        account, numbers = broker.admin, itertools.count()
        login: dict[str, Any] = {"servers": broker.connection().bootstrap, "tls": TLS(ca=broker.pki.ca)}
        login["auth"] = (account.user, account.password)
        admin.create_topic("input", partitions=1)
        with sync.PipelinedClient(**login) as client:
            for number in range(RECORDS):
                client.submit("input", b"%*d" % (RECORD_BYTES, number), key=b"%d" % number)
        modules.import_module(admin, guests.copy(), "copy")

        def has_ended(name: str) -> bool:
            time.sleep(0.3)  # Frequent questions would slow the broker down.
            return any(each["name"] == name and each["lag"] == 0 for each in admin.transforms())

        def transform(name: str) -> None:
            admin.deploy_transform(name, module="copy", input="input", outputs=[name], start="earliest")
            runner.until(lambda: has_ended(name))
            admin.delete_transform(name)

        def rate(copy: Callable[[str], None]) -> float:
            """By the broker's times of the first and last copy, so that neither side's start counts."""
            name = f"copy-{next(numbers)}"
            admin.create_topic(name, partitions=1, settings={"message.timestamp.type": "LogAppendTime"})
            copy(name)
            with sync.Consumer(name, **login) as consumer:
                first, *_, last = itertools.islice(consumer, RECORDS)
            assert int(last.value or b"") == RECORDS - 1
            admin.delete_topic(name)
            return RECORDS * 1000 / (last.timestamp_ms - first.timestamp_ms)

        with runners.transform_runner(broker, directory / "runner") as runner:
            found = measures.in_turns(
                ROUNDS, lambda: rate(lambda name: _bare_loop(login, name)), lambda: rate(transform)
            )
    case = f"records of {RECORD_BYTES} bytes"
    report.add(
        GROUP, "rivven_client", f"a bare copy loop, {case}", statistics.median(found.first), "records/s"
    )
    report.add(GROUP, "rivven connect", f"a transform, {case}", statistics.median(found.second), "records/s")
    report.add(GROUP, "rivven connect", "that speed, of the bare loop", found.ratio(), "x")


def _bare_loop(login: dict[str, Any], name: str) -> None:
    with (
        sync.Producer(transactional_id=name, **login) as producer,
        sync.Consumer("input", group=name, commit="manual", **login) as consumer,
    ):
        # `send` waits for each record, which would be too easy to beat. The transaction waits for them all.
        begin = producer._sender.begin
        for records in consumer.batches(BATCH):
            with producer.transaction() as transaction:
                for record in records:
                    options = {"timestamp": record.timestamp_ms, "headers": record.headers}
                    begin(name, record.value, record.key, options, _answered)
                transaction.consumed(consumer)
            if records[-1].offset == RECORDS - 1:
                return


def _answered(error: object, _: object) -> None:
    assert error is None, error
