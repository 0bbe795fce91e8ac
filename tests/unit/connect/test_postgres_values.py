"""PostgreSQL's text values become the JSON values of Debezium. No database is needed."""

import pytest

from rivven_connect.postgres.values import PLACEHOLDER, Type, form_of

NO_MODIFIER = -1
DAY_MICROSECONDS = 86_400_000_000


def converted(name, text, modifier=NO_MODIFIER):
    return form_of(1, modifier, {1: Type(name)}).convert(text)


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("float8", "1.5", 1.5),
        ("float8", "-Infinity", "-Infinity"),
        ("numeric", "1.500", {"scale": 1, "value": "Dw=="}),
        ("numeric", "NaN", None),
        ("money", "-$0.05", "+w=="),
        ("bytea", "\\x00ff10", "AP8Q"),
        ("varbit", "1000000011", "AwI="),
        ("hstore", '"a"=>"1", "b \\" c"=>NULL', '{"a":"1","b \\" c":null}'),
        ("date", "1969-12-31", -1),
        ("date", "0001-12-31 BC", -719_163),
        ("date", "infinity", 2_146_033_979),
        ("time", "24:00:00", DAY_MICROSECONDS),
        ("timetz", "00:30:00.5+01", "23:30:00.5Z"),
        ("timetz", "12:00:00+00", "12:00:00Z"),
        ("timestamp", "1970-01-02 00:00:00.5", DAY_MICROSECONDS + 500_000),
        ("timestamp", "10000-01-01 00:00:00", 253_402_300_800_000_000),
        ("timestamptz", "2024-02-29 07:44:15.12+00", "2024-02-29T07:44:15.120000Z"),
        ("timestamptz", "0044-03-15 12:00:00+00 BC", "-0043-03-15T12:00:00.000000Z"),
        ("timestamptz", "-infinity", "-infinity"),
        ("interval", "P1DT-0.5S", DAY_MICROSECONDS - 500_000),
        ("interval", "P178000000Y", 2**63 - 1),
        ("interval", "-infinity", -(2**63)),
        ("circle", "<(1,2),3>", "<(1,2),3>"),
    ],
)
def test_text_of_a_base_type_becomes_debeziums_value(name, text, expected):
    assert converted(name, text) == expected


@pytest.mark.parametrize(
    ("name", "modifier", "text", "expected"),
    [
        ("numeric", (10 << 16) + 2 + 4, "-1.28", "gA=="),
        ("bit", 1, "1", True),
        ("time", 3, "00:00:01.25", 1250),
        ("timestamp", 3, "1969-12-31 23:59:59.999", -1),
        ("timestamptz", 0, "2024-02-29 07:44:15+00", "2024-02-29T07:44:15Z"),
    ],
)
def test_declared_precision_or_length_changes_the_value(name, modifier, text, expected):
    assert converted(name, text, modifier) == expected


def test_domain_is_converted_as_its_base_type_with_the_domains_precision():
    types = {1: Type("time"), 2: Type(base=1, base_modifier=3)}
    assert form_of(2, NO_MODIFIER, types).convert("00:00:01") == 1000


def test_array_keeps_dimensions_nulls_and_quoted_items_and_drops_its_bounds():
    form = form_of(2, NO_MODIFIER, {1: Type("text"), 2: Type(item=1)})
    assert form.convert('[0:1][1:2]={{a,NULL},{"NULL","b,\\"}"}}') == [["a", None], ["NULL", 'b,"}']]
    assert form.unchanged == [PLACEHOLDER]
