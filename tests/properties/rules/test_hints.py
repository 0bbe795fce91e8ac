"""A pattern's hint hides none of its matches. All numbers and addresses are synthetic."""

import random

import pytest

from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.patterns import Matcher
from tests.seeds import seeds

SEEDS = seeds(1)
SIGNS = [*"0159aK ./:-+()@%_", "", "%40", "\u00a0", "\u2011", "\u0663", "\u017f", "\u212a"]
# Each spelling has a value that is as short as possible.
VALUES = {
    "credit_card": ["4012 8888 8888 1881", "4222222222222", "4012 888 888", "500000000009"],
    "iban": [
        "NO9386011117947",
        "GB82 WEST 1234 5698 7654 32",
        "\u017f\u212a9386011117947",
        "GB82 1234abcdef",
    ],
    "ssn": ["219-09-9999", "219 09 9999", "SSN: 219099999"],
    "email": ["a@example.org", "kim%40example.org", "用户@例子.测试"],
    "ip_address": ["192.0.2.8", "fe80::1", "2001:db8::", "::ffff:192.0.2.8"],
    "phone": ["+44 7700 900461", "+2901234", "+33.1.99.00.12.34", "020 7946 0958", "tel 5550199"],
}


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("checked", [True, False])
@pytest.mark.parametrize("name", BUILTIN_PATTERNS)
def test_pattern_has_the_same_matches_with_and_without_its_hints(name, checked, seed, monkeypatch):
    rng, hinted = random.Random(seed), Matcher([(name, "", checked)])
    monkeypatch.setitem(BUILTIN_PATTERNS, name, [each._replace(hint="") for each in BUILTIN_PATTERNS[name]])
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


def test_own_regex_keeps_its_first_alternative():
    assert Matcher([("own", "a|ab", True)]).find(b"ab") == [(0, 1, 0)]


def test_own_regex_under_a_built_in_name_matches_without_the_hint_of_the_built_in_one():
    assert Matcher([("email", " at ", False)]).find(b"a at b") == [(1, 5, 0)]
