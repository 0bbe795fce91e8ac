"""A byte-order mark or a second line never becomes part of a secret unnoticed."""

import click
import pytest

from rivven.identity.users_file_watcher import PasswordFiles
from rivven_cli.passwords import read_password, typed_password
from rivven_keys.secret_reference import SecretReference

PASSWORD = "Correct-horse 42!"


def file_of(path, text):
    path.write_bytes(text.encode())
    return path


def test_mark_is_no_part_of_a_password_for_the_command_or_the_users_file(tmp_path, caplog):
    plain = file_of(tmp_path / "plain", PASSWORD)
    marked = file_of(tmp_path / "marked", f"\ufeff{PASSWORD}\r\n\r\n")
    assert typed_password(marked) == read_password(marked) == PASSWORD
    assert PasswordFiles().verifiers("ann", str(marked)) == PasswordFiles().verifiers("ann", str(plain))
    assert [str(marked) in message for message in caplog.messages] == [True]


def test_second_line_is_refused_in_a_new_password_and_kept_in_one_in_use(tmp_path, caplog):
    file = file_of(tmp_path / "two", f"{PASSWORD}\n# for the shop\n")
    with pytest.raises(click.UsageError, match="more than one line"):
        typed_password(file)
    assert read_password(file) == f"{PASSWORD}\n# for the shop"
    assert str(file) in caplog.text
    assert PASSWORD not in caplog.text


@pytest.mark.parametrize(("text", "warnings"), [("\ufeffkey", 1), ("a\nb", 1), ('{\n"a": 1\n}', 0)])
def test_other_secrets_keep_every_character(tmp_path, caplog, text, warnings):
    file = file_of(tmp_path / "key", f"{text}\n")
    assert SecretReference(f"file:{file}").reveal() == text
    assert len(caplog.messages) == warnings
