"""What is selected, and what takes its place."""

import json

import pytest

from rivven.rules.masks import RECORD_GROWTH_BYTES_MAX, mask_pattern_problem
from rivven.rules.rule import MaskField, TextPattern
from rivven.rules.walker import NESTING_MAX, display_name
from rivven.schemas.shape import Shape, TaggedField
from tests.unit.rules.harness import Rules, prefixed, token


def masked(value, *configs, **options):
    return json.loads(Rules(*configs, **options).masked(json.dumps(value).encode()))


@pytest.mark.parametrize(
    ("pattern", "text", "shown"),
    [
        ("****-****-****-{last4}", "4111-1111-1111-1234", "****-****-****-1234"),
        ("***-**-{last4}", "123-45-6789", "***-**-6789"),
        ("{first}***@{domain}", "jane@example.com", "j***@example.com"),
        ("*{last4}", "12345678", "*"),
        ("*{last4}", "123456789", "*6789"),
        ("*{last4}", "éééééé€€", "*"),
        ("*{last4}", "éééééé€€😀", "*é€€😀"),
        ("{first}*", "é€", "*"),
        ("{first}*", "é€a", "é*"),
        ("{first}{last4}{domain}", "", ""),
        ("{domain}", "no address", ""),
        ("{domain}", "a@b.org, card 4111", ""),
        ("{first}", '"quoted"', '"'),
        ("", "anything", ""),
        ("<{token}>", "é", f"<{token('é'.encode()).decode()}>"),
    ],
)
def test_mask_placeholders_reveal_less_than_half_of_a_value(pattern, text, shown):
    assert masked({"a": text}, MaskField(fields=("a",), mask_patterns={"a": pattern})) == {"a": shown}


def test_mask_pattern_that_is_too_long_or_has_an_unknown_placeholder_is_named():
    assert mask_pattern_problem("{first}***@{domain}") is None
    assert "{last5} is no placeholder" in mask_pattern_problem("{last5}")
    assert "256 bytes" in mask_pattern_problem("*" * 257)


def test_mask_tokens_are_equal_only_within_one_key_and_domain():
    def of(spelled, domain="", **options):
        config = MaskField(fields=("a",), mask_patterns={"a": "{token}"}, token_domain=domain)
        record = Rules(config, **options).seen((b"ab", b'{"a":"%s"}' % spelled))
        assert json.loads(record.value)["a"].encode() == record.key
        return record.key

    assert of(b"ab") == of(b"\\u0061b") == token(b"ab")
    assert len({of(b"ab"), of(b"ab", "other"), of(b"ab", token_key=b"another")}) == 3


def test_no_mask_token_is_made_without_a_token_key():
    assert Rules(MaskField(fields=("a",)), token_key=b"").seen((b"key", b"{}")) is None


def test_masking_a_container_masks_all_its_values_and_keeps_their_types():
    value = {"a": {"t": "x", "n": [1.5, None, True], "card": "1234567890"}, "b": 7}
    config = MaskField(fields=("a",), mask_patterns={"card": "{last4}"})
    assert masked(value, config) == {"a": {"t": "****", "n": [0, None, False], "card": "7890"}, "b": 7}


def test_field_listed_in_a_mask_stays_masked_even_inside_an_excepted_object():
    config = MaskField(fields=("ssn",), except_=("who", "/list/0"))
    value = {"who": {"ssn": "1", "id": 2}, "rest": 3, "list": [4, 5]}
    assert masked(value, config) == {"who": {"ssn": "****", "id": 2}, "rest": 0, "list": [0, 0]}


def test_array_index_in_a_mask_selects_every_item():
    assert masked([{"a": 1, "b": 1}] * 2, MaskField(fields=("/1/a",))) == [{"a": 0, "b": 1}] * 2


def test_field_with_conflicting_mask_patterns_is_masked_completely():
    one, other = (MaskField(fields=("a",), mask_patterns={"a": each}) for each in ("{last4}", "{first}"))
    assert masked({"a": "1234567890"}, one, one) == {"a": "7890"}
    assert masked({"a": "1234567890"}, one, other) == {"a": "****"}


def test_pattern_matches_are_masked_inside_strings_names_and_numbers():
    patterns = (TextPattern("credit_card"), TextPattern("email"))
    rules = Rules(MaskField(patterns=patterns, mask_patterns={"credit_card": "..{last4}"}))
    assert rules.masked(b'{"n":"pay \\u0034111111111111111 now"}') == b'{"n":"pay ..1111 now"}'
    assert rules.masked(b'{"a@example.com":4111111111111111,"b":1.0}') == b'{"****":0,"b":1.0}'


def test_mask_by_tags_uses_the_tags_of_all_schema_versions():
    shapes = {
        1: Shape("JSON", None, (TaggedField("/a", "a", ("PCI",)), TaggedField("/c", "c", ("other",)))),
        2: Shape("JSON", None, (TaggedField("", "b", ("PCI",)),)),
        3: Shape("JSON", None),
    }
    rules = Rules(MaskField(tags=("PCI",), mask_patterns={"PCI": "#"}), shapes=shapes)
    for version in shapes:
        value = prefixed(version, b'{"a":"1","x":{"a":"2","b":"3"},"c":"4"}')
        assert rules.masked(value) == prefixed(version, b'{"a":"#","x":{"a":"2","b":"#"},"c":"4"}')


def test_mask_by_tags_withholds_records_whose_schema_is_outside_its_subjects():
    shapes = dict.fromkeys((1, 2, 3), Shape("JSON", None))
    subjects = {"t-value": (1,), "more": (2,)}
    rules = Rules(MaskField(tags=("PCI",), subjects=("more",)), shapes=shapes, subjects=subjects)
    assert [rules.masked(prefixed(each, b"{}")) is not None for each in (1, 2, 3, 4)] == [1, 1, 0, 0]
    assert rules.masked(b"{}") is None
    unreadable = Rules(MaskField(tags=("PCI",)), shapes=shapes, subjects={"t-value": (1, 9)})
    assert unreadable.masked(prefixed(1, b"{}")) is None


@pytest.mark.parametrize(
    "value",
    [b'"lone"', b"4111", b"", b"plain", b"{}{}", b"[1,]", b"[01]", b"[NaN]", b'["\xff"]', b"\xef\xbb\xbf{}"],
)
def test_masked_read_withholds_a_value_that_is_not_strict_json_with_fields(value):
    assert Rules(MaskField(fields=("a",))).masked(value) is None


def test_masking_bounds_nesting_depth_and_output_growth():
    rules = Rules(MaskField(fields=("a",), mask_patterns={"a": "*" * 256}))
    assert rules.masked(b"[" * NESTING_MAX + b"]" * NESTING_MAX)
    assert rules.masked(b"[" * (NESTING_MAX + 1) + b"]" * (NESTING_MAX + 1)) is None
    assert rules.masked(b'{"a":[' + b'"",' * (RECORD_GROWTH_BYTES_MAX // 256) + b'""]}') is None
    assert rules.masked(b'{"a":""}')


def test_masking_diagnostics_hide_field_names_that_look_like_personal_data():
    assert [display_name(name) for name in (b"line2", b"x-user_id")] == ["line2", "x-user_id"]
    assert {display_name(name) for name in (b"a@b.c", b"c4111", b"Jane Doe", b"a" * 65, b"\xff")} == {"*"}
