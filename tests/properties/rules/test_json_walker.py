"""The engine against `json`, on random documents and rules: only selected fields differ."""

import json
import random

import pytest

from rivven.rules.rule import MaskField
from tests.fuzz.fuzz_rules import compare
from tests.seeds import seeds
from tests.unit.rules.harness import Rules, mutated

SEEDS = seeds(10)
NAMES = ("a", "bb", "é", "a/b", "~", "", "😀", "n" * 33)
TEXTS = ("", "plain", 'say "\\"', "\n\t\x00", "é€😀", "/", "\x7f", "[INFO] up", "{a}", "[")
WORDS = ("0", "-0", "1.50", "1E+2", "-12e-03", "9" * 30, "true", "false", "null")


def spelled(rng, text):
    def character(one):
        if one < " " or rng.random() < 0.2:
            units = one.encode("utf-16-be").hex(" ", 2).split()
            return "".join("\\u" + rng.choice([unit, unit.upper()]) for unit in units)
        return "\\" + one if one in '"\\' or (one == "/" and rng.random() < 0.5) else one

    return '"' + "".join(map(character, text)) + '"'


def document(rng, depth=0):
    def spaced(text):
        return rng.choice(["", "", " ", "\r\n\t"]) + text + rng.choice(["", "", " "])

    if depth and rng.random() < 0.15:
        return spaced(spelled(rng, document(rng, depth + 1)))
    kind = rng.random() + depth * 0.15
    size = range(rng.randrange(5))
    if kind < 0.6:
        members = (f"{spaced(spelled(rng, rng.choice(NAMES)))}:{document(rng, depth + 1)}" for _ in size)
        return spaced("{" + spaced(",".join(members)) + "}")
    if kind < 0.85:
        return spaced("[" + spaced(",".join(document(rng, depth + 1) for _ in size)) + "]")
    return spaced(spelled(rng, rng.choice(TEXTS)) if rng.random() < 0.5 else rng.choice(WORDS))


def selectors(rng):
    def pointer():
        segments = rng.choices([*NAMES, "*", "*", "*", "*"], k=rng.randint(1, 3))
        return "".join("/" + each.replace("~", "~0").replace("/", "~1") for each in segments)

    return tuple(pointer() if rng.random() < 0.6 else rng.choice(NAMES) for _ in range(rng.randrange(4)))


@pytest.mark.parametrize("seed", SEEDS)
def test_masked_json_still_decodes_and_only_selected_fields_differ(seed):
    rng = random.Random(seed)
    for _ in range(6):
        config = MaskField(fields=selectors(rng), except_=selectors(rng) if rng.random() < 0.4 else None)
        rules = Rules(config)
        for _ in range(10):
            value = document(rng).encode()
            assert compare(rules, config, value)
            compare(rules, config, mutated(rng, value, b'"\\{}[],:0-.eu \x0b\x80\xff'))


@pytest.mark.parametrize("seed", SEEDS)
def test_json_masking_preserves_every_byte_outside_the_selected_fields(seed):
    rng, rules = random.Random(seed), Rules(MaskField(fields=("secret",)))
    for _ in range(10):
        frame = f'[{document(rng)}, {{"secret" : @}},{document(rng)}]'.encode()
        assert rules.masked(frame.replace(b"@", b'"x"')) == frame.replace(b"@", b'"****"')


@pytest.mark.parametrize("opening", [r"\u007b", r"\u0020{", r" \u000A{"])
def test_json_that_is_encoded_twice_is_masked_if_it_begins_with_an_escape(opening):
    twice = f'"{opening}\\"card\\":\\"4111\\"}}"'
    masked = Rules(MaskField(fields=("card",))).masked(json.dumps({"payload": twice}).encode())
    assert json.loads(json.loads(json.loads(masked)["payload"])) == {"card": "****"}
