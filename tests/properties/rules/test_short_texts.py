"""The matcher's shortcuts for short texts change no result. All numbers and addresses are synthetic.

No pattern tells a zero byte from the end of the text. So a text that is padded with them, until it is too
long for any shortcut, gives the expected result.
"""

import random

import pytest

from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.patterns import _SHORT_TEXT_BYTES, Matcher
from tests.seeds import seeds

SEEDS = seeds(1)
PADDING = bytes(_SHORT_TEXT_BYTES)
SIGNS = [*"0159aK ./:-+()@%_", "", "%40", "\u00a0", "\u2011", "\u0663", "\u017f", "\u212a"]
# Of each spelling, there is a value with as few of the signs that it needs as possible.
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


def compared(matcher, text):
    """Returns what the matcher finds."""
    spans = matcher.find(text.encode())
    assert spans == matcher.find(text.encode() + PADDING), text
    return spans


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("checked", [True, False])
@pytest.mark.parametrize("name", BUILTIN_PATTERNS)
def test_short_text_has_the_same_matches_as_a_padded_one(name, checked, seed):
    rng, matcher = random.Random(seed), Matcher([(name, "", checked)])
    found = 0
    for text in VALUES[name]:
        found += len(compared(matcher, text))
        # A change is kept while something is found, which leads to the smallest values that match.
        for _ in range(150):
            at = rng.randint(0, len(text))
            changed = text[:at] + rng.choice(["", rng.choice(SIGNS)]) + text[at + rng.randrange(2) :]
            if compared(matcher, changed):
                text = changed
    assert found >= 2


@pytest.mark.parametrize("name", BUILTIN_PATTERNS)
def test_pattern_finds_the_same_in_a_short_text_beside_others(name):
    # An IBAN's digits weigh least, and nothing is known about an own regex.
    for other in ("iban", "", True), ("own", "é+", True):
        matcher = Matcher([(name, "", False), other])
        for text in "é", *VALUES[name]:
            compared(matcher, text)


def test_own_regex_that_could_match_a_whole_text_keeps_its_first_alternative():
    assert compared(Matcher([("own", "a|ab", True)]), "ab") == [(0, 1, 0)]


def test_own_regex_under_a_built_in_name_matches_without_the_signs_of_the_built_in_one():
    assert compared(Matcher([("email", " at ", False)]), "a at b") == [(1, 5, 0)]
