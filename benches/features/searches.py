"""Commands that search whole topics on the client: `query`, and the search of `erase`."""

from __future__ import annotations

import json
from functools import cache, partial

from benches.features import inputs
from benches.features.inputs import AVRO, ESCAPED_JSON, JSON, PROTOBUF, Kind
from benches.features.rows import Peer, Row
from benches.features.testbed import Testbed, require
from tests.shipped.erasures import let_erase
from tests.shipped.tenants import api_of

SQL = (
    "SELECT count(*) AS orders, count(DISTINCT customer.id) AS customers, sum(len(items)) AS items"
    " FROM {} GROUP BY state"
)


def _query(kind: Kind, testbed: Testbed, count: int) -> float:
    seconds = testbed.run(*testbed.rivven, "query", "-o", "json", SQL.format(testbed.topic(kind, count)))
    require(sum(row["customers"] for row in json.loads(testbed.output())) == count, "the customers")
    return seconds


def _duckdb(testbed: Testbed, count: int) -> float:
    seconds = testbed.run(
        *testbed.floor, "query", SQL.format(f"read_json('{testbed.file(JSON, count).name}')")
    )
    require(sum(customers for _, customers, _ in json.loads(testbed.output())) == count, "the customers")
    return seconds


@cache
def _grant_erase(testbed: Testbed) -> None:
    let_erase(api_of(testbed.broker), testbed.broker.admin.user)


def _find(kind: Kind, people: int, testbed: Testbed, count: int) -> float:
    _grant_erase(testbed)
    ids = testbed.write("people", "".join(f"{inputs.FIRST_CUSTOMER + number}\n" for number in range(people)))
    words = "erase", testbed.topic(kind, count), "--field", f"customer.id=@{ids}", "--dry-run", "-o", "json"
    seconds = testbed.run(*testbed.rivven, *words)
    [found] = json.loads(testbed.output())["topics"]
    require((found["searched"], found["to_erase"]) == (count, min(people, count)), str(found))
    return seconds


def _parse(testbed: Testbed, count: int) -> float:
    return testbed.run(*testbed.floor, "parse_json", testbed.topic(JSON, count), count)


def _query_row(name: str, title: str, kind: Kind, large: int, target: float | None = None) -> Row:
    peer = Peer("DuckDB on a file of JSON", _duckdb, inputs.ORDERS)
    return Row(
        f"query-{name}", "command", f"`query`: {title}", partial(_query, kind), peer, large, target=target
    )


def _erase_row(name: str, title: str, kind: Kind, large: int, people: int = 1) -> Row:
    work, peer = partial(_find, kind, people), Peer("reading and parsing JSON", _parse, inputs.ORDERS)
    return Row(f"erase-{name}", "command", f"`erase --dry-run`: {title}", work, peer, large, target=6)


ROWS = [
    _query_row("json", "JSON", JSON, inputs.ORDERS, target=9),
    _query_row("avro", "Avro", AVRO, inputs.ORDERS),
    _query_row("protobuf", "Protobuf", PROTOBUF, 200_000),
    _erase_row("json", "one person in JSON", JSON, inputs.ENCODED_ORDERS),
    _erase_row("escaped", "one person in JSON with escapes", ESCAPED_JSON, inputs.ENCODED_ORDERS),
    _erase_row("avro", "one person in Avro", AVRO, inputs.ENCODED_ORDERS),
    _erase_row("many", "200 people in JSON", JSON, inputs.ENCODED_ORDERS, people=200),
]
