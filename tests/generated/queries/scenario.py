"""A history of four topics, one of each format, whose schemas change while statements are asked."""

import json
import re
from collections import Counter
from contextlib import suppress
from typing import NamedTuple

import duckdb
import pytest
from confluent_kafka.serialization import MessageField, SerializationContext

from rivven_client import ClientFailed
from tests.conformance.client import fresh
from tests.generated.driver import Impossible, Scenario, step
from tests.generated.queries import shapes, statements
from tests.generated.queries.formats import VERSIONS
from tests.generated.queries.truth import comparable

SEALED_FIELD = "who"
_ABOUT_SEALS, _ABOUT_TRANSACTIONS, _AS_TEXT = "encrypt|seal", "transaction", "as text"


class Record(NamedTuple):
    offset: int
    value: bytes | None
    """In clear, also if a field was sealed."""
    version: object


class Topic:
    def __init__(self, shape):
        self.shape, self.name = shape, re.sub(r"\W", "_", fresh(shape.format))
        self.versions = []
        self.records = []
        self.pending = []
        """The records of the open transaction."""
        self.columns = []

    def visible(self):
        return [each for each in self.records if not self.pending or each.offset < self.pending[0].offset]


class QueryHistory(Scenario):
    def __init__(self, site, truth):
        super().__init__()
        self.site, self.truth = site, truth
        self.topics = {}
        self.changed = []
        """The topics that the last step has changed."""
        self.changes = {(format_, name) for format_, names in shapes.CHANGES.items() for name in names}
        """The kinds of change that have yet to happen."""
        self.sealed = set()
        self.outcomes = Counter()

    def begin(self, seed):
        self.random.seed(seed)
        self.site.open()
        for format_ in shapes.FORMATS:
            topic = self.topics[format_] = Topic(shapes.Shape(format_, self.random))
            self.site.create(topic.name)
            self._add_version(topic)
            self._write(topic, self._values(topic, 8))

    def lacking(self):
        return super().lacking() | {f"{name} in {format_}" for format_, name in self.changes}

    def check(self):
        for topic in dict.fromkeys(self.changed):
            self._load(topic)
            clear = [each for each in topic.columns if not each.fields & self.sealed]
            self._compare(statements.everything(topic.name, clear))
        self.changed.clear()

    def finish(self):
        assert self.outcomes["compared"] >= 0.8 * self.outcomes.total(), self.outcomes

    @step(16)
    def ask(self):
        # Times in JSON are the hard case, so half of the statements have no other topics.
        formats = shapes.FORMATS if self.chance(0.5) else [shapes.PLAIN, shapes.JSON_SCHEMA]
        tables = {self.topics[each].name: self.topics[each].columns for each in formats}
        self._compare(statements.Writer(self.random, tables).statement())

    @step(4)
    def change_schema(self):
        """Makes a few versions. Some of them, also the newest, may write nothing."""
        format_ = self.pick({format_ for format_, _ in self.changes} or shapes.FORMATS)
        topic = self.topics[format_]
        for _ in range(self.random.randint(3, 6)):
            self._change(topic)
            self._add_version(topic)
            if self.chance(0.7):
                self._write(topic, self._values(topic, 2))

    @step(1)
    def write_as_an_older_program(self):
        topic = self.pick(self.topics.values())
        version = self.pick(topic.versions)
        self.note(f"{topic.name}: version {topic.versions.index(version) + 1} writes, and a key is deleted")
        self._write(topic, [*self._values(topic, 2, version), None], version)

    @step(1)
    def open_transaction(self):
        self.require(not any(topic.pending for topic in self.topics.values()))
        topic = self.pick(self.topics.values())
        self.note(f"{topic.name}: a transaction stays open, and other records follow")
        values = self._values(topic, 2)
        offsets = self.site.write(topic.name, [("k", value, []) for value in values], in_transaction=True)
        topic.pending = [Record(*each, topic.versions[-1]) for each in zip(offsets, values, strict=True)]
        self._write(topic, self._values(topic, 2))

    @step(2)
    def end_transaction(self):
        topic, commit = self.pick(each for each in self.topics.values() if each.pending), self.chance(0.5)
        self.note(f"{topic.name}: the transaction {'commits' if commit else 'aborts'}")
        self.site.end_transaction(topic.name, commit, topic.records[-1].offset)
        if commit:
            topic.records = sorted(topic.records + topic.pending, key=lambda record: record.offset)
        topic.pending = []
        self.changed.append(topic)

    @step(1)
    def seal_a_field(self):
        topic = self.topics[shapes.PLAIN]
        self.require(not self.sealed and not topic.pending)
        self.note(f"{topic.name}: a producer seals {SEALED_FIELD}")
        [value] = self._values(topic, 1)
        value = json.dumps(json.loads(value) | {SEALED_FIELD: "ann"}).encode()
        [offset] = self.site.write(topic.name, [("k", *self.site.seal(topic.name, value, SEALED_FIELD))])
        topic.records.append(Record(offset, value, topic.versions[-1]))
        self.changed.append(topic)
        self.sealed.add((topic.name, SEALED_FIELD))
        _, warnings = self._query(f"SELECT count(*) FROM {topic.name} WHERE {SEALED_FIELD} = 'ann'")
        self.expect(_says(warnings, topic.name, _ABOUT_SEALS), f"no word of the sealed field: {warnings}")

    @step(1)
    def spell_a_field_in_two_ways(self):
        """SQL cannot tell the names apart, so a query must read the one that it spells, or name the other."""
        topic, name = self.topics[shapes.PLAIN], f"userId{len(self.history)}"
        self.require(not topic.pending)
        self.note(f"{topic.name}: one record has {name}, and two have {name.upper()}")
        self._write(topic, [json.dumps({each: 1}).encode() for each in (name, name.upper(), name.upper())])
        rows, warnings = self._query(f'SELECT count("{name.upper()}") FROM {topic.name}')
        self.expect(rows == [(2,)] or _says(warnings, topic.name, name), f"the other spelling: {rows}")

    @step(1)
    def compare_with_no_date(self):
        """DuckDB refuses a constant that is no date. A query must not silently compare texts instead."""
        topic = self.topics[shapes.PLAIN]
        column = self.pick(each for each in topic.columns if each.kind in ("date", "time"))
        sql = f"SELECT count(*) FROM {topic.name} WHERE {column.sql} >= '{self.pick(shapes.DAYS):%Y%m%d}'"
        with pytest.raises((duckdb.Error, OSError), match="Conversion Error"):
            self.truth.answer(sql)
        try:
            rows, warnings = self._query(sql)
        except ClientFailed as refusal:
            self.expect(
                re.search("Conversion Error|ISO", str(refusal)), f"refused for another reason: {refusal}"
            )
        else:
            self.expect(_says(warnings, topic.name, _AS_TEXT), f"silently compared as text: {rows}")

    def expect(self, condition, fault):
        assert condition, fault

    def _change(self, topic):
        """Prefers a kind of change that has yet to happen."""
        format_ = topic.shape.format
        names = self.random.sample(shapes.CHANGES[format_], len(shapes.CHANGES[format_]))
        for name in sorted(names, key=lambda name: (format_, name) not in self.changes):
            with suppress(Impossible):
                self.note(f"{topic.name} {getattr(topic.shape, name)(self)}")
                self.changes.discard((format_, name))
                return

    def _add_version(self, topic):
        version = VERSIONS[topic.shape.format](topic.shape, self.site.registry)
        if version.schema is not None:
            self.site.register(topic.name, version.schema)
        topic.versions.append(version)
        self.changed.append(topic)

    def _values(self, topic, number, version=None):
        version, context = version or topic.versions[-1], SerializationContext(topic.name, MessageField.VALUE)
        return [version.write(shapes.value_of(version.root, self.random), context) for _ in range(number)]

    def _write(self, topic, values, version=None):
        offsets = self.site.write(topic.name, [("k", value, []) for value in values])
        for offset, value in zip(offsets, values, strict=True):
            topic.records.append(Record(offset, value, version or topic.versions[-1]))
        self.changed.append(topic)

    def _load(self, topic):
        newest, rows = topic.versions[-1], []
        for offset, value, version in topic.visible():
            fields = {} if value is None else newest.read(value, version)
            rows.append(fields | {"_offset": offset})
        topic.columns = self.truth.load(topic.name, topic.shape.format, newest.root, rows)

    def _query(self, sql):
        self.note(sql)
        return self.site.query(sql)

    def _compare(self, statement):
        right = comparable(self.truth.answer(statement.sql), statement)
        try:
            rows, warnings = self._query(statement.sql)
        except ClientFailed as refusal:
            self.outcomes["refused"] += 1
            self.expect(statement.needs_two_types and _AS_TEXT in str(refusal), f"refused: {refusal}")
            return
        for topic in self.topics.values():
            ends_early = bool(topic.pending) and topic.name in statement.topics
            said = _says(warnings, topic.name, _ABOUT_TRANSACTIONS)
            self.expect(said == ends_early, f"{topic.name} ends early: {ends_early}, but warned: {warnings}")
        got = comparable(rows, statement)
        if got != right and self._is_excused(statement, warnings):
            self.outcomes["excused"] += 1
            return
        self.outcomes["compared"] += 1
        self.expect(got == right, f"{_difference(got, right, statement)}; warnings: {warnings}")

    def _is_excused(self, statement, warnings):
        if any(_says(warnings, topic, _ABOUT_SEALS) for topic, _ in statement.fields & self.sealed):
            return True
        return statement.needs_two_types and any(_AS_TEXT in each for each in warnings)


def _says(warnings, topic, pattern):
    return any(topic in each and re.search(pattern, each, re.IGNORECASE) for each in warnings)


def _difference(got, right, statement):
    for number, (one, other) in enumerate(zip(got, right, strict=False)):
        for column, cell, right_cell in zip(statement.columns, one, other, strict=True):
            if cell != right_cell:
                return f"{column.sql} of row {number} is {cell!r}, not {right_cell!r}"
    return f"{len(got)} rows, not {len(right)}"
