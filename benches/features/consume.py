"""`rivven consume` of a backlog, into a file."""

from __future__ import annotations

from benches.features import inputs
from benches.features.inputs import AVRO, AVRO_ROWS, JSON, JSON_SCHEMA, LOG_LINES, PROTOBUF, Kind
from benches.features.rows import Peer, Row, Work
from benches.features.testbed import Testbed


def kcat_reads(kind: Kind, *options: str) -> Peer:
    def work(testbed: Testbed, count: int) -> float:
        topic = testbed.topic(kind, count)
        return testbed.run(*testbed.kcat, *options, "-C", "-t", topic, "-c", count, lines=count)

    return Peer(f"`kcat {' '.join(options or ['-C'])}`", work, inputs.ORDERS if kind is JSON else None)


def fastavro_reads(kind: Kind) -> Peer:
    def work(testbed: Testbed, count: int) -> float:
        words = testbed.topic(kind, count), count, testbed.schema_file(kind)
        return testbed.run(*testbed.floor, "decode_avro", *words, lines=count)

    return Peer("a loop with fastavro", work)


def _consume(kind: Kind, *options: str) -> Work:
    def work(testbed: Testbed, count: int) -> float:
        words = "consume", testbed.topic(kind, count), "--from-beginning", "--exit-at-end", *options
        return testbed.run(*testbed.rivven, *words, lines=count)

    return work


def _in_a_group(testbed: Testbed, count: int) -> float:
    return _consume(JSON, "--group", testbed.new_name("group"))(testbed, count)


def _backlog(name: str, title: str, work: Work, peer: Peer, large: int) -> Row:
    return Row(f"consume-{name}", "command", title, work, peer, large, target=3.5)


def _decode(name: str, title: str, kind: Kind, floor: Kind, large: int = inputs.ENCODED_ORDERS) -> Row:
    work, peer = _consume(kind, "--decode"), fastavro_reads(floor)
    target = 2.5 if kind is floor else None
    return Row(f"decode-{name}", "command", f"`consume --decode`: {title}", work, peer, large, target=target)


ROWS = [
    _backlog("lines", "`consume`: log lines", _consume(LOG_LINES), kcat_reads(LOG_LINES), 300_000),
    _backlog("orders", "`consume`: orders", _consume(JSON), kcat_reads(JSON), inputs.MANY_ORDERS),
    _backlog(
        "json", "`consume -o json`", _consume(JSON, "-o", "json"), kcat_reads(JSON, "-J"), inputs.ORDERS
    ),
    Row("consume-group", "command", "`consume --group`", _in_a_group, kcat_reads(JSON), inputs.MANY_ORDERS),
    _decode("avro-rows", "Avro rows", AVRO_ROWS, AVRO_ROWS, inputs.TABLE_ROWS),
    _decode("avro-orders", "Avro orders", AVRO, AVRO),
    _decode("protobuf", "Protobuf", PROTOBUF, AVRO),
    _decode("json-schema", "JSON Schema", JSON_SCHEMA, AVRO),
]
