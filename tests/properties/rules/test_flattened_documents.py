"""The same document, nested and with dotted names, under random masks: no masked value shows in either."""

import itertools
import json
import operator
import random
import re

import pytest

from rivven.rules.rule import MaskField
from rivven.schemas.schema import SchemaSource, format_of
from tests.seeds import seeds
from tests.unit.rules.harness import Rules, prefixed, shape

SEEDS = seeds(10)
NAMES = ("a", "b", "card", "é")
SCHEMAS = {
    "AVRO": json.dumps(
        {
            "type": "record",
            "name": "Doc",
            "fields": [{"name": "tree", "type": {"type": "map", "values": "string"}}],
        }
    ),
    "PROTOBUF": 'syntax = "proto3"; message Doc { map<string, string> tree = 1; }',
}


def document(rng, numbers, depth=0):
    """Each leaf is a text that no other leaf contains."""
    kind = rng.random() if depth else 1
    if depth == 4 or kind < 0.3:
        return f"<{next(numbers)}>"
    if kind < 0.5:
        return [document(rng, numbers, depth + 1) for _ in range(2)]
    return {name: document(rng, numbers, depth + 1) for name in rng.sample(NAMES, 2)}


def children(value):
    return value.items() if isinstance(value, dict) else enumerate(value)


def leaves(value, path=()):
    if isinstance(value, str):
        return [(path, value)]
    return [leaf for name, inner in children(value) for leaf in leaves(inner, (*path, name))]


def flattened(rng, value, share, index=".{}"):
    """The value with about this share of its levels joined into dotted names."""
    if not isinstance(value, dict):
        return value if isinstance(value, str) else [flattened(rng, each, share, index) for each in value]
    flat, waiting = {}, list(value.items())
    for name, inner in waiting:
        # A name needs a dot to be a path, so brackets follow one.
        spelling = ".{}" if isinstance(inner, dict) or "." not in name else index
        if isinstance(inner, str) or rng.random() >= share:
            flat[name] = flattened(rng, inner, share, index)
        else:
            waiting += [(name + spelling.format(step), each) for step, each in children(inner)]
    return flat


def selector(rng, path):
    """An entry of `fields`, in any notation, that selects the leaf at `path` or something around it."""
    path = path[: rng.randint(1, len(path))]
    names = [step for step in path if isinstance(step, str)]
    pointer = "".join(f"/{'*' if rng.random() < 0.2 else step}" for step in ("tree", *path))
    return rng.choice([names[-1], ".".join(names[-2:]), ".".join(["$", "tree", *names]), pointer])


def texts_in(masked):
    return set(re.findall(rb"<[0-9]+>", masked))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("when", ["read", "write"])
def test_no_masked_value_shows_in_a_nested_or_a_flattened_document(seed, when):
    rng = random.Random(seed)
    shapes = {number: shape(kind, SCHEMAS[kind]) for number, kind in enumerate(SCHEMAS, 1)}
    for _ in range(8):
        nested = document(rng, itertools.count())
        chosen = rng.sample(leaves(nested), 2)
        masks = [MaskField(when=when, fields=(selector(rng, path),)) for path, _ in chosen]
        rules = Rules(*masks, shapes=shapes)

        def shown(value, rules=rules):
            return texts_in(rules.masked(value) if when == "read" else rules.stored(value).value)

        clear = shown(json.dumps({"tree": nested}).encode())
        assert clear.isdisjoint(text.encode() for _, text in chosen)
        # A wildcard also stands for a whole dotted name, so it may mask more in the flattened form.
        agrees = operator.le if any("*" in mask.fields[0] for mask in masks) else operator.eq
        flat = flattened(rng, nested, 1)
        for form in (flat, flattened(rng, nested, 0.5), flattened(rng, nested, 0.8, "[{}]")):
            for tree in (form, json.dumps(form)):
                assert agrees(shown(json.dumps({"tree": tree}).encode()), clear), (masks, tree)
        for number, kind in enumerate(SCHEMAS, 1):
            payload = format_of(kind).encode(SchemaSource(kind, SCHEMAS[kind]), {"tree": flat})
            assert agrees(shown(prefixed(number, payload)), clear), (masks, kind, flat)
