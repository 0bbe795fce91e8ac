"""A pattern's hint hides none of its matches. All numbers and addresses are synthetic."""

import random

import pytest

from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.patterns import Matcher
from tests.properties.rules.personal_texts import SIGNS, VALUES
from tests.seeds import seeds

SEEDS = seeds(1)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("checked", [True, False])
@pytest.mark.parametrize("name", BUILTIN_PATTERNS)
def test_pattern_has_the_same_matches_with_and_without_its_hints(name, checked, seed, monkeypatch):
    rng, hinted = random.Random(seed), Matcher([(name, "", checked)])
    without_hints = tuple(each._replace(hint="") for each in BUILTIN_PATTERNS[name])
    monkeypatch.setitem(BUILTIN_PATTERNS, name, without_hints)
    plain = Matcher([(name, "", checked)])

    def is_found(text):
        spans = plain.find(text.encode())
        assert hinted.find(text.encode()) == spans, text
        return bool(spans)

    assert sum(map(is_found, VALUES[name])) >= 2
    for text in VALUES[name]:
        # A change is kept while something is found, which leads to the oddest values that match.
        for _ in range(150):
            at = rng.randint(0, len(text))
            changed = text[:at] + rng.choice(["", rng.choice(SIGNS)]) + text[at + rng.randrange(2) :]
            if is_found(changed):
                text = changed


@pytest.mark.parametrize("name", BUILTIN_PATTERNS)
def test_each_hint_that_matches_a_text_also_matches_it_within_raw_bytes(name):
    matcher = Matcher([(name, "", True)])
    for text in [*VALUES[name], "07700900461"]:
        alone = set(matcher.candidates(text.encode()))
        for byte in range(256):
            around = bytes([byte])
            assert alone <= set(matcher.candidates(around + text.encode() + around)), (text, around)


def test_own_regex_keeps_its_first_alternative():
    assert Matcher([("own", "a|ab", True)]).find(b"ab") == [(0, 1, 0)]


def test_own_regex_under_a_built_in_name_matches_without_the_hint_of_the_built_in_one():
    assert Matcher([("email", " at ", False)]).find(b"a at b") == [(1, 5, 0)]
