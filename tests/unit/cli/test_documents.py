"""`produce` notices JSON and CSV documents, and takes them as records."""

import json
from io import BytesIO

import click
import pytest

from rivven_cli.produce.documents import csv_rows, json_values, with_format_warning
from rivven_cli.produce.lines import blocks_of_lines, chunks_of_text

ORDERS = [{"id": 1, "note": 'a "b" ], \\ ä 😀'}, [1.5e30, None], -12.25, True, "x y"]
SAVED = [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")]


def flat(blocks):
    return [each for block in blocks for each in block]


def lines(text, encoding="utf-8", newline="\n"):
    return blocks_of_lines(BytesIO(text.replace("\n", newline).encode(encoding)))


@pytest.mark.parametrize(("encoding", "newline"), SAVED)
@pytest.mark.parametrize("indent", [None, 2])
def test_produce_command_splits_json_into_elements_wherever_its_input_chunks_end(encoding, newline, indent):
    saved = json.dumps(ORDERS, indent=indent).replace("\n", newline).encode(encoding)
    text = b"".join(chunks_of_text(BytesIO(saved)))
    for size in (1, 2, 7, len(text)):
        chunks = (text[at : at + size] for at in range(0, len(text), size))
        assert list(map(json.loads, flat(json_values(chunks, "f")))) == ORDERS


def test_produce_command_streams_json_values_with_their_original_spelling():
    chunks = iter([b'{\n "a": 1.10\n}\n{"b": "x  y"} [{}, ', b"never read"])
    assert next(json_values(chunks, "f")) == [b'{"a":1.10}', b'{"b":"x  y"}', b"{}"]
    assert next(chunks) == b"never read"


@pytest.mark.parametrize(
    "text", [b"[1", b"[1,]", b"[1 2]", b'[1,{"a":', b"[1]]", b'[1,"a', b"[1," + b"[" * 10**5]
)
def test_produce_command_refuses_broken_json_after_yielding_the_complete_elements(text):
    blocks = json_values(iter([text]), "f")
    written = []
    with pytest.raises(click.UsageError, match="f is not JSON after 1 values"):
        written.extend(each for block in blocks for each in block)
    assert written == [b"1"]


@pytest.mark.parametrize("text", [b"[1,\n2,\n// three\n3]", b"[1,\n2,\n]", b'1\n{"a":\n1,}', b"[1,\n2\n3]"])
@pytest.mark.parametrize("size", [1, 99])
def test_produce_command_names_the_line_of_broken_json(text, size):
    chunks = (text[at : at + size] for at in range(0, len(text), size))
    with pytest.raises(click.UsageError, match="line 3: "):
        flat(json_values(chunks, "f"))


def test_produce_command_drops_spaces_after_csv_separators_only_if_the_header_has_them():
    assert flat(csv_rows(lines('a, b\n1, 2\n3, " x, y"\n'), "f")) == [
        b'{"a":"1","b":"2"}',
        b'{"a":"3","b":" x, y"}',
    ]
    assert flat(csv_rows(lines("a,b\n1, 2\n"), "f")) == [b'{"a":"1","b":" 2"}']


@pytest.mark.parametrize(("encoding", "newline"), [*SAVED, ("utf-8", "\r")])
@pytest.mark.parametrize("separator", ",;\t")
@pytest.mark.parametrize("first", ["", "sep=|\n"])
def test_produce_command_converts_csv_rows_to_json_objects(encoding, newline, separator, first):
    text = f'{first}id|note|\n007|"ä,;\n\n""b"""|\n\n||\n2|5" disk|\n'.replace("|", separator)
    rows = flat(csv_rows(lines(text, encoding, newline), "f"))
    assert list(map(json.loads, rows)) == [
        {"id": "007", "note": 'ä,;\n\n"b"'},
        {"id": "2", "note": '5" disk'},
    ]


@pytest.mark.parametrize("separator", ",;\t")
@pytest.mark.parametrize("title", ["Sales report\n", "Sales\n\n", "Sales|\n|\n", "sep=|\nSales\n"])
def test_produce_command_skips_a_title_above_a_csv_header_and_says_so(capsys, title, separator):
    text = f"{title}id|name\n1|Ann\n".replace("|", separator).encode()
    for blocks in (lines(text.decode()), ([line] for line in text.splitlines())):
        assert flat(csv_rows(blocks, "f")) == [b'{"id":"1","name":"Ann"}']
        assert "skipped as a title" in capsys.readouterr().err


@pytest.mark.parametrize("above", ["Customers\n", "# Exported\n# By Ann\n", "Sales, March, 2026\n"])
def test_produce_command_asks_for_the_header_line_of_a_doubtful_csv(above):
    text = f"{above}name,city\nAnn,Paris\n"
    with pytest.raises(click.UsageError, match="--header-line"):
        flat(csv_rows(lines(text), "f"))
    assert flat(csv_rows(lines(text), "f", above.count("\n") + 1)) == [b'{"name":"Ann","city":"Paris"}']


@pytest.mark.parametrize("header_line", [2, 9])
def test_produce_command_refuses_a_header_line_without_text(header_line):
    with pytest.raises(click.UsageError, match="--header-line"):
        flat(csv_rows(lines("Sales\n\nid\n1\n"), "f", header_line))


def test_produce_command_keeps_a_single_csv_column_with_commas_and_warns_once(capsys):
    rows = flat(csv_rows(lines("name\nSmith, John\nDoe, Jane\n"), "f"))
    assert rows == [b'{"name":"Smith, John"}', b'{"name":"Doe, Jane"}']
    assert capsys.readouterr().err.count("--header-line") == 1


@pytest.mark.parametrize(
    "text", ["a,a\n1,2", "# Exported\na,b", "a,b\n1", "a,b\n1,2,3", 'a,b\n1,"2\n3', "a,b\n1,ä", 'a,b\n"1"x,2']
)
def test_produce_command_refuses_broken_csv_with_its_line_number(text):
    with pytest.raises(click.UsageError, match=r"f, line \d"):
        flat(csv_rows(lines(text, "cp1252"), "f"))


@pytest.mark.parametrize(
    ("cure", "texts"),
    [
        (
            "json",
            [
                '[\n  {"a": 1}\n]',
                '\n{\n"a": 1}',
                '[{"a": 1},\n{"a": 2}]',
                "[1, 2]\n",
                json.dumps(ORDERS * 9999),
            ],
        ),
        ("csv", ["id,name\n1,Ann\n", '"id";"Preis (€)"\n1;2,5\n', "sep=;\na;b\n", "a\tb\n1\t2"]),
        (
            None,
            [
                '{"a": 1}\n{"a": 2}',
                "[1]\n[2]",
                "[INFO] up",
                "[2026-01-01] up",
                "hi, you\nhi, me",
                "1,2\n3,4",
                "",
            ],
        ),
    ],
    ids=["json", "csv", "lines"],
)
def test_produce_command_detects_json_or_csv_documents_before_sending_their_first_line(capsys, cure, texts):
    for text in texts:
        blocks = with_format_warning(lines(text), "f", keyed=False)
        passed = next(blocks, [])
        said = capsys.readouterr().err
        assert passed + flat(blocks) == flat(lines(text))
        assert f"--input-format {cure}" in said if cure else not said + capsys.readouterr().err, text[:40]
