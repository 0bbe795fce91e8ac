"""Formats of `rivven consume -f`; that kcat prints the same is shown beside kcat itself."""

from __future__ import annotations

import click
import pytest

from rivven_cli.consume.record_format import RecordFormat
from rivven_client.consumer.record_reader import Received

RECORD = Received("t", 3, 42, 1700000000000, b"k\x1b[2J", None, (("a", b"1"), ("n", None)))


@pytest.mark.parametrize(
    ("form", "printed"),
    [
        ("%t-%p@%o %T%%\\n", b"t-3@42 1700000000000%\n"),
        ("%s|%S|%R", b"|-1|\xff\xff\xff\xff"),
        ("%h %K", b"a=1,n=NULL 5"),
        (r"\x41\66\t\\\q" + "\\", b"AB\t\\q\\"),
        ("größe\n", "größe\n".encode()),
        ("", b""),
    ],
)
def test_consume_command_format_string_expands_tokens_and_escapes(form: str, printed: bytes) -> None:
    assert RecordFormat(form, escaped=False)(RECORD) == printed


def test_consume_command_format_escapes_terminal_control_codes_in_records() -> None:
    assert b"\x1b" not in RecordFormat("%k", escaped=True)(RECORD)
    assert RecordFormat("%k", escaped=False)(RECORD) == b"k\x1b[2J"


@pytest.mark.parametrize("form", ["%z", "a%", "%"])
def test_unknown_consume_format_token_is_refused_with_the_valid_tokens(form: str) -> None:
    with pytest.raises(click.UsageError, match="there are %s, "):
        RecordFormat(form, escaped=False)
