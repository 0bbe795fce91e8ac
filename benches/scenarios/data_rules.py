"""What rules on data cost, each as a ratio of the processor time of two things that take turns."""

from __future__ import annotations

import io
import random
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import fastavro
import orjson
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from benches import compare
from benches.harness import measures
from benches.harness.brokers import RELAXED
from benches.harness.checkouts import ROOT, candidate_of
from benches.harness.report import Report
from benches.harness.wire import error_codes, produce_request
from benches.loop_turns import longest_turn, measured_broker
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.records.batch import Record, build_batch, parse_header, read_records
from rivven.records.compression import LZ4
from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.engine import COMPILED, RuleEngine
from rivven.rules.patterns import Matcher
from rivven.rules.rule import DataRule, DetectPii, MaskField, RulePlan, SeverityAction, TextPattern
from rivven.schemas.schema import SchemaSource, format_of
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of

GROUP = "rules"
PROTOCOL = "sasl_plaintext"
BEFORE_RULES = "2d4e7476"
ROUNDS = 11
RECORDS = 500
PREFIX = b"\0\0\0\0\1"
PATTERNS = {"card": "****-****-****-{last4}", "email": "{first}***@{domain}"}
MASK = {"fields": list(PATTERNS), "mask_patterns": PATTERNS}
DETECTION = {
    "patterns": [{"name": name} for name in BUILTIN_PATTERNS],
    "actions": [{"type": "mask", "severity": "high"}],
}

ITEM = {"sku": "string", "quantity": "long", "price": "double"}
ORDER = {
    "id": "long",
    "created": "long",
    "paid": "boolean",
    **dict.fromkeys(("customer", "card", "email", "city", "note"), "string"),
}


def _orders(clean: bool = False) -> list[dict[str, Any]]:
    rng = random.Random(1)
    words = ["leave", "it", "at", "the", "door", "please", "ring", "twice", "before", "noon"]
    return [
        {
            "id": number,
            "created": 1_790_000_000 + number,
            "paid": True,
            "customer": f"Customer {number}",
            "card": "on file" if clean else "-".join(str(rng.randrange(1000, 9999)) for _ in range(4)),
            "email": "on file" if clean else f"customer{number}@example.com",
            "city": "Lisbon",
            "note": " ".join(rng.choices(words, k=20)),
            "items": [
                {"sku": f"sku-{rng.randrange(999)}", "quantity": 1 + each, "price": rng.randrange(9999) / 100}
                for each in range(3)
            ],
        }
        for number in range(1, RECORDS + 1)
    ]


def batch_of(values: list[bytes], codec: int = 0) -> bytes:
    now = int(time.time() * 1000)
    return bytes(build_batch([Record(at, now, None, value) for at, value in enumerate(values)], codec=codec))


def _masks(card: str, email: str) -> tuple[str, str]:
    return f"****-****-****-{card[-4:]}", f"{email[0]}***@{email.rpartition('@')[2]}"


Format = tuple[SchemaSource | None, list[bytes], Callable[[bytes], bytes]]
"""The schema, the orders as values, and how the format's library masks one."""


def _json() -> Format:
    def mask(value: bytes) -> bytes:
        order = orjson.loads(value)
        order["card"], order["email"] = _masks(order["card"], order["email"])
        return orjson.dumps(order)

    return None, list(map(orjson.dumps, _orders())), mask


def _avro() -> Format:
    def record(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        return {"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]}

    def encode(order: Any) -> bytes:
        fastavro.schemaless_writer(out := io.BytesIO(), parsed, order)
        return PREFIX + out.getvalue()

    def mask(value: bytes) -> bytes:
        order = fastavro.schemaless_reader(io.BytesIO(value[len(PREFIX) :]), parsed)
        order["card"], order["email"] = _masks(order["card"], order["email"])
        return encode(order)

    schema = record("Order", ORDER | {"items": {"type": "array", "items": record("Item", ITEM)}})
    parsed = fastavro.parse_schema(schema)
    return SchemaSource("AVRO", orjson.dumps(schema).decode(), ()), list(map(encode, _orders())), mask


def _protobuf() -> Format:
    def mask(value: bytes) -> bytes:
        order = message.FromString(value[len(prefix) :])
        order.card, order.email = _masks(order.card, order.email)
        return prefix + order.SerializeToString()

    prefix, text = PREFIX + b"\0", 'syntax = "proto3";'
    file = descriptor_pb2.FileDescriptorProto(name="order.proto", syntax="proto3")
    for name, fields in ("Order", ORDER | {"items": "Item"}), ("Item", ITEM):
        described, text = file.message_type.add(name=name), f"{text} message {name} {{"
        for number, (field, kind) in enumerate(fields.items(), 1):
            kind = {"long": "int64", "boolean": "bool"}.get(kind, kind)
            text += f"{'repeated ' * (kind == 'Item')}{kind} {field} = {number};"
            if kind == "Item":
                described.field.add(name=field, number=number, type_name=".Item", label="LABEL_REPEATED")
            else:
                described.field.add(name=field, number=number, type=f"TYPE_{kind.upper()}")
        text += "}"
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName("Order"))
    values = [prefix + message(**order).SerializeToString() for order in _orders()]
    return SchemaSource("PROTOBUF", text, ()), values, mask


FORMATS = {"orjson": _json, "fastavro": _avro, "protobuf": _protobuf}
"""By the library that the engine is compared with."""


def _seconds(work: Callable[[], object]) -> float:
    """Of the fastest of several calls, which the machine has disturbed least."""
    times = []
    for _ in range(15):
        began = time.thread_time()
        work()
        times.append(time.thread_time() - began)
    return min(times)


def _masking(
    report: Report, library: str, source: SchemaSource | None, values: list[bytes], mask: Any
) -> None:
    def with_the_library() -> bytearray:
        records = read_records(batch, 0, parse_header(batch))
        return build_batch([Record(each[0], each[1], None, mask(each.value)) for each in records])

    batch = batch_of(values)
    rule = DataRule("cards", ("t",), MaskField(fields=tuple(PATTERNS), mask_patterns=PATTERNS))
    engine = RuleEngine(RulePlan("t", (rule,), b"key", {"t-value": (1,)} if source else {}))
    if source:
        engine.supply(1, 1, format_of(source.type).shape(source))
    assert engine.read([batch]).batches == with_the_library()
    ours = partial(_seconds, partial(engine.read, [batch]))
    found = measures.in_turns(ROUNDS, ours, partial(_seconds, with_the_library))
    bare = measures.in_turns(ROUNDS, ours, partial(_seconds, lambda: list(map(mask, values))))
    case = f"masking a batch of {source.type if source else 'JSON'}, {len(batch) // RECORDS} bytes a record"
    report.add(GROUP, "Rivven", case, len(batch) / min(found.first) / 1e6, "MB/s")
    report.add(GROUP, "Rivven", f"that speed, of the same batch with {library}", found.ratio(), "x")
    report.add(GROUP, "Rivven", f"that speed, of {library} on the values alone", bare.ratio(), "x")


def _detection(report: Report) -> None:
    batch = batch_of(list(map(orjson.dumps, _orders(clean=True))))
    config = DetectPii(tuple(map(TextPattern, BUILTIN_PATTERNS)), (SeverityAction("mask", "high"),))
    engine = RuleEngine(RulePlan("t", (DataRule("pii", ("t",), config),)))
    matcher = Matcher([(name, "", True) for name in BUILTIN_PATTERNS])
    assert not engine.write(batch).findings and not matcher.may_hold(batch)
    found = measures.in_turns(
        ROUNDS,
        partial(_seconds, partial(engine.write, batch)),
        partial(_seconds, partial(matcher.may_hold, batch)),
    )
    report.add(GROUP, "Rivven", "detection on clean records", len(batch) / min(found.first) / 1e6, "MB/s")
    report.add(GROUP, "Rivven", "that speed, of the bare RE2 set", found.ratio(), "x")


def engine_alone(report: Report) -> None:
    if not COMPILED:
        report.note("rules: the engine is not compiled (`make compile`)")
    for library, made in FORMATS.items():
        _masking(report, library, *made())
    _detection(report)


def _rule(kind: str, topic: str, config: dict[str, Any]) -> dict[str, Any]:
    return {"name": f"{kind}-{topic}".lower(), "topics": [topic], "type": kind, "config": config}


def produce_to(client: Client, topic: str, batch: bytes) -> None:
    partition = m.ProduceRequest.PartitionProduceData(index=0, records=batch)
    topics = [m.ProduceRequest.TopicProduceData(name=topic, partition_data=[partition])]
    request = m.ProduceRequest(acks=1, timeout_ms=30_000, topic_data=topics)
    [answer] = client.call(ApiKey.PRODUCE, 9, request, 60).responses[0].partition_responses
    assert not answer.error_code, answer


def fetch_from(client: Client, topic: str, size: int = 1 << 20) -> bytes:
    partition = m.FetchRequest.FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=size)
    request = m.FetchRequest(
        max_bytes=size, topics=[m.FetchRequest.FetchTopic(topic=topic, partitions=[partition])]
    )
    [answer] = client.call(ApiKey.FETCH, 12, request, 60).responses[0].partitions
    assert not answer.error_code and answer.records, answer
    return bytes(answer.records)


def _untouched(report: Report, directory: Path) -> None:
    """Two brokers with the same topics. On one, `masked` has a mask, which the administrator may lift."""

    def produce(client: Client) -> None:
        for _ in range(200):
            client.sock.sendall(request * 5)
            for _ in range(5):
                assert error_codes(client.receive_frame(), "plain", 1) == {0}

    def fetch(topic: str, client: Client) -> None:
        for _ in range(150):
            assert b"****" not in fetch_from(client, topic, 16 << 10)

    def cost(pid: int, client: Client, work: Callable[[Client], None]) -> float:
        before = measures.family_seconds(pid)
        work(client)
        return measures.family_seconds(pid) - before

    request, batch = produce_request("plain", 1, bytes(100), acks=1), batch_of(_json()[1][:40])
    with ExitStack() as stack:
        costs = []
        for name in "without", "with":
            broker = stack.enter_context(ShippedBroker(directory / name, protocols=("sasl_ssl", PROTOCOL)))
            client = stack.enter_context(Client(broker.connection(PROTOCOL)))
            for topic in "plain", "masked":
                client.create_topic(topic, **RELAXED)
                produce_to(client, topic, batch)
            if name == "with":
                admin_of(broker).apply_data_rules([_rule("MaskField", "masked", MASK)])
            costs.append(partial(cost, broker.pid, client))
        for case, work in (
            ("a Fetch of a topic without rules", partial(fetch, "plain")),
            ("a Fetch by a reader with unmask", partial(fetch, "masked")),
            ("a Produce to a topic without rules", produce),
        ):
            found = measures.in_turns(2 * ROUNDS, *[partial(each, work) for each in costs])
            _compared(report, f"{case}, of a broker without any", found)


def _compared(report: Report, case: str, found: measures.Pair) -> None:
    ratios = [second / first for first, second in zip(*found, strict=True)]
    low, _, high = statistics.quantiles(ratios, method="inclusive")
    report.add(GROUP, "Rivven", case, found.ratio(), f"x, with quartiles of {low:.2f} and {high:.2f}")


def _turns(report: Report, directory: Path) -> None:
    """Batches of every size, also of what costs most: short texts that become tokens, and findings."""
    orders, dense = _json()[1], orjson.dumps({"card": [""] * 300, "more": ["a@example.com"] * 60})
    batches = [batch_of([dense] * count) for count in (1, 2, 8, 16, 100)]
    batches += [batch_of(orders[:count], codec) for count in (1, 8, 64, RECORDS) for codec in (0, LZ4)]
    tokens = {"fields": ["card"], "mask_patterns": {"card": "{token}"}}
    rules = [_rule("Validate", "in", {}), _rule("MaskField", "in", tokens | {"when": "write"})]
    rules += [_rule("DetectPii", "in", DETECTION), _rule("MaskField", "out-*", tokens) | {"name": "out"}]
    with measured_broker(directory, ("sasl_ssl", PROTOCOL)) as broker:
        with Client(broker.connection(PROTOCOL)) as admin:
            user = admin.create_user()
            admin.create_topic("in", **RELAXED)
            for number, batch in enumerate(batches):
                admin.create_topic(f"out-{number}", **RELAXED)
                admin.allow(user.user, Operation.READ, ResourceType.TOPIC, f"out-{number}")
                produce_to(admin, f"out-{number}", batch)
            admin_of(broker).apply_data_rules(rules)
            longest_turn(broker)
            for batch in batches * 3:
                produce_to(admin, "in", batch)
        report.add(GROUP, "Rivven", "longest turn, rules on write", longest_turn(broker), "ms")
        with Client(broker.connection(PROTOCOL, user)) as reader:
            for number in list(range(len(batches))) * 3:
                assert fetch_from(reader, f"out-{number}") != batches[number]
        report.add(GROUP, "Rivven", "longest turn, masks on read", longest_turn(broker), "ms")


def _unused(report: Report, directory: Path) -> None:
    def start(index: int) -> float:
        brokers[index].shipped.restart()
        measures.wait_until_idle(pid := brokers[index].pid)
        memory[index].append(measures.resident_megabytes(pid))
        return measures.family_seconds(pid)

    memory = measures.Pair([], [])
    with ExitStack() as stack:
        brokers = []
        for name, code in ("before", BEFORE_RULES), ("now", str(ROOT)):
            (home := directory / name).mkdir()
            brokers.append(stack.enter_context(compare.started(candidate_of(code, home / "code"), home)))
        found = measures.in_turns(7, partial(start, 0), partial(start, 1))
    _compared(report, f"start without rules or schemas, of {BEFORE_RULES}", found)
    _compared(report, f"idle memory without them, of {BEFORE_RULES}", memory)


def measure(report: Report, directory: Path) -> None:
    directory.mkdir()
    engine_alone(report)
    _untouched(report, directory)
    _turns(report, directory)
    _unused(report, directory)
    report.note("rules: all ratios are of processor time; two of an order's fields are masked")
