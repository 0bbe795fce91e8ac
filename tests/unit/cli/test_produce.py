"""What `rivven produce` takes from its arguments and standard input, as shells and editors write it."""

from __future__ import annotations

import io

import click
import pytest

from rivven_cli.produce import lines
from rivven_cli.produce.commands import _expand_escapes
from rivven_cli.produce.json_records import record_from_json
from rivven_cli.produce.lines import blocks_of_lines, with_warnings


@pytest.mark.parametrize(
    ("typed", "meant"),
    [(r"\t", "\t"), ("::", "::"), (r"\x1f", "\x1f"), (r"a\\t", r"a\t"), (r"\q", r"\q"), ("\t", "\t")],
)
def test_produce_command_unescapes_a_separator_as_shells_pass_it(typed: str, meant: str) -> None:
    assert _expand_escapes(typed) == meant


class Pipe(io.BytesIO):
    """Hands out as little as a slow pipe may."""

    def __init__(self, content: bytes, size: int) -> None:
        super().__init__(content)
        self._size = size

    def read1(self, _size: int | None = -1) -> bytes:
        return self.read(self._size)


def lines_of(content: bytes, size: int = 1 << 20) -> list[bytes]:
    return [line for block in blocks_of_lines(Pipe(content, size)) for line in block]


@pytest.mark.parametrize("size", [1, 2, 3, 5, 1 << 20])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("text", ["", "größe\r\n", "a\n\nऊ\nlast", "\n", "a\r\nb\r\n\r\nc\rd\r"])
def test_produce_command_converts_text_with_any_byte_order_mark_to_utf_8(
    encoding: str, text: str, size: int
) -> None:
    expected = [line.removesuffix("\r").encode() for line in text.removesuffix("\n").split("\n")]
    assert lines_of(text.encode(encoding), size) == (expected if text else [])


def test_produce_command_leaves_bytes_without_a_byte_order_mark_unchanged() -> None:
    assert lines_of(b"\x00\xff\n\xff\xfe\n") == [b"\x00\xff", b"\xff\xfe"]


def test_produce_command_yields_each_input_line_before_the_next_one_arrives() -> None:
    assert next(blocks_of_lines(Pipe(b"a\nb\n", 2))) == [b"a"]


def test_produce_command_refuses_a_truncated_character_and_an_endless_line(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with pytest.raises(click.UsageError, match="begins as UTF-16"):
        lines_of(b"\xff\xfea\0b")
    monkeypatch.setattr(lines, "LINE_BYTES_MAX", 3)
    with pytest.raises(click.UsageError, match="longer than 3 bytes"):
        lines_of(b"a\nbcde\n", 2)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b"{", "is not JSON"),
        (b'"x"', "is not a record"),
        (b'{"payload": "x"}', "neither value nor value_base64"),
        (b'{"value": null, "headers": [{"name": "a", "value": 1}]}', "value must be a text"),
        (b'{"id": 1, "name": "tea", "value": "cheap"}', r"unknown fields \(id, name\): leave out --json"),
        (b'{"value": "a", "headers": [{"name": "a", "key": "b"}]}', r"a header has unknown fields \(key\)"),
        (b'{"value": "a", "value": "b"}', "has a field twice"),
        (b'{"value": "a", "value_base64": "Yg=="}', "both value and value_base64"),
        (b'{"value": "a", "headers": 0}', "headers must be a list"),
        (b'{"value": [NaN]}', "is not JSON"),
        (b'{"value": "\xe4"}', "save the text as UTF-8"),
        (b'{"value_base64": "?"}', "base64"),
        (b'{"value_base64": null}', "base64"),
        (b'{"value": null, "headers": {"a": "b"}}', "headers must be a list"),
        (b'{"value": null, "headers": [{"value": "b"}]}', "headers must be a list"),
        (b'{"value": null, "timestamp_ms": "now"}', "timestamp_ms must be a whole number"),
        (b'{"value": null, "partition": true}', "partition must be a whole number"),
        (b"\xff", "is not JSON"),
    ],
)
def test_produce_command_names_an_input_line_that_is_not_a_valid_record(line: bytes, reason: str) -> None:
    with pytest.raises(click.UsageError, match=f"^line 7.*{reason}"):
        record_from_json(line, "line 7", partition=-1, keep_partition=True)


@pytest.mark.parametrize(
    "written", [b'{"id":1}', '[1.10, 1e400, "ä"]'.encode(), b"12345678901234567890.10", b"false"]
)
def test_produce_command_writes_a_non_string_json_key_or_value_verbatim(written: bytes) -> None:
    line = b'{"key": %s, "value": %s}' % (written, written)
    assert record_from_json(line, "line 1", partition=-1, keep_partition=False)[:2] == (written, written)


@pytest.mark.parametrize(
    ("fields", "warning"),
    [
        (b'"topic": "t"', "the field topic is not written"),
        (b'"partition": 1', "use --keep-partitions"),
        (b'"timestamp_ms": 0', "get the present time"),
        (b'"topic": "t", "partition": 1, "offset": 2', ""),
    ],
)
def test_produce_command_reports_an_ignored_json_field_unless_consume_added_it(
    fields, warning, capsys
) -> None:
    record_from_json(b'{"value": "a", %s}' % fields, "line 1", partition=-1, keep_partition=False)
    said = capsys.readouterr().err
    assert warning in said if warning else not said


@pytest.mark.parametrize("size", [1, 1 << 20])
@pytest.mark.parametrize(
    ("content", "records", "warning"),
    [
        (b"a\rb\rc\r", 3, ""),
        ("a\r\nä\r\n".encode("utf-8-sig"), 2, ""),
        (b"a\rb\rc\n", 1, "carriage return"),
        (b"a\r\r\nb\r\r\n", 2, "carriage return"),
        (b"a\nb\n\n\n", 4, "blank lines"),
        (b"\r\na\r\n", 2, "blank lines"),
        (b"a\n \t\nb", 3, "blank lines"),
        ("a\nb".encode("utf-16-le"), 2, "if this is UTF-16"),
        ("größe\nmaß\n".encode("latin-1"), 2, "not UTF-8"),
        ("a\n".encode("utf-8-sig") * 2, 2, "byte-order mark"),
        (b"a\r\n\x1a", 2, "Ctrl-Z"),
    ],
)
def test_produce_command_warns_once_about_suspicious_input_lines(
    content, records, warning, size, capsys
) -> None:
    assert sum(map(len, with_warnings(blocks_of_lines(Pipe(content, size)), "file"))) == records
    assert [warning in line for line in capsys.readouterr().err.splitlines()] == ([True] if warning else [])
