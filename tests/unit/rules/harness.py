"""Runs the engine on batches as the broker does, and says what masks should do to decoded values."""

from __future__ import annotations

import base64
import hmac
import random

from rivven.records.batch import Record, build_batch, crc_matches, iterate_batches, read_records
from rivven.rules.engine import RuleEngine
from rivven.rules.masks import Growth
from rivven.rules.outcomes import SchemasLacking
from rivven.rules.pattern_search import Inspector, Watches
from rivven.rules.rule import DataRule, DetectPii, MaskField, RulePlan, TextPattern
from rivven.schemas.schema import SchemaSource, format_of

TOKEN_KEY = b"k" * 32


def prefixed(schema_id, payload):
    return b"\0" + schema_id.to_bytes(4) + payload


def guid_of(schema_id):
    return schema_id.to_bytes(16)


def token(text, domain="", key=TOKEN_KEY):
    derived = hmac.digest(key, b"rivven token " + domain.encode(), "sha256")
    return base64.b32encode(hmac.digest(derived, text, "sha256")[:16]).rstrip(b"=")


def batch_of(*records, **options):
    """A record is its value, or a tuple of key, value and perhaps headers."""
    whole = [each if isinstance(each, tuple) else (None, each) for each in records]
    return bytes(build_batch([Record(at, 1000 + at, *each) for at, each in enumerate(whole)], **options))


def records_of(batches):
    found = []
    for at, header in iterate_batches(batches):
        assert crc_matches(batches, at, header)
        found += read_records(batches, at, header)
    return found


class Rules:
    """The rules `r0`, `r1`, ... on the topic `t`, with a registry of `shapes` by id."""

    def __init__(self, *configs, shapes=None, subjects=None, token_key=TOKEN_KEY):
        self.shapes = shapes or {}
        if subjects is None:
            subjects = {"t-value": tuple(self.shapes)} if self.shapes else {}
        rules = tuple(DataRule(f"r{index}", ("t",), config) for index, config in enumerate(configs))
        self.engine = RuleEngine(RulePlan("t", rules, token_key, subjects))
        self.asked = []

    def _call(self, method, *arguments, **options):
        while True:
            try:
                return method(*arguments, **options)
            except SchemasLacking as lacking:
                assert not set(lacking.ids) & set(self.asked), "the engine asks twice"
                self.asked += lacking.ids
                for named in lacking.ids:
                    number = named if isinstance(named, int) else int.from_bytes(named)
                    self.engine.supply(named, number, self.shapes.get(number))

    def write(self, batch, **options):
        return self._call(self.engine.write, batch, **options)

    def read(self, *buffers, **options):
        return self._call(self.engine.read, buffers, **options)

    def scan(self, *buffers):
        return self._call(self.engine.scan, buffers)

    def seen(self, record):
        """The record as a masked reader gets it, or None if it is withheld."""
        found = records_of(self.read(batch_of(record)).batches)
        return found[0] if found else None

    def masked(self, value):
        record = self.seen(value)
        return None if record is None else record.value

    def stored(self, record):
        batch = batch_of(record)
        written = self.write(batch)
        assert not written.refusals
        return records_of(written.batch or batch)[0]

    def refusal(self, record):
        """Why a writer may not store the record, or None."""
        return next(iter(self.write(batch_of(record)).refusals), None)


def word_inspector(word, replacement, *others):
    """A walker's hook that replaces `word`, and then reports `replacement` and `others` to `words_seen`."""

    def watches(config):
        return Watches([DataRule("r", ("t",), config)], TOKEN_KEY, Growth())

    mask = MaskField(patterns=(TextPattern(word, word),), mask_patterns={word: replacement})
    detect = DetectPii(tuple(TextPattern(each, f"^{each}$") for each in (replacement, *others)))
    return Inspector(watches(mask), watches(detect), keys=False)


def words_seen(inspector):
    """The field and the word of each report."""
    return [(each.field, each.pattern) for each, count in inspector.found.items() for _ in range(count)]


def matches(selector, path):
    """A path has the names of fields, and None for an item of an array."""
    if not selector.startswith("/"):
        return bool(path) and path[-1] == selector
    segments = [each.replace("~1", "/").replace("~0", "~") for each in selector[1:].split("/")]
    return len(segments) == len(path) and all(a in ("*", b) for a, b in zip(segments, path, strict=True))


def is_selected(config, path):
    def within(selectors):
        return any(matches(each, path[:size]) for each in selectors for size in range(1, len(path) + 1))

    return within(config.fields) or (config.except_ is not None and not within(config.except_))


def mutated(rng: random.Random, data: bytes, likely: bytes = b"\x00\x01\x02\x7f\x80\xff") -> bytes:
    """The bytes with a few of them changed, dropped or added."""
    changed = bytearray(data)
    for _ in range(rng.randint(1, 3)):
        at = rng.randint(0, len(changed))
        new = [rng.choice(likely) if rng.random() < 0.8 else rng.randrange(256)]
        changed[at : at + rng.randint(0, 1)] = new[: rng.randint(0, 3)]
    return bytes(changed)


def shape(kind, text):
    return format_of(kind).shape(SchemaSource(kind, text, ()))
