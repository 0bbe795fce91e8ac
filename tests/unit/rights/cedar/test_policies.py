"""A directory is read whole or refused, and a missing one is no empty one."""

import os
from pathlib import Path

import pytest

from rivven.rights.cedar import policies
from rivven.rights.cedar.policies import load_policies, load_schema
from rivven.rights.cedar.validated_policies import PoliciesRefused
from tests.unit.rights.cedar.policy_world import book, write

FINE = '@id("fine") permit(principal, action == Action::"Read", resource is Topic);\n'


def refusal(directory: Path, text: str) -> str:
    with pytest.raises(PoliciesRefused) as caught:
        book(directory, text)
    return str(caught.value)


def test_empty_policy_file_is_valid_but_a_directory_without_one_is_refused(tmp_path: Path) -> None:
    assert book(tmp_path, "// none yet\n").policies == {}
    (tmp_path / "a.cedar").unlink()
    with pytest.raises(PoliciesRefused, match=r"holds no \.cedar file"):
        load_policies(tmp_path, load_schema())
    with pytest.raises(PoliciesRefused, match="No such file"):
        load_policies(tmp_path / "gone", load_schema())


def test_policy_loading_ignores_files_that_are_not_cedar_files(tmp_path: Path) -> None:
    write(tmp_path, "permit(", "notes.txt")
    assert list(book(tmp_path, FINE).policies) == ["fine"]


def test_policy_directory_limits_the_size_and_number_of_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(policies, "FILE_BYTES_MAX", 200)
    assert "larger than 200 bytes" in refusal(tmp_path, " " * 201)
    write(tmp_path, FINE.replace("fine", "other"), "b.cedar")
    monkeypatch.setattr(policies, "FILES_MAX", 1)
    assert "more than 1 .cedar files" in refusal(tmp_path, FINE)


def test_policy_file_that_is_not_utf_8_is_refused(tmp_path: Path) -> None:
    (tmp_path / "a.cedar").write_bytes(b"\xff")
    with pytest.raises(PoliciesRefused, match="line 1: the text is not UTF-8"):
        load_policies(tmp_path, load_schema())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_byte_order_mark_in_a_policy_file_is_ignored(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "a.cedar").write_text(FINE, encoding=encoding)
    assert list(load_policies(tmp_path, load_schema()).policies) == ["fine"]


def test_cedar_schema_that_would_crash_the_engine_is_refused(tmp_path: Path) -> None:
    schema = tmp_path / "own.cedarschema"
    for text, reason in (
        ("entity User =\n" + "{a:" * 5000 + "Long" + "}" * 5000 + ";", ":2: nested deeper than 50 levels"),
        ("entity User = {a: " + "Set<" * 5000 + "Long" + ">" * 5000 + "};", ":1: nested deeper"),
        (
            "\n".join(f"entity A{item} in [A{item + 1}];" for item in range(5000)),
            ":1001: the Cedar schema has more than 1000",
        ),
    ):
        schema.write_text(text)
        with pytest.raises(PoliciesRefused, match=reason):
            load_schema(schema)


def test_pipe_or_directory_is_refused_as_a_policy_file(tmp_path: Path) -> None:
    for make in (os.mkfifo, os.mkdir):
        directory = tmp_path / make.__name__
        directory.mkdir()
        make(directory / "a.cedar")
        with pytest.raises(PoliciesRefused, match="is not a file"):
            load_policies(directory, load_schema())


def test_custom_cedar_schema_is_loaded_and_checked_against_the_broker(tmp_path: Path) -> None:
    schema = tmp_path / "own.cedarschema"
    schema.write_text(
        'entity User { name: String }; entity Topic { name: String }; action "Read" appliesTo '
        "{ principal: User, resource: Topic, context: { moon: Bool } };"
    )
    write(tmp_path, '@id("x") permit(principal, action, resource) when { context.moon };')
    with pytest.raises(PoliciesRefused, match=r"no request has context.moon"):
        load_policies(tmp_path, load_schema(schema))
    schema.write_text("entity;")
    with pytest.raises(PoliciesRefused, match=r"own.cedarschema: "):
        load_schema(schema)


def test_files_that_editors_and_macos_leave_beside_a_policy_are_skipped(tmp_path: Path) -> None:
    (tmp_path / "a.cedar").write_text('@id("a") permit(principal, action, resource);')
    (tmp_path / "._a.cedar").write_bytes(b"\x00\x05\x16\x07")
    (tmp_path / ".#a.cedar").symlink_to("ann@host.1234")
    assert list(load_policies(tmp_path, load_schema()).policies) == ["a"]
