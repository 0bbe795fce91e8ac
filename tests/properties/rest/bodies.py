"""Random bodies for producing over HTTP, and the records that the manual says they mean.

It imports no product code.
"""

import json
from base64 import b64decode, b64encode
from typing import NamedTuple

KINDS = ("json", "binary", "text")
PARTITIONS = 3
BATCH_BYTES_MAX = 4000
"""The topic's `max.message.bytes`. A long body needs several batches."""

_LETTERS = 'abc xyz,:{}[]"\\/\n\t\x00\x7fé€\u2028😀'
_NUMBERS = ("0", "-0", "7", "-12", "1.50", "1e3", "2.5E-7", "1E+400", "0.10000000000000000001", "9" * 30)
_SPLINTERS = (
    b'"',
    b"\\",
    b",",
    b":",
    b"[",
    b"]",
    b"{",
    b"}",
    b"-",
    b"9",
    b"=",
    b" ",
    b"\0",
    b"\xff",
    b"\xc3",
)


class Digits(str):
    """A number as it was written."""


class Verbatim(str):
    """A text that goes into the body as it is."""


class Members(list):
    """An object's names and values, in their order and with repetitions."""


class Meant(NamedTuple):
    """Where partition or timestamp is None, the broker chooses."""

    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]
    partition: int | None = None
    timestamp: int | None = None


def written(value, gap=str, escapes=False):
    """JSON, with the result of `gap` between its tokens. By default it is compact."""
    if isinstance(value, Digits | Verbatim):
        return value
    if isinstance(value, dict | Members):
        pairs = value.items() if isinstance(value, dict) else value
        parts = [f"{gap()}:{gap()}".join(written(each, gap, escapes) for each in pair) for pair in pairs]
        return "{" + gap() + f"{gap()},{gap()}".join(parts) + "}"
    if isinstance(value, list):
        return "[" + f"{gap()},{gap()}".join(written(each, gap, escapes) for each in value) + gap() + "]"
    return json.dumps(value, ensure_ascii=escapes)


def meaning(body, kind):
    """The records of a body. It raises for one that has no meaning."""

    def stored(value, kind=kind):
        if value is None:
            return None
        if kind == "binary":
            return b64decode(value.rstrip("=") + "=" * (-len(value.rstrip("=")) % 4), validate=True)
        return (written(value) if kind == "json" else value).encode()

    def meant(record):
        headers = [dict(each) for each in record.get("headers") or ()]
        numbers = [record.get(name) for name in ("partition", "timestamp")]
        return Meant(
            stored(record.get("key")),
            stored(record.get("value")),
            [(each["key"], stored(each.get("value"), "binary")) for each in headers],
            *(None if number is None else int(number) for number in numbers),
        )

    document = json.loads(body.decode(), parse_int=Digits, parse_float=Digits, object_pairs_hook=Members)
    return [meant(dict(record)) for record in dict(document)["records"]]


def any_text(random):
    return "".join(random.choices(_LETTERS, k=random.choice([0, 1, 5, 40])))


def any_bytes(random):
    return random.randbytes(random.choice([0, 1, 2, 3, 40, 900]))


def _any_json(random, depth=3):
    shape = random.randrange(5 if depth else 3)
    if shape == 3:
        return [_any_json(random, depth - 1) for _ in range(random.randrange(3))]
    if shape == 4:
        names = random.choices(["z", "a", "", "é", "value"], k=random.randrange(3))
        return Members((name, _any_json(random, depth - 1)) for name in names)
    return [any_text(random), Digits(random.choice(_NUMBERS)), random.choice([True, False, None])][shape]


def _any_content(random, kind):
    if random.random() < 0.1:
        return None
    if kind == "binary":
        return b64encode(any_bytes(random)).decode()
    return _any_json(random) if kind == "json" else any_text(random)


def any_records(random, kind, now_ms):
    def any_record():
        names = random.choices(["trace", "", "é"], k=random.randrange(3))
        optional = {
            "key": _any_content(random, kind),
            "partition": random.randrange(PARTITIONS),
            "timestamp": now_ms - random.randrange(1_000_000),
            "headers": [{"key": name, "value": _any_content(random, "binary")} for name in names],
        }
        members = [
            ("value", _any_content(random, kind)),
            *random.sample(list(optional.items()), k=random.randrange(5)),
        ]
        return dict(random.sample(members, len(members)))

    return [any_record() for _ in range(random.choice([1, 2, 5, 30]))]


def body_of(random, records):
    gaps = random.choice([[""], ["", " ", "\n\t", "\r\n  "]])
    return written({"records": records}, lambda: random.choice(gaps), random.random() < 0.5).encode()


def faults(kind):
    """Each field of a record, with a value for which the whole body must be refused."""
    contents = {
        "json": [Verbatim("[" * 101 + "]" * 101)],
        "binary": ["a", "a b=", "é===", 7, [], True],
        "text": [7, {}, False],
    }
    wrong = {
        "key": contents[kind],
        "value": [*contents[kind], "long" * BATCH_BYTES_MAX],
        "valu": ["YQ=="],
        "partition": [-1, PARTITIONS, 1 << 31, 1 << 70, "one", 0.5, True, []],
        "timestamp": [-2, 1 << 62, 1 << 63, "noon", 0.5, {}],
        "headers": ["a", {"a": "YQ=="}, [7], [{"value": "YQ=="}], [{"key": 7}], [{"key": "a", "value": "!"}]],
    }
    return [(name, value) for name, values in wrong.items() for value in values]


def mangled(random, content):
    """The bytes with a few of them dropped, replaced, added or repeated, or without their end."""
    start = random.randrange(len(content) + 1)
    end = random.choice([start, start + 1, start + 1, start + 4, len(content)])
    middle = random.choice([b"", random.choice(_SPLINTERS), random.randbytes(1), content[start:end] * 2])
    return content[:start] + middle + content[end:]
