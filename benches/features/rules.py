"""The broker's data rules, under kcat. Each rule covers the topics whose names begin with its own."""

from __future__ import annotations

import json
from functools import cache, partial
from pathlib import Path

from benches.features import inputs
from benches.features.consume import kcat_reads
from benches.features.inputs import AVRO, JSON, JSON_SCHEMA, LOG_LINES, Kind
from benches.features.produce import kcat_writes
from benches.features.rows import Peer, Row
from benches.features.testbed import Testbed, require
from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of

READER = Account("reader", "Reads only masked records, 42!")
ADDRESS = b"@example.org"
FIELDS = ["email", "remark"]
RULES = {
    "fields": ("MaskField", {"fields": FIELDS}),
    "tokens": ("MaskField", {"fields": FIELDS, "mask_patterns": dict.fromkeys(FIELDS, "{token}")}),
    "patterns": ("MaskField", {"patterns": ["email", "credit_card", "phone"]}),
    "written": ("MaskField", {"when": "write", "fields": ["email"]}),
    "valid": ("Validate", {}),
    "detected": (
        "DetectPii",
        {
            "patterns": [{"name": name, "severity": "high"} for name in BUILTIN_PATTERNS],
            "actions": [{"type": "mask", "severity": "high"}],
        },
    ),
}


@cache
def _put_in_force(testbed: Testbed) -> Path:
    """Returns the settings of a user who may read everything, but only masked."""
    rules = [
        {"name": name, "topics": [f"{name}_*"], "type": kind, "config": config}
        for name, (kind, config) in RULES.items()
    ]
    file = testbed.write("rules.yaml", json.dumps({"rules": rules}))
    testbed.execute(*testbed.rivven, "rules", "apply", "--yes", "-f", file)
    with admin_of(testbed.broker) as admin:
        admin.put_user(READER.user, READER.password)
    grant = "--principal", f"user:{READER.user}", "--resource", "topic:*", "--action", "consume", "--allow"
    testbed.execute(*testbed.rivven, "acl", "create", *grant)
    return testbed.broker.connection(account=READER).librdkafka_file(testbed.directory / "reader.properties")


def _read(rule: str, kind: Kind, testbed: Testbed, count: int) -> float:
    """Without a rule, the prefix is `plain`."""
    reader = _put_in_force(testbed)
    seconds = testbed.run(
        "kcat", "-q", "-F", reader, "-C", "-t", testbed.topic(kind, count, rule), "-c", count
    )
    addresses = testbed.output().count(ADDRESS)
    require(addresses == (0 if rule in RULES else count), f"{addresses} addresses were read")
    return seconds


def _write(rule: str, kind: Kind, testbed: Testbed, count: int) -> float:
    _put_in_force(testbed)
    return kcat_writes(kind, rule).work(testbed, count)


def _mask_on_write(rule: str, testbed: Testbed, count: int) -> float:
    """The broker's time alone, since kcat would take as much as the mask that this is compared with."""
    _put_in_force(testbed)
    file = testbed.file(JSON, count)
    with testbed.sink(JSON, count, rule, partitions=1) as topic, testbed.meter() as meter:
        testbed.execute(*testbed.kcat, "-P", "-t", topic, stdin=file)
    testbed.execute(*testbed.kcat, "-C", "-t", topic, "-o", -count, "-c", count)
    require(testbed.output().count(b"****") == count and ADDRESS not in testbed.output(), "the masks")
    return meter.in_servers


def _copy(rule: str, testbed: Testbed, count: int) -> float:
    """Writes values that already name their schema, whose id is the same in all subjects."""
    _put_in_force(testbed)
    source = testbed.topic(JSON_SCHEMA, count)
    testbed.execute(*testbed.kcat, "-C", "-t", source, "-c", count, "-D", "<end>")
    (file := testbed.directory / "encoded").write_bytes(testbed.output())
    with testbed.sink(JSON_SCHEMA, count, rule) as topic:
        return testbed.run(*testbed.kcat, "-P", "-t", topic, "-D", "<end>", stdin=file)


def _scan(kind: Kind, testbed: Testbed, count: int) -> float:
    seconds = testbed.run(*testbed.rivven, "rules", "scan", testbed.topic(kind, count))
    require(b"/customer/email" in testbed.output(), "the field with addresses")
    return seconds


def _masked(rule: str, title: str, kind: Kind) -> Row:
    peer = Peer("no mask", partial(_read, "plain", kind), inputs.ORDERS)
    large = inputs.ENCODED_ORDERS if kind.schema else inputs.ORDERS  # Encoding takes long.
    return Row(f"mask-{rule}-{kind.name}", "rules", title, partial(_read, rule, kind), peer, large)


ROWS = [
    _masked("fields", "a mask of two fields on read: JSON", JSON),
    _masked("fields", "a mask of two fields on read: Avro", AVRO),
    _masked("tokens", "a mask with tokens on read: JSON", JSON),
    _masked("patterns", "a mask by three patterns on read: JSON", JSON),
    _masked("patterns", "a mask by three patterns on read: Avro", AVRO),
    Row(
        "detect-json",
        "rules",
        "`DetectPii`: JSON, in the broker alone",
        partial(_mask_on_write, "detected"),
        Peer("a mask of one field", partial(_mask_on_write, "written")),
        inputs.FEW_ORDERS,
        target=10,
    ),
    Row(
        "detect-lines",
        "rules",
        "`DetectPii`: log lines",
        partial(_write, "detected", LOG_LINES),
        Peer("no rule", partial(_write, "plain", LOG_LINES)),
        300_000,
    ),
    Row(
        "detect-scan",
        "command",
        "`rules scan`: JSON",
        partial(_scan, JSON),
        kcat_reads(JSON),
        inputs.ORDERS,
    ),
    Row(
        "validate-json",
        "rules",
        "`Validate`: JSON Schema",
        partial(_copy, "valid"),
        Peer("no rule", partial(_copy, "plain")),
        inputs.ENCODED_ORDERS,
    ),
]
