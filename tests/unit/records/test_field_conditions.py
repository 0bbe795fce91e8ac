"""Conditions on the fields of a message's JSON."""

import pytest

from rivven.records.field_conditions import FieldCondition

ORDER = (
    b'{"id": 9007199254740993, "zip": "01234", "total": 1.50, "cents": "150", "paid": true, "note": null,'
    b' "at": "2026-03-01", "a.b": {"c": "x = y"}, "tags": ["new", "GR\xc3\x96SSE"],'
    b' "items": [{"n": 1}, {"n": 5}]}'
)


@pytest.mark.parametrize(
    ("holding", "failing"),
    [
        ("id = 9007199254740993", "id = 9007199254740992"),
        ("id>9007199254740992", "id>9007199254740993"),
        ("zip = 01234", "zip = 1234"),
        ("total == 1.5", "total != 1.5"),
        ("cents >= 20", "cents < 20"),
        ("paid = true", "paid > 0"),
        ("note = null", "missing != 1"),
        ("note", "note.inner"),
        ("at <= 2026-03-01", "at > 2026-10-01"),
        ('a.b.c = "x = y"', "a.b = x"),
        ("a.b.c = 'x = y'", "a.b.c != 'x = y'"),
        ("zip = '01234'", "zip = '01234"),
        ("tags ~ größe", "tags = ne"),
        ("items.n = 5", "items.n = 3"),
        ("items.1.n = 5", "items.0.n = 5"),
        ("tags.0", "tags.2"),
        ('"paid" = true', '"first name"'),
        ("'a.b.c' ~ x", "'items[0]'"),
        ("zip != 'war and peace'", "first name = Ada L"),
        ("zip != https://example.com/?a=b", "$ref ~ <b>"),
    ],
)
def test_field_condition_holds_only_for_matching_json(holding, failing):
    assert FieldCondition(holding).holds(ORDER) and not FieldCondition(failing).holds(ORDER)


@pytest.mark.parametrize(
    "document", [b"", b"\xff", b'{"a":', b"[" * 100_000, b"7", b'{"a": 1e99999999999999999999}'], ids=len
)
def test_field_condition_does_not_match_a_value_of_another_shape_or_no_json(document):
    assert not FieldCondition("a > 1").holds(document)


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("status = paid and total > 100", "one condition"),
        ("status = 'paid' OR status = 'sent'", "one condition"),
        ("status=paid&&total>100", "one condition"),
        ("status = paid, total > 100", "one condition"),
        ("status: paid", "no operator"),
        ('"status":"paid"', "no operator"),
        ("status is paid", "no operator"),
        ("status <> paid", "unknown operator"),
        ("$.status = paid", "items.0.sku"),
        ("items[0].n = 1", "items.0.sku"),
    ],
)
def test_field_condition_in_another_syntax_is_refused_with_its_remedy(text, remedy):
    with pytest.raises(ValueError, match=remedy):
        FieldCondition(text)


@pytest.mark.parametrize("text", [" ", "= 1", "a ="])
def test_incomplete_field_condition_is_refused_with_an_example(text):
    with pytest.raises(ValueError, match="status = paid"):
        FieldCondition(text)
