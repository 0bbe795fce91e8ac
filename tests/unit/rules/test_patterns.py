"""The matcher and the built-in patterns. All numbers and addresses here are synthetic."""

import random

import pytest

from rivven.config.data_governance import PiiDetectionConfig
from rivven.records.batch import Record, build_batch
from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.engine import RuleEngine
from rivven.rules.outcomes import NeedsWorker
from rivven.rules.patterns import MATCHES_MAX, Matcher
from rivven.rules.rule import DataRule, DetectPii, RulePlan, TextPattern

NAMES = list(BUILTIN_PATTERNS)
BUILTIN = Matcher([(name, "", True) for name in NAMES])
SIXTEEN = r"\d{4}[- ]?\d{4}[- ]?\d{4}[- ]?\d{4}"


def found(text, matcher=BUILTIN):
    return [text.encode()[start:end].decode() for start, end, _ in matcher.find(text.encode())]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("credit_card", "4111111111111111"),
        ("credit_card", "5555-5555-5555-4444"),
        ("credit_card", "3782 822463 10005"),
        ("credit_card", "2223003122003222"),
        ("iban", "DE89370400440532013000"),
        ("iban", "GB82 WEST 1234 5698 7654 32"),
        ("ssn", "123-45-6789"),
        ("email", "zoë.a+b@mail.example.com"),
        ("ip_address", "192.0.2.17"),
        ("ip_address", "2001:db8::8a2e:7334"),
        ("phone", "+44 20 7946 0958"),
        ("phone", "(202) 555-0143"),
    ],
)
def test_each_pii_pattern_matches_its_value_alone_and_in_a_sentence(name, value):
    assert BUILTIN.find(value.encode()) == [(0, len(value.encode()), NAMES.index(name))]
    assert found(f"It is {value}, thanks.") == [value]


@pytest.mark.parametrize(
    "text",
    [
        "4111111111111112",
        "41111111111111110000000",
        "0.4111111111111111",
        "9fa4111111111111111c0",
        "550e8400-e29b-41d4-a716-400000000002",
        "DE88370400440532013000",
        "000-12-3456 666-12-3456 900-12-3456 123-00-4567 123-45-0000 1123-45-67890",
        "root@localhost",
        "256.1.1.1 1.2.3.4.5 std::bad_cast 12:30:45",
        "2026-03-01T10:00:00+0100 2026-03-01",
    ],
)
def test_pii_pattern_checks_prevent_false_positives(text):
    assert found(text) == []


@pytest.mark.parametrize("matcher", [BUILTIN, Matcher([("credit_card", SIXTEEN, True)])])
def test_card_pattern_matches_between_other_numbers_but_not_a_timestamp(matcher):
    assert found("2345 4111 1111 1111 1111 123", matcher) == ["4111 1111 1111 1111"]
    draw = random.Random(0).randrange
    times = [draw(1_600 * 10**digits, 1_999 * 10**digits) for digits in (9, 12, 15) for _ in range(300)]
    assert found(", ".join(map(str, times)), matcher) == []


def test_checksum_validation_of_a_pii_pattern_can_be_turned_off():
    assert found("1234-5678-9012-3456", Matcher([("credit_card", SIXTEEN, True)])) == []
    assert found("1234-5678-9012-3456", Matcher([("credit_card", SIXTEEN, False)])) != []


@pytest.mark.parametrize("regex", [r"^K\d+$", r"\bK\d+\b", r"\AK[^]$^]+\z", r"(?i)^\Qk\E\p{^L}[[:digit:]^]$"])
def test_pii_prefilter_on_raw_bytes_keeps_matches_of_anchored_patterns(regex):
    matcher = Matcher([("own", regex, True)])
    assert found("K12", matcher) == ["K12"]
    assert found("xK12x", matcher) == []
    assert matcher.may_hold(b"\xff\x800K12x") and not matcher.may_hold(b"nothing")


@pytest.mark.parametrize(
    ("regex", "why"), [("(?=a)", "RE2"), (r"(a)\1", "RE2"), ("a*", "empty"), ("", "needs a regex")]
)
def test_invalid_pii_pattern_is_refused(regex, why):
    with pytest.raises(ValueError, match=why):
        Matcher([("own", regex, True)])


def test_pii_matcher_at_its_match_limit_treats_the_rest_of_the_text_as_one_match():
    spans = Matcher([("own", "a*b|a", True)]).find(b"a" * 5_000)
    assert len(spans) == MATCHES_MAX and spans[-1][1] == 5_000
    assert Matcher([("own", "(a+)+b", True)]).find(b"a" * 100_000) == []


def test_pii_scan_of_a_text_with_many_near_matches_moves_to_a_worker_process():
    rule = DataRule("pii", (), DetectPii((TextPattern("iban"),)))
    engine = RuleEngine(RulePlan("orders", (rule,)))
    clean, alarming = (build_batch([Record(0, 0, None, word * 2_000, [])]) for word in (b"abcd ", b"GB12 "))
    assert engine.write(clean, 32 << 10).findings == {}
    with pytest.raises(NeedsWorker):
        engine.write(alarming, 32 << 10)


@pytest.mark.parametrize(("ending", "last"), [(b"", b"4111111111111111"), (b"\\n", b"")])
def test_many_records_that_only_pass_the_prefilter_are_searched_in_a_worker_process(ending, last):
    engine = RuleEngine(RulePlan("orders", (DataRule("pii", (), DetectPii((TextPattern("credit_card"),))),)))
    values = [b'{"at":1800000012345}' + ending] * 500 + [last]
    batch = build_batch([Record(offset, 0, None, value, []) for offset, value in enumerate(values)])
    with pytest.raises(NeedsWorker):
        engine.write(batch, 32 << 10)


def test_configuration_lists_the_same_built_in_pii_patterns_as_the_matcher():
    assert sorted(pattern.name for pattern in PiiDetectionConfig().in_force()) == sorted(NAMES)
