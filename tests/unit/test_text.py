"""Text of strangers in every format: nothing that drives a terminal, and the true text for programs."""

from __future__ import annotations

import csv
import json

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from rivven.text import audit_csv_line, cell, csv_line, json_text, visible, yaml_text

NAMES = [
    "orders",
    "group\n=1+41",
    "a\r\nb",
    "\x1b]0;title\x07\x1b[31mred",
    "\x9b2J of one character",
    "\u202etxt.exe\u202c",
    "\u2028\u2029\x85\ufeff",
    "tag\U000e0041",
    "half\ud800",
    "é 漢 🙂",
    'a "quote", \\ and \t',
]


@pytest.mark.parametrize("name", NAMES, ids=ascii)
def test_cli_output_is_lossless_for_programs_and_free_of_terminal_control_codes(name: str) -> None:
    facts = {name: [name, {"inner": name}]}
    for text, read in ((json_text(facts, 2), json.loads), (yaml_text(facts), yaml.safe_load)):
        assert read(text) == facts
        assert text.replace("\n", "").isprintable()
    assert json.loads(json_text(facts)) == facts and "\n" not in json_text(facts)
    assert visible(name).isprintable() and cell(name).isprintable()


@given(st.text(st.characters(exclude_categories=[])))
def test_any_text_round_trips_through_the_output_formats(text: str) -> None:
    assert json.loads(json_text([text])) == [text] == yaml.safe_load(yaml_text([text]))


@pytest.mark.parametrize("text", ["no", "y", "089", "0o17", "1e3", "-.5", "2026-01-31", "null", "~", "1_0"])
def test_yaml_output_quotes_strings_that_some_parser_would_read_as_another_type(text: str) -> None:
    assert yaml_text({"user": text}) == f"user: '{text}'\n"


def test_escaped_output_field_cannot_pass_for_two_fields() -> None:
    assert cell("x   principal=user:admin") == "x \\x20 principal=user:admin"


def rows(*lines: str) -> list[list[str]]:
    return list(csv.reader("".join(f"{line}\n" for line in lines).splitlines(keepends=True)))


def test_line_break_in_a_value_does_not_create_an_output_row() -> None:
    names = ["group\n=1+41", "a\rb", "a\r\nb", 'say "x", y']
    assert rows(csv_line(names), csv_line(["next"])) == [names, ["next"]]


@pytest.mark.parametrize(
    "formula", ["=1+41", "+1", "-1", "@SUM(A1)", "\t=1", "\r=1", "\n=1", "  =1", "\uff1d1+41"]
)
def test_csv_cells_that_look_like_formulas_get_a_removable_leading_apostrophe(formula: str) -> None:
    assert rows(csv_line(["a", formula, f"'{formula}"])) == [["a", f"'{formula}", f"''{formula}"]]


def test_audit_csv_never_has_a_formula_after_a_semicolon() -> None:
    assert audit_csv_line(["x;=1+41", "a; b"]) == "x\\u003b=1+41,a; b"


def test_csv_output_escapes_non_printing_characters() -> None:
    assert csv_line(["\u202eabc\x1b[2J", "\u200b=1+41"]) == "\\u202eabc\\x1b[2J,\\u200b=1+41"
