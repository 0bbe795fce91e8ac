"""Kafka's offsets file is read however it was saved, and a doubtful one is refused whole."""

from io import BytesIO

import click
import pytest

from rivven_cli.offsets_file import format_offsets, read_offsets

OFFSETS = {("orders", 0): 57, ("orders", 10): 0, ("pay.ments", 2): 2**40}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("separator", ",;\t")
def test_exported_offsets_are_read_back_as_shells_and_spreadsheets_save_them(encoding, separator):
    text = f"Topic,Partition,Offset\n{format_offsets(OFFSETS)}\n,,\n".replace(",", separator)
    assert read_offsets(BytesIO(text.replace("\n", "\r\n").encode(encoding)), "f", "g") == OFFSETS


def test_file_of_several_groups_gives_only_the_offsets_of_the_named_one():
    text = b'"a, b","orders",0,5\nother,orders,0,9\nother,orders,1,9\n'
    assert read_offsets(BytesIO(text), "f", "a, b") == {("orders", 0): 5}
    with pytest.raises(click.UsageError, match="no offsets for the group g"):
        read_offsets(BytesIO(text), "f", "g")


@pytest.mark.parametrize(
    "row", [b"t,1", b"t,1,-1", b"t,1,1.2E+10", b",1,2", b"t,0,6", b't,1,"2', b"\xff,1,2"]
)
def test_wrong_row_of_an_offsets_file_is_refused_with_its_line(row):
    with pytest.raises(click.UsageError, match="f, line 2"):
        read_offsets(BytesIO(b"t,0,5\n" + row), "f", "g")


@pytest.mark.parametrize(
    "text",
    [
        "pay,3,750,",
        "pay,3,750,,\ntopic,partition,offset,,",
        "g,pay,3,750,",
        "pay,3.0,750.00",
        "pay;3,0;750,0",
        "sep=;\npay;3;750",
        "sep=:\npay:3:750",
    ],
)
def test_spreadsheets_padding_decimals_and_separator_line_change_no_offset(text, capsys):
    assert read_offsets(BytesIO(text.encode()), "f", "g") == {("pay", 3): 750}
    assert not capsys.readouterr().err


@pytest.mark.parametrize(
    "above",
    [
        "Offsets",
        "backup\ntopic,partition,offset",
        "Saved offsets,,\n,,",
        "Before the release, 2026-03-01 14:30",
        "Offsets of March 2026",
        "# Ticket 4711",
    ],
)
def test_title_above_the_offsets_is_skipped_with_a_warning(above, capsys):
    assert read_offsets(BytesIO(f"{above}\npay,3,750".encode()), "f", "g") == {("pay", 3): 750}
    assert "f, line 1 is skipped as a title" in capsys.readouterr().err


@pytest.mark.parametrize("below", ["pay,3,750", "\npay,3,750"])
@pytest.mark.parametrize(
    "row",
    [
        "pay",
        "pay,,",
        "pay,0",
        "pay, O",
        "pay,,2026",
        "pay0,2026",
        "pay 0 2026",
        "pay 2026",
        "pay.0.2026",
        "pay:0:12",
        "pay,O,l",
        "pay, one, two",
        "pay;0,750",
        '"pay,0,750"',
        "pay,0,1.000",
        "pay,0,7.5",
        "pay,0,1,200",
        "pay,0,750,,note",
        ",pay,0,750",
        "p\0ay,0,750",
        "g\0,pay,0,750",
        "p\x1bay,0,750",
    ],
)
def test_mistyped_first_row_is_refused_and_not_skipped(row, below):
    with pytest.raises(click.UsageError, match="f, line 1"):
        read_offsets(BytesIO(f"{row}\n{below}".encode()), "f", "g")


@pytest.mark.parametrize(
    ("text", "line"), [("Pay\nPay,3,750", 1), ("pay,3,750\nSaved offsets", 2), ("g,pay,0,5\ng,7,1,", 2)]
)
def test_line_that_the_other_rows_make_doubtful_is_refused(text, line):
    with pytest.raises(click.UsageError, match=f"f, line {line}"):
        read_offsets(BytesIO(text.encode()), "f", "g")
