"""Fields chosen in a JSON text: found wherever they stand, and nothing around them is touched."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rivven_client.payloads.fields import Fields, FieldsRefused, replace_fields


def marked(text: str, *paths: str) -> str:
    """The text with each chosen field as its path."""
    return replace_fields(text, Fields(paths).find(text), lambda path, _: f"<{path}>")


def test_payload_field_selection_finds_json_fields_and_preserves_the_rest() -> None:
    text = (
        ' {"a" : 1.10, "b":{"c":[1 , {"d":1e999}],"e":"\\u00e9"} ,\n "a/b~":null, "a":[ ], "": {"": true}} \n'
    )
    assert marked(text, "/a") == text.replace("1.10", "</a>").replace("[ ]", "</a>")
    assert marked(text, "/b/e") == text.replace('"\\u00e9"', "</b/e>")
    assert marked(text, "/b/c") == text.replace('[1 , {"d":1e999}]', "</b/c>")
    assert marked(text, "/a~1b~0") == text.replace("null", "</a~1b~0>")
    assert marked(text, "//") == text.replace("true", "<//>")


def test_star_in_a_payload_field_path_selects_every_array_element() -> None:
    text = '[{"n":1,"m":[[2],[3,4]]},{"n":5,"m":[]},{"*":6,"n":null,"m":null}]'
    assert marked(text, "/*/n") == text.replace("1", "</0/n>").replace("5", "</1/n>").replace(
        '"n":null', '"n":</2/n>'
    )
    assert marked(text, "/*/m/*/*?") == text.replace("2", "</0/m/0/0>").replace("3", "</0/m/1/0>").replace(
        "4", "</0/m/1/1>"
    )
    assert marked('{"*":6}', "/*") == '{"*":</*>}', "in an object it is a name"


def test_missing_payload_field_is_refused_by_its_path_unless_it_is_optional() -> None:
    for text in ('{"a":{}}', '{"a":null}', "{}", "null"):
        with pytest.raises(
            FieldsRefused, match=r"^a payload has no field /a/b; if that field is optional, write /a/b\?$"
        ):
            marked(text, "/a/b", "/c?")
        assert marked(text, "/a/b?") == text
    assert marked('{"a":[]}', "/a/*/b") == '{"a":[]}', "nothing is missing in no elements"
    with pytest.raises(FieldsRefused, match=r"has no field /a/\*/b;"):
        marked('{"a":[{"b":1},{}]}', "/a/*/b")


@pytest.mark.parametrize("text", ['{"card":"4111"}', '{"card":[{"number":"4111"}]}', '"4111"', "[4111]"])
def test_field_encryption_refuses_a_payload_of_unexpected_structure_even_for_optional_fields(
    text: str,
) -> None:
    with pytest.raises(FieldsRefused, match="but has something else") as caught:
        marked(text, "/card/number?")
    assert "4111" not in str(caught.value)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{",
        '{"a"}',
        '{"a":}',
        '{"a":1',
        '{"a":1,}',
        '{"a":1 "b":2}',
        "{1:2}",
        '{"a":1}}',
        '{"a":[1,]}',
        "[" * 100_000,
        '{"a":' + "[" * 100_000,
    ],
    ids=lambda text: text[:12],
)
def test_non_json_payload_is_refused_without_quoting_its_content(text: str) -> None:
    with pytest.raises(FieldsRefused, match=r"^a payload is not JSON$") as caught:
        marked(text, "/a/*?" if "[1" in text else "/a")
    assert caught.value.__context__ is None, "the parser's error holds the text"


@pytest.mark.parametrize(
    ("paths", "why"),
    [
        ([], "at least one field"),
        (["name"], "'name' is not a valid path"),
        ([""], "'' is not a valid path"),
        (["/a~2"], "is not a valid path"),
        (["/a", "/a?"], "/a is chosen already for encryption, or lies in a field that is"),
        (["/a/b", "/a"], "/a/b is chosen already for encryption, or lies in a field that is"),
    ],
)
def test_invalid_payload_field_paths_are_refused(paths: list[str], why: str) -> None:
    with pytest.raises(FieldsRefused, match=why):
        Fields(paths)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=3), inner, max_size=4),
    max_leaves=12,
)


@given(st.dictionaries(st.sampled_from(["a", "b", "c"]), JSON), st.sampled_from([None, 2]), st.booleans())
def test_payload_field_parser_reads_any_document_like_the_json_module(
    document: object, indent: int | None, ascii_only: bool
) -> None:
    text = json.dumps(document, indent=indent, ensure_ascii=ascii_only)
    found = Fields(["/a?", "/b?"]).find(text)
    assert isinstance(document, dict)
    assert {item.path[1:]: json.loads(text[item.begin : item.end]) for item in found} == {
        name: value for name, value in document.items() if name in "ab"
    }
    assert replace_fields(text, found, lambda _, field: field) == text
