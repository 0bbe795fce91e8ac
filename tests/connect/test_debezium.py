"""The source's records beside Debezium's, for all usual types and all kinds of changes.

`WRITE_GOLDEN=1` makes the nightly test write down anew what Debezium gives.
"""

from __future__ import annotations

import hashlib
import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from tests.architecture.source import ROOT
from tests.connect.all_types import BEFORE, CHANGES, TABLES, VALUES
from tests.connect.debezium import debezium, records_of, version
from tests.connect.postgres import Postgres
from tests.features.transforms.runners import Runner
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

GOLDEN = ROOT / "tests/golden/postgres/debezium.jsonl"
PLACES = ("txId", "lsn", "ts_ms", "ts_us", "ts_ns")
OURS = {
    "numeric(5,-2)": ["MAw=", "AA=="],
    "varbit(1)": [True, False],
    "name": ["plain"],
    "hstore": ["{}", '{"a":"1","é":"NULL","b \\" c":null}'],
    "integer[]": [[], [1, None, 3], [1, 2], [[1, 2], [3, 4]]],
    "positive[]": [[7]],
    "interval[]": [[86_400_000_000]],
    "money[]": [["AJY="]],
    "int4multirange": ["{[1,2),[5,7)}"],
    "circle": ["<(1,2),3>"],
    "box[]": [["(1,1),(0,0)", "(2,2),(1,1)"]],
    "pair": ["(1,a)"],
}
"""The source's values for the types in which the manual names a difference."""


def shortened(value):
    text = json.dumps(value, sort_keys=True)
    return value if len(text) < 300 else f"sha256:{hashlib.sha256(text.encode()).hexdigest()[:16]}"


def comparable(table, record):
    """All of a record that is the same in every run. Of times and positions, the names remain."""
    headers = [[name, value.decode()] for name, value in record.headers if ".context." not in name]
    found = {"table": table, "key": record.key and record.key.decode(), "headers": headers, "value": None}
    if record.value is not None:
        found["value"] = value = json.loads(record.value)
        for row in filter(None, (value["before"], value["after"])):
            row.update({name: shortened(each) for name, each in row.items()})
            if table == "types":  # Most of this table is null.
                value["after"] = {name: each for name, each in row.items() if each is not None}
        source = value["source"]
        for part in (value, source):
            part.update(dict.fromkeys(part.keys() & {*PLACES, "sequence", "version", "name"}, 0))
        source["snapshot"] = source["snapshot"] != "false"
    return found


def with_named_differences(records):
    for record in records:
        value = record["value"]
        if record["table"] == "types":
            row = value["after"]["id"] % 100
            value["after"] |= {name: values[row] for name, values in OURS.items() if row < len(values)}
        if record["table"] == "defaults" and value:
            (value["after"] or value["before"])["n"] = None
            if value["before"]:
                value["before"]["t"] = ""
        if record["key"] or value:
            yield record


class Site:
    """A database of all types, which the source `shop` follows."""

    def __init__(self, stack, directory):
        self.pg = stack.enter_context(Postgres())
        for statement in BEFORE:
            self.pg.execute(statement)
        self.config = self.pg.source_config("postgres", TABLES)
        rights = {"authorization": {"super_users": ["User:admin", "User:ANONYMOUS"]}}
        self.broker = ShippedBroker(directory / "broker", protocols=("sasl_ssl", "plaintext"), extra=rights)
        stack.enter_context(self.broker)
        sources = {"shop": {"connector": "postgres-cdc", "config": self.config}}
        self.runner = stack.enter_context(Runner(self.broker, directory / "runner", sources=sources))

    def read(self, prefix, table):
        return records_of(self.broker, f"{prefix}.public.{table}")

    def change(self, *prefixes):
        def wait_for(count):
            for prefix in prefixes:
                until(lambda at=prefix: len(self.read(at, "last")) == count, 180, self.runner.logged)

        wait_for(1)
        for statement in CHANGES:
            self.pg.execute(statement)
        wait_for(2)

    def records(self, prefix):
        with ThreadPoolExecutor(len(TABLES)) as threads:  # A reader mostly waits for its connections.
            topics = zip(TABLES, threads.map(partial(self.read, prefix), TABLES), strict=True)
            return [comparable(table, record) for table, records in topics for record in records]


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(stack, tmp_path)


def golden():
    return [json.loads(line) for line in GOLDEN.read_text().splitlines()[1:]]


def fields_of(value, path=""):
    """As texts, because Python takes 0, 0.0 and False for equal."""
    if isinstance(value, dict):
        for name, member in value.items():
            yield from fields_of(member, f"{path}/{name}")
    else:
        yield f"{path} = {json.dumps(value)}"


def is_truncation(value):
    return bool(value) and value["op"] == "t"


def assert_alike(ours, debeziums):
    assert [(each["table"], each["key"]) for each in ours if is_truncation(each["value"])] == [
        ("pairs", None)
    ]
    ours = [each for each in ours if not is_truncation(each["value"])]
    mine, theirs = (
        set(fields_of(dict(enumerate(each)))) for each in (ours, with_named_differences(debeziums))
    )
    different = sorted([*(mine - theirs), *(f"{each} (Debezium)" for each in theirs - mine)])
    assert not different, "\n".join(different)


@pytest.mark.slow
def test_postgres_source_writes_the_same_records_as_recorded_from_debezium(site):
    site.change("shop")
    assert_alike(site.records("shop"), golden())
    for record in site.read("shop", "types"):
        assert list(json.loads(record.value)["after"]) == ["id", *VALUES]


@pytest.mark.nightly
def test_postgres_source_matches_a_live_debezium_on_the_same_database(site, tmp_path):
    servers = site.broker.connection("plaintext").bootstrap
    with debezium(tmp_path / "debezium", servers, site.config, "theirs"):
        site.change("shop", "theirs")
    theirs = site.records("theirs")
    if os.environ.get("WRITE_GOLDEN"):
        credit = {"written by": f"Debezium {version()} (debezium.io, Apache License 2.0)"}
        credit["for"] = "tests/connect/all_types.py, reduced by tests/connect/test_debezium.py"
        lines = [json.dumps(line, separators=(",", ":"), sort_keys=True) for line in (credit, *theirs)]
        GOLDEN.write_text("\n".join(lines) + "\n")
    assert theirs == golden()
    assert_alike(site.records("shop"), theirs)

    def places(prefix):
        values = [
            json.loads(each.value) for table in TABLES for each in site.read(prefix, table) if each.value
        ]
        return [[value["source"][name] for name in PLACES] for value in values if value["op"] in "cud"]

    assert places("shop") == places("theirs")


def test_manual_names_each_column_type_that_differs_from_debezium():
    page = (ROOT / "docs/reference/postgres.md").read_text()
    differences = page.partition("## Differences from Debezium")[2].split("\n## ")[0]
    words = {"positive[]": "domains", "pair": "composite", "int4multirange": "multirange", "box[]": "`box`"}
    words |= {"integer[]": "dimensions", "interval[]": "`interval`", "money[]": "`money`"}
    assert [name for name in OURS if words.get(name, f"`{name}`") not in differences] == []
