"""`rivven produce` from a file."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from benches.features import inputs
from benches.features.inputs import AVRO, JSON, JSON_SCHEMA, LOG_LINES, PROTOBUF, Kind
from benches.features.rows import Peer, Row, Work
from benches.features.testbed import Testbed

Source = Callable[[Testbed, int], Path]


def kcat_writes(kind: Kind, prefix: str = "plain") -> Peer:
    def work(testbed: Testbed, count: int) -> float:
        with testbed.sink(kind, count, prefix) as topic:
            return testbed.run(*testbed.kcat, "-P", "-t", topic, stdin=testbed.file(kind, count))

    return Peer("`kcat -P`", work, inputs.ORDERS if kind is JSON else None)


def _produce(kind: Kind, *options: str, source: Source | None = None) -> Work:
    def work(testbed: Testbed, count: int) -> float:
        file = source(testbed, count) if source else testbed.file(kind, count)
        with testbed.sink(kind, count) as topic:
            return testbed.run(*testbed.rivven, "produce", topic, *options, stdin=file)

    return work


def _array(testbed: Testbed, count: int) -> Path:
    return testbed.write_lines(f"array-{count}.json", [b"[", b",\n".join(inputs.lines(JSON, count)), b"]"])


def _csv(testbed: Testbed, count: int) -> Path:
    rows = (b'%d,A-%d,"chair, grey",%d,%d.50' % (n, n % 5000, n % 6, n % 200) for n in range(count))
    return testbed.write_lines(f"table-{count}.csv", [b"id,article,name,count,price", *rows])


def _saved(testbed: Testbed, count: int) -> Path:
    if not (path := testbed.directory / f"saved-{count}.json").exists():
        topic = testbed.topic(JSON, count)
        testbed.execute(*testbed.rivven, "consume", topic, "--from-beginning", "--exit-at-end", "-o", "json")
        path.write_bytes(testbed.output())
    return path


def _jq(testbed: Testbed, count: int) -> float:
    return testbed.run("jq", "-c", ".[]", _array(testbed, count), lines=count)


def _convert_csv(testbed: Testbed, count: int) -> float:
    return testbed.run(*testbed.floor, "convert_csv", stdin=_csv(testbed, count), lines=count)


def _fastavro(testbed: Testbed, count: int) -> float:
    with testbed.sink(JSON, count) as topic:
        words = "encode_avro", topic, testbed.schema_file(AVRO)
        return testbed.run(*testbed.floor, *words, stdin=testbed.file(JSON, count))


def _encode(name: str, title: str, kind: Kind) -> Row:
    work, peer = _produce(kind, "--encode"), Peer("a loop with fastavro", _fastavro)
    return Row(f"encode-{name}", "command", f"`produce --encode`: {title}", work, peer, inputs.FEW_ORDERS)


ROWS = [
    Row(
        "produce-lines",
        "command",
        "`produce`: log lines",
        _produce(LOG_LINES),
        kcat_writes(LOG_LINES),
        300_000,
    ),
    Row("produce-orders", "command", "`produce`: orders", _produce(JSON), kcat_writes(JSON), inputs.ORDERS),
    Row(
        "produce-array",
        "command",
        "`produce` of a JSON array",
        _produce(JSON, "--input-format", "json", source=_array),
        Peer("`jq -c`", _jq),
        10_000,
    ),
    Row(
        "produce-csv",
        "command",
        "`produce` of CSV",
        _produce(JSON, "--input-format", "csv", source=_csv),
        Peer("`csv` and `json` alone", _convert_csv),
        100_000,
    ),
    Row(
        "produce-saved",
        "command",
        "`produce --json`",
        _produce(JSON, "--json", source=_saved),
        kcat_writes(JSON),
        inputs.ENCODED_ORDERS,
    ),
    _encode("avro", "Avro", AVRO),
    _encode("protobuf", "Protobuf", PROTOBUF),
    _encode("json-schema", "JSON Schema", JSON_SCHEMA),
]
