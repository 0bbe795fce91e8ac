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
