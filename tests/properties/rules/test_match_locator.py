"""The engine passes over texts in which it has located no match. That changes no finding and no masked byte.

The expected results come from walkers whose hook has no locator, and so searches every text on its own.
"""

import io
import json
import random
from collections import Counter

import fastavro
import pytest

from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.field_selection import Selection
from rivven.rules.formats import walker_of
from rivven.rules.masks import Growth
from rivven.rules.match_locator import _AHEAD_BYTES, MatchLocator
from rivven.rules.pattern_search import Inspector, Watches
from rivven.rules.patterns import Matcher
from rivven.rules.rule import DetectPii, MaskField, SeverityAction, TextPattern
from rivven.rules.walk_json import JsonTexts
from tests.properties.rules.personal_texts import SIGNS, VALUES
from tests.seeds import seeds
from tests.unit.rules import ordinary_events
from tests.unit.rules.harness import TOKEN_KEY, Rules, batch_of, prefixed, records_of, shape
from tests.unit.rules.protobuf_values import library

SEEDS = seeds(1)
OWN = [r"^K\d+$", r"\bK\d\b", r"K.*9|K", r"(?s)a.{3}K", r"\*\*$", r"(?m)^\d\d$", r"9\B"]
PERSONAL = [text for texts in VALUES.values() for text in texts] + ["K1", "K19", "07700900461", "12"]
NUMBERS = [0, 12, 4222222222222, 4012888888881881, 1800000000053, 219099999, -1.5]
AVRO = {
    "type": "record",
    "name": "Root",
    "fields": [
        {"name": "texts", "type": {"type": "array", "items": "string"}},
        {"name": "raw", "type": "bytes"},
        {"name": "named", "type": {"type": "map", "values": "string"}},
    ],
}
PROTOBUF = """syntax = "proto3"; package t;
message Root { repeated string texts = 1; bytes raw = 2; map<string, string> named = 3; }"""
SCHEMAS = {"JSON": "{}", "AVRO": json.dumps(AVRO), "PROTOBUF": PROTOBUF}


def some_text(rng):
    chance = rng.random()
    if chance < 0.4:
        return rng.choice(["", "lamp", "name", "Jörg", "7"])
    if chance < 0.5:
        return rng.choice(ordinary_events.texts(rng.choice(list(ordinary_events.KINDS)), 3))
    text = rng.choice(PERSONAL)
    if chance < 0.7:
        at = rng.randint(0, len(text))
        return text[:at] + rng.choice(SIGNS) + text[at + rng.randrange(2) :]
    if chance < 0.8:
        # With these lengths, the length prefix of Avro or Protobuf reads as a digit or a letter.
        return text.ljust(rng.choice([24, 25, 26, 28, 33, 48, 49, 50, 57, 65]), rng.choice(" ,"))
    if chance < 0.85:
        return json.dumps({"inner": text}).replace("@", "\\u0040").replace("2", "\\u0032", 1)
    if chance < 0.86:
        return " " * (_AHEAD_BYTES - rng.randrange(200)) + text
    return rng.choice([text, text, f"{text} or {rng.choice(PERSONAL)}"])


def some_json(rng, depth):
    chance = rng.random()
    if depth and chance < 0.3:
        return {some_text(rng): some_json(rng, depth - 1) for _ in range(rng.randrange(4))}
    if depth and chance < 0.4:
        return [some_json(rng, depth - 1) for _ in range(rng.randrange(4))]
    return rng.choice(NUMBERS) if chance < 0.6 else some_text(rng)


def some_payload(rng, kind):
    if kind == "JSON":
        document = {name: some_json(rng, 3) for name in "abc"}
        return json.dumps(document, ensure_ascii=rng.random() < 0.2).encode()
    fields = {
        "texts": [some_text(rng) for _ in range(rng.randrange(6))],
        "raw": rng.randbytes(rng.randrange(3)) + some_text(rng).encode(),
        "named": {some_text(rng): some_text(rng) for _ in range(rng.randrange(3))},
    }
    if kind == "PROTOBUF":
        return library(PROTOBUF)(**fields).SerializeToString(deterministic=True)
    encoded = io.BytesIO()
    fastavro.schemaless_writer(encoded, AVRO, fields)
    return encoded.getvalue()


def some_patterns(rng):
    builtin = [TextPattern(name, check=rng.choice(["", "", "none"])) for name in BUILTIN_PATTERNS]
    own = [TextPattern(f"own{at}", regex) for at, regex in enumerate(OWN)]
    return tuple(rng.sample(builtin, rng.randint(1, 4)) + rng.sample(own, rng.randrange(2)))


def searched_text_by_text(rules, kind, payloads):
    """Returns the masked payloads, the findings, and the matches of each rule."""
    growth, (mask, detection) = Growth(), rules.engine.plan.rules
    masking, detecting = Watches([mask], TOKEN_KEY, growth), Watches([detection], TOKEN_KEY, growth)
    hook = Inspector(masking, detecting, keys=False)
    texts = JsonTexts(growth, False, Inspector(masking, Watches((), b"", growth), keys=False))
    walker = walker_of(shape(kind, SCHEMAS[kind]), Selection().root, True, False, texts)
    indexes = (0,) if kind == "PROTOBUF" else ()
    masked, findings = [], []
    for payload in payloads:
        hook.found.clear()
        masked.append(walker.walk(payload, 0, len(payload), indexes, hook) or payload)
        findings.append(Counter(hook.found))
    return masked, sum(findings, Counter()), growth.take_matches()


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", SCHEMAS)
def test_engine_finds_and_masks_the_same_as_a_search_of_each_text(kind, seed):
    rng, found = random.Random(seed), 0
    prefix = prefixed(1, b"\0" if kind == "PROTOBUF" else b"")
    for _ in range(12):
        rules = Rules(
            MaskField(when="write", patterns=some_patterns(rng)),
            DetectPii(some_patterns(rng), (SeverityAction(rng.choice(["mask", "warn"]), "high"),)),
            shapes={1: shape(kind, SCHEMAS[kind])},
        )
        # A batch of one record takes the way of the event loop, unless it is too long for that.
        for count in 40, 1, 1, 1:
            payloads = [some_payload(rng, kind) for _ in range(count)]
            batch = batch_of(*[prefix + payload for payload in payloads])
            written = rules.write(batch, work_max=1 << 20 if len(batch) < 4000 else None)
            masked, findings, matches = searched_text_by_text(rules, kind, payloads)
            assert not written.refusals
            assert [each.value[len(prefix) :] for each in records_of(written.batch or batch)] == masked
            assert written.findings == findings
            assert Counter(written.counts.matched) == Counter(matches)
            found += sum(matches.values())
    assert found > 100


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("looks_ahead", [True, False])
def test_no_part_with_a_match_is_clear_in_any_order_of_questions(looks_ahead, seed):
    rng = random.Random(seed)
    matcher = Matcher([("email", "", True), *[("own", regex, True) for regex in OWN[:3]]])
    body = "".join(rng.choice(["K1", "a@b.example", " ", "9", "," * 90, "," * 5000]) for _ in range(200))
    locator, answers = MatchLocator([matcher], body.encode(), looks_ahead), set()
    assert locator.begin_record(0, len(body))
    for _ in range(2000):
        start = body.find(rng.choice("Ka9"), rng.randrange(len(body))) + rng.choice([0, 0, 1, -9])
        start = max(start, 0)
        end = min(start + rng.choice([1, 2, 11, 60]), len(body))
        answers.add(is_clear := locator.is_clear(start, end))
        assert not (is_clear and matcher.find(body[start:end].encode()))
    assert answers == {True, False}


def test_match_across_the_end_of_a_search_is_located():
    for before in range(_AHEAD_BYTES - 16, _AHEAD_BYTES + 2):
        body = b" " * before + b"ann@example.com"
        locator = MatchLocator([Matcher([("email", "", True)])], body, True)
        assert locator.begin_record(0, len(body))
        assert locator.is_clear(0, 1) and not locator.is_clear(before, len(body))


def test_engine_keeps_no_located_value_after_its_batch():
    rules = Rules(DetectPii((TextPattern("email"),)))
    assert rules.scan(batch_of(b'{"to": "ann@example.com"}')).findings
    [matcher] = rules.engine._scan_walker._matchers
    assert [search._located for search in matcher.candidates(b"ann@example.com")] == [None]
