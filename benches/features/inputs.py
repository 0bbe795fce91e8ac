"""The inputs, which are the same in every run, and their schemas."""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from typing import Any, NamedTuple

FIRST_CUSTOMER = 500_000

_NAMES = ("Grace Okafor", "Jörg Weiß", "Tom Becker", "山田 花子", "Inès Moreau", "Sam Patel")
_GOODS = ("lamp", "desk chair", "cable", "notebook", "paper clips", "monitor arm")
_STATES = ("OPEN", "PACKED", "SHIPPED")
_COLUMNS = {f"field_{at}": ("string", "long", "double", "boolean", "int")[at % 5] for at in range(30)}


def reference(number: int) -> str:
    """A text that only the order or row of that number has."""
    return f"R-{number:07}"


def order(number: int) -> dict[str, Any]:
    """About 430 bytes of nested JSON. Each order has a customer of its own."""
    chance, customer = random.Random(number), FIRST_CUSTOMER + number
    return {
        "reference": reference(number),
        "placed": 1_800_000_000_000 + 53 * number,
        "state": chance.choice(_STATES),
        "customer": {
            "id": customer,
            "name": chance.choice(_NAMES),
            "email": f"buyer{customer}@example.org",
            "member": number % 4 == 0,
        },
        "items": [
            {
                "article": f"A-{chance.randrange(5000)}",
                "name": chance.choice(_GOODS),
                "count": chance.randint(1, 6),
                "price": chance.randrange(99, 20_000) / 100,
            }
            for _ in range(chance.randint(1, 5))
        ],
        "remark": "Ring twice, second floor" if number % 3 == 0 else None,
    }


def _table_row(number: int) -> dict[str, Any]:
    """Thirty optional columns, as change data capture writes them. One in eight is null."""
    values = {
        "string": reference(number),
        "long": number * 999_983,
        "double": number / 4,
        "boolean": number % 3 == 0,
        "int": number % 500,
    }
    columns = enumerate(_COLUMNS.items())
    return {name: values[kind] if (number + at) % 8 else None for at, (name, kind) in columns}


def _record(name: str, fields: dict[str, Any]) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]}


def _object(**properties: Any) -> dict[str, Any]:
    described = {
        name: kind if isinstance(kind, dict) else {"type": kind} for name, kind in properties.items()
    }
    return {"type": "object", "properties": described, "required": list(properties)}


_AVRO_CUSTOMER = _record("Customer", {"id": "long", "name": "string", "email": "string", "member": "boolean"})
_AVRO_ITEM = _record("Item", {"article": "string", "name": "string", "count": "int", "price": "double"})
_AVRO_ORDER = _record(
    "Order",
    {
        "reference": "string",
        "placed": "long",
        "state": {"type": "enum", "name": "State", "symbols": _STATES},
        "customer": _AVRO_CUSTOMER,
        "items": {"type": "array", "items": _AVRO_ITEM},
        "remark": ["null", "string"],
    },
)
_AVRO_ROW = _record("Row", {name: ["null", kind] for name, kind in _COLUMNS.items()})
_JSON_ITEM = _object(article="string", name="string", count="integer", price="number")
_JSON_ORDER = _object(
    reference="string",
    placed="integer",
    state={"enum": _STATES},
    customer=_object(id="integer", name="string", email="string", member="boolean"),
    items={"type": "array", "items": _JSON_ITEM},
    remark=["null", "string"],
)
_PROTOBUF_ORDER = """syntax = "proto3";
message Order {
  enum State { OPEN = 0; PACKED = 1; SHIPPED = 2; }
  message Customer { int64 id = 1; string name = 2; string email = 3; bool member = 4; }
  message Item { string article = 1; string name = 2; int32 count = 3; double price = 4; }
  string reference = 1;
  int64 placed = 2;
  State state = 3;
  Customer customer = 4;
  repeated Item items = 5;
  optional string remark = 6;
}
"""


def _order_line(number: int) -> str:
    return json.dumps(order(number), ensure_ascii=False)


def _log_line(number: int) -> str:
    return f"2027-03-01T08:{number % 60:02}:00Z web-{number % 31} POST /basket/{number} 201 curl/8.5 eu-west"


class Kind(NamedTuple):
    """A kind of value. One with a schema is written as JSON, and encoded on its way into a topic."""

    name: str
    line: Callable[[int], str]
    schema: str = ""
    suffix: str = ""


LOG_LINES = Kind("lines", _log_line)
JSON = Kind("json", _order_line)
ESCAPED_JSON = Kind("escaped", lambda number: json.dumps(order(number)))
AVRO = Kind("avro", _order_line, json.dumps(_AVRO_ORDER), "avsc")
AVRO_ROWS = Kind("rows", lambda number: json.dumps(_table_row(number)), json.dumps(_AVRO_ROW), "avsc")
PROTOBUF = Kind("protobuf", _order_line, _PROTOBUF_ORDER, "proto")
JSON_SCHEMA = Kind("jsonschema", _order_line, json.dumps(_JSON_ORDER), "json")

# Rows that read the same number of records share a topic, which saves the time to fill another.
MANY_ORDERS, ORDERS, ENCODED_ORDERS, FEW_ORDERS, TABLE_ROWS = 300_000, 100_000, 50_000, 20_000, 30_000

_made: dict[Callable[[int], str], list[bytes]] = {}


def lines(kind: Kind, count: int) -> list[bytes]:
    made = _made.setdefault(kind.line, [])
    made += (kind.line(number).encode() for number in range(len(made), count))
    return made[:count]
