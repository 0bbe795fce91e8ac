"""What records over HTTP cost: beside Kafka's Produce, to a live load, and to a broker that gets none.

The method is in RESULTS.md.
"""

from __future__ import annotations

import base64
import json
import random
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benches.harness import live, measures, posting
from benches.harness.loads import SECURE, SYNCING, live_run
from benches.harness.report import Report
from benches.harness.sides import Side
from rivven.log.wal_format import WAL_NAMES
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from rivven_client.admin.http import path
from rivven_shared.key_placement import partition_of
from tests.conformance.client import Client, batch
from tests.conformance.wire import frame
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.tenants import api_of

GROUP = "records over HTTP"
TOPIC, PARTITIONS, VALUE_BYTES, MANY = "events", 6, 100, 100
DIFFERENT_REQUESTS = 60
COST_ROUNDS, FLOOD_ROUNDS, MEMORY_ROUNDS = 7, 6, 3
TRAFFIC = live.Traffic(100, 5_000)
QUOTA_BYTES = 10_000
IDLE_SECONDS = 1.5
MEDIA_TYPE = "application/vnd.kafka.json.v2+json"
PROBE = "GET /healthz"
"""It checks no login and stores nothing, so it shows what HTTPS itself costs."""

Event = tuple[str, dict[str, str]]
"""A record's key and value, before they are written as JSON."""


class User(NamedTuple):
    """Somebody who may write to `TOPIC`, and nothing else."""

    account: Account
    token: str


def measure(report: Report, directory: Path, seconds: float) -> None:
    """`seconds` is the length of a pair of turns of the processor time, and of one turn of the live load."""
    with ShippedBroker(directory / "loaded") as broker, Client(broker.connection()) as admin:
        admin.create_topic(TOPIC, PARTITIONS)
        processor_time(report, broker, make_user(broker, admin, "shop"), seconds / 2)
        flooder = make_user(broker, admin, "flooder")
        _set_quota(admin, flooder)
        _flood(report, broker, flooder, seconds)
    _idle_memory(report, directory / "idle")


def make_user(broker: ShippedBroker, admin: Client, name: str) -> User:
    account = admin.create_user(name)
    admin.allow(name, Operation.WRITE, ResourceType.TOPIC, TOPIC)
    return User(account, api_of(broker, account).post(path("tokens"), {"name": "bench"})["token"])


def _set_quota(admin: Client, user: User) -> None:
    asked = m.AlterClientQuotasRequest
    entry = asked.EntryData(
        entity=[asked.EntityData(entity_type="user", entity_name=user.account.user)],
        ops=[asked.OpData(key="producer_byte_rate", value=float(QUOTA_BYTES))],
    )
    [answer] = admin.call(ApiKey.ALTER_CLIENT_QUOTAS, 1, asked(entries=[entry])).entries
    assert not answer.error_code, answer


def _compact(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def events_of_requests(count: int) -> list[list[Event]]:
    """The contents of the requests, with `count` records in each. No key comes twice."""
    chance = random.Random(count)
    text_bytes = VALUE_BYTES - len(_compact({"text": ""}))

    def event() -> Event:
        text = base64.b64encode(chance.randbytes(text_bytes)).decode()[:text_bytes]
        return chance.randbytes(4).hex(), {"text": text}

    return [[event() for _ in range(count)] for _ in range(DIFFERENT_REQUESTS)]


def as_post(user: User, events: Sequence[Event]) -> bytes:
    body = _compact({"records": [{"key": key, "value": value} for key, value in events]})
    return posting.http_request("POST", f"/rest/topics/{TOPIC}", user.token, MEDIA_TYPE, body)


def as_produce(events: Sequence[Event]) -> bytes:
    """The Produce that stores the same bytes in the same partitions as `as_post`."""
    by_partition: dict[int, dict[bytes, bytes]] = {}
    for key, value in events:
        stored_key = _compact(key)
        by_partition.setdefault(partition_of(stored_key, PARTITIONS), {})[stored_key] = _compact(value)
    asked = m.ProduceRequest
    entries = [
        asked.PartitionProduceData(index=index, records=batch(*records.values(), keys=list(records)))
        for index, records in sorted(by_partition.items())
    ]
    topics = [asked.TopicProduceData(name=TOPIC, partition_data=entries)]
    request = asked(acks=-1, timeout_ms=10_000, topic_data=topics)
    return frame(ApiKey.PRODUCE, posting.PRODUCE_VERSION, request)


def _stored_records(broker: ShippedBroker) -> int:
    with Client(broker.connection()) as admin:
        ends = (admin.fetch(TOPIC, 0, partition=index, max_bytes=1) for index in range(PARTITIONS))
        return sum(end.high_watermark for end in ends)


def processor_time(report: Report, broker: ShippedBroker, user: User, seconds: float) -> None:
    sent = 0

    def turn(repeat: posting.Repeat, requests: list[bytes], records: int, success: int) -> float:
        nonlocal sent
        before = measures.family_seconds(broker.pid)
        outcomes = repeat(requests, seconds)
        measures.wait_until_idle(broker.pid)
        if set(outcomes) != {success}:
            raise RuntimeError(f"requests were refused: {outcomes}")
        sent += records * outcomes[success]
        return 1e6 * (measures.family_seconds(broker.pid) - before) / outcomes[success]

    with (
        posting.over_http(broker) as http,
        posting.over_kafka(broker.connection(account=user.account)) as kafka,
    ):
        turns = {}
        for count in (1, MANY):
            contents = events_of_requests(count)
            turns["Produce", count] = partial(turn, kafka, list(map(as_produce, contents)), count, 0)
            turns["POST", count] = partial(turn, http, [as_post(user, each) for each in contents], count, 200)
        probe = posting.http_request("GET", "/healthz", user.token, MEDIA_TYPE, b"")
        turns[PROBE, 0] = partial(turn, http, [probe], 0, 200)
        costs: dict[tuple[str, int], list[float]] = {name: [] for name in turns}
        for warm_up in turns.values():
            warm_up()
        for number in range(COST_ROUNDS):
            for name in reversed(turns) if number % 2 else turns:
                costs[name].append(turns[name]())
    if (stored := _stored_records(broker)) != sent:
        raise RuntimeError(f"{sent} records were confirmed, and {stored} are stored")
    for (way, count), found in costs.items():
        report.add(GROUP, way, f"processor time, {count} in a request", median(found), "µs")
    floor = measures.Pair(costs["Produce", 1], costs[PROBE, 0]).ratio()
    report.add(GROUP, "GET / Produce of 1", "processor time, 0 in a request", floor, "x")
    for posted, produced in ((1, 1), (MANY, MANY), (MANY, 1)):
        ratio = measures.Pair(costs["Produce", produced], costs["POST", posted]).ratio()
        case = f"processor time, {posted} in a request"
        report.add(GROUP, f"POST / Produce of {produced}", case, ratio, "x")


def _flood(report: Report, broker: ShippedBroker, flooder: User, seconds: float) -> None:
    """The flood's clients ignore `Retry-After`, and send again as soon as they have an answer."""
    requests = [as_post(flooder, each) for each in events_of_requests(MANY)]
    side = Side(
        GROUP, [broker.pid], {SECURE: [broker.connection()]}, wal_files=(broker.data / WAL_NAMES[-1],)
    )
    rates = []

    def alone() -> float:
        return run(seconds)[1]

    def flooded() -> float:
        flood = thread.submit(http, requests, seconds)
        p50 = alone()
        outcomes = flood.result()
        if not outcomes[429] or set(outcomes) - {200, 429}:
            raise RuntimeError(f"the flood has not met its quota, or has met another error: {outcomes}")
        rates.append(outcomes.total() / seconds)
        return p50

    with ExitStack() as stack:
        run = stack.enter_context(live_run(live.java, TRAFFIC, SYNCING, side))
        run(3 * seconds)  # Java compiles meanwhile.
        http = stack.enter_context(posting.over_http(broker))
        thread = stack.enter_context(ThreadPoolExecutor(1))
        http(requests, seconds / 3)  # This makes the connections, and uses up the quota's burst.
        delays = measures.in_turns(FLOOD_ROUNDS, alone, flooded)
    case = "the live load's p50"
    report.add(GROUP, "alone", case, median(delays.first) / 1000, "ms")
    report.add(GROUP, "in a flood", case, median(delays.second) / 1000, "ms")
    report.add(GROUP, "in a flood / alone", case, delays.ratio(), "x", "<= 1.5")
    report.add(GROUP, "the flood", "answered requests", median(rates), "/s")


def _idle_memory(report: Report, directory: Path) -> None:
    broker = ShippedBroker(directory)

    def megabytes(*, enabled: bool) -> float:
        broker.change(rest={"enabled": enabled})
        with broker:
            time.sleep(IDLE_SECONDS)
            return measures.resident_megabytes(broker.pid)

    with broker:  # The first start makes files that later ones only read.
        pass
    sizes = measures.in_turns(
        MEMORY_ROUNDS, partial(megabytes, enabled=False), partial(megabytes, enabled=True)
    )
    report.add(GROUP, "off", "idle memory", median(sizes.first), "MB")
    report.add(GROUP, "on", "idle memory", median(sizes.second), "MB")
    report.add(GROUP, "on / off", "idle memory", sizes.ratio(), "x", "<= 1.01")
