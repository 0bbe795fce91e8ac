"""Records over HTTP, and the console's search."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import cache, partial
from http.client import HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

import orjson

from benches.features import inputs
from benches.features.consume import fastavro_reads, kcat_reads
from benches.features.inputs import AVRO, AVRO_ROWS, JSON, PROTOBUF, Kind
from benches.features.produce import kcat_writes
from benches.features.rows import Peer, Row
from benches.features.testbed import Testbed, require
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped.tenants import admin_of

RECORDS_OF_A_REQUEST = 500


@cache
def _headers(testbed: Testbed) -> dict[str, str]:
    with admin_of(testbed.broker) as admin:
        token = admin.create_token("http", scope=["topic:*:produce,consume"])["token"]
    return {"Authorization": f"Bearer {token}", "Content-Type": "application/vnd.kafka.json.v2+json"}


@contextmanager
def _connection(testbed: Testbed) -> Iterator[HTTPSConnection]:
    context = ssl.create_default_context(cafile=testbed.broker.pki.ca)
    with closing(HTTPSConnection(urlsplit(testbed.broker.admin_url()).netloc, context=context)) as connection:
        yield connection


def _answer(connection: HTTPSConnection) -> Any:
    answer = connection.getresponse()
    body = answer.read()
    require(answer.status == 200, f"{answer.status} {body[:300]!r}")
    return orjson.loads(body)


def _post(testbed: Testbed, count: int) -> float:
    headers, records = _headers(testbed), [b'{"value":%s}' % line for line in inputs.lines(JSON, count)]
    bodies = [
        b'{"records":[%s]}' % b",".join(records[start : start + RECORDS_OF_A_REQUEST])
        for start in range(0, count, RECORDS_OF_A_REQUEST)
    ]
    with testbed.sink(JSON, count) as topic, testbed.meter() as meter, _connection(testbed) as connection:
        for body in bodies:
            connection.request("POST", f"/rest/topics/{topic}", body, headers)
            _answer(connection)
    return meter.seconds


def _get(testbed: Testbed, count: int) -> float:
    headers, topic = _headers(testbed), testbed.topic(JSON, count)
    place, read = "from=earliest", 0
    with testbed.meter() as meter, _connection(testbed) as connection:
        while read < count:
            target = f"/rest/topics/{topic}/records?limit={RECORDS_OF_A_REQUEST}&{place}"
            connection.request("GET", target, headers=headers)
            page = _answer(connection)
            place, read = f"cursor={page['cursor']}", read + len(page["records"])
    return meter.seconds


@cache
def _visitor(testbed: Testbed) -> Visitor:
    return Visitor(web_of(testbed.broker))


def _search(kind: Kind, testbed: Testbed, count: int) -> float:
    visitor, topic = _visitor(testbed), testbed.topic(kind, count)
    with testbed.meter() as meter:
        found = visitor.found(topic, text=inputs.reference(count // 2))
    require(len(found) == 1, f"{len(found)} matches")
    return meter.seconds


def _search_row(name: str, title: str, kind: Kind, peer: Peer, large: int) -> Row:
    target = 2.5 if kind in (AVRO, AVRO_ROWS) else None
    return Row(
        f"console-{name}", "console", f"search: {title}", partial(_search, kind), peer, large, target=target
    )


ROWS = [
    Row("http-write", "HTTP", "`POST`, 500 at a time", _post, kcat_writes(JSON), inputs.ENCODED_ORDERS),
    Row("http-read", "HTTP", "`GET`, 500 at a time", _get, kcat_reads(JSON), inputs.ORDERS),
    _search_row("json", "JSON", JSON, kcat_reads(JSON), inputs.ORDERS),
    _search_row("avro-rows", "Avro rows", AVRO_ROWS, fastavro_reads(AVRO_ROWS), inputs.TABLE_ROWS),
    _search_row("avro-orders", "Avro orders", AVRO, fastavro_reads(AVRO), inputs.ENCODED_ORDERS),
    _search_row("protobuf", "Protobuf", PROTOBUF, fastavro_reads(AVRO), inputs.ENCODED_ORDERS),
]
