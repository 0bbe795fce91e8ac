"""Statements are cut where Cedar ends them, and know their lines."""

from hypothesis import given
from hypothesis import strategies as st

from rivven.rights.cedar.statements import Statement, split_statements


def test_cedar_text_is_split_into_statements_with_their_line_numbers() -> None:
    text = '// first; not a policy\n@id("a")\npermit(a);\n\n  forbid(b); permit(c);\n'
    assert split_statements(text) == [
        Statement('@id("a")\npermit(a);', 2, 23),
        Statement("forbid(b);", 5, 46),
        Statement("permit(c);", 5, 57),
    ]


def test_semicolons_in_strings_and_comments_do_not_end_a_cedar_statement() -> None:
    text = 'permit(a) when { x == ";\\";//" // ; "\n && y == "\\\\" / z };forbid(b);'
    assert [s.text[:6] for s in split_statements(text)] == ["permit", "forbid"]


def test_carriage_return_ends_a_policy_comment_as_it_does_in_cedar() -> None:
    """Otherwise a comment of an old Mac's editor would swallow a forbid."""
    text = "// first\rforbid(a);\r\n// second\r\npermit(b);"
    assert split_statements(text) == [Statement("forbid(a);", 2, 9), Statement("permit(b);", 4, 32)]


def test_unterminated_cedar_statement_is_left_to_the_parser() -> None:
    assert split_statements('permit(a); forbid(b) "; ')[1] == Statement('forbid(b) "; ', 1, 11)
    assert split_statements(" // nothing\n") == []


@given(st.lists(st.sampled_from(["permit(a)", '"x;y"', "// c;\n", "\n", " ", "/", ";", '"']), max_size=12))
def test_splitting_a_single_cedar_statement_again_returns_it_unchanged(parts: list[str]) -> None:
    for statement in split_statements("".join(parts)):
        (alone,) = split_statements(statement.text)
        assert alone.text == statement.text
