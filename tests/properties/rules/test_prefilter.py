"""The prefilter hides no match of a pattern. All numbers and addresses are synthetic."""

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
def test_pattern_has_the_same_matches_with_and_without_the_prefilter(name, checked, seed, monkeypatch):
    rng, filtered = random.Random(seed), Matcher([(name, "", checked)])
    for spelling in BUILTIN_PATTERNS[name]:
        monkeypatch.setattr(spelling, "core", "(?s:.)")
    plain = Matcher([(name, "", checked)])

    def is_found(text):
        spans = plain.find(text.encode())
        assert filtered.find(text.encode()) == spans, text
        assert not spans or filtered.may_hold(text.encode()), text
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
def test_each_core_that_matches_a_text_also_matches_it_within_raw_bytes(name):
    matcher = Matcher([(name, "", True)])
    for text in [*VALUES[name], "07700900461"]:
        alone = set(matcher.candidates(text.encode()))
        for byte in range(256):
            around = bytes([byte])
            assert alone <= set(matcher.candidates(around + text.encode() + around)), (text, around)


def test_times_of_2027_are_ruled_out_without_a_check():
    """They contain cores, but a check in Python for each line would cost more than all else."""
    matcher = Matcher([(name, "", True) for name in BUILTIN_PATTERNS])
    for line in (b"2027-01-09 12:30:05 started", b'{"at":1800000012345}', b'{"at":1812345612345}'):
        assert not matcher.may_hold(line), line


def test_own_regex_keeps_its_first_alternative():
    assert Matcher([("own", "a|ab", True)]).find(b"ab") == [(0, 1, 0)]


def test_own_regex_under_a_built_in_name_matches_without_the_core_of_the_built_in_one():
    assert Matcher([("email", " at ", False)]).find(b"a at b") == [(1, 5, 0)]
