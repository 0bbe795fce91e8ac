"""The manual's recipes for a copy of the disk can be repeated, and one that fails destroys nothing.

They run on stand-in files here. The tests of the pages restore a real broker with them.
"""

import shutil
import subprocess

import pytest

from tests.architecture.source import ROOT
from tests.dev.runbook import blocks
from tests.dev.transcript import strip_output

GUIDE = ROOT / "docs/operate/backup.md"
FILES = (
    "var/lib/rivven/data/partitions/0.log",
    "var/lib/rivven/data/encryption.key",
    "var/lib/rivven-keys/topics/key",
    "var/lib/rivven-keys/keyring",
)


def scripts(page, heading):
    return [strip_output(text) for kind, text in blocks(page, heading) if kind in ("sh", "console")]


def succeeds(root, script):
    """Runs the lines as somebody who pastes them: one that fails does not stop the next."""
    lines = [line for line in script.splitlines() if "systemctl" not in line]
    script = "\n".join(lines).replace("rivven log verify", "test -d")
    for folder in ("mnt", "var", "etc"):
        script = script.replace(f" /{folder}/", f" {folder}/")
    return not subprocess.run(["sh", "-c", script], cwd=root, capture_output=True, check=False).returncode


def fill(root, names, text):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def contents(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


def test_second_plain_backup_replaces_the_first_and_a_failure_destroys_nothing(tmp_path):
    back_up, restore = scripts(GUIDE, "Copy and restore the disks")
    fill(tmp_path, ["data/removed"], "first")
    assert not succeeds(tmp_path, restore) and contents(tmp_path / "data") == {"removed": "first"}
    assert succeeds(tmp_path, back_up)
    (tmp_path / "data/removed").unlink()
    fill(tmp_path, ["data/added"], "second")
    assert succeeds(tmp_path, back_up)
    shutil.rmtree(tmp_path / "data")
    assert not succeeds(tmp_path, back_up)
    for _ in range(2):
        fill(tmp_path, ["data/later"], "third")
        assert succeeds(tmp_path, restore) and contents(tmp_path / "data") == {"added": "second"}


@pytest.mark.medium
def test_encrypted_recipe_replaces_the_last_backup_only_with_a_whole_one(tmp_path):
    [back_up] = scripts(GUIDE, "Copy an encrypted broker's disks")
    [restore] = scripts(GUIDE, "Restore an encrypted broker's disks")
    for place in ("data-backup", "key-backup", "keyring-backup"):
        (tmp_path / "mnt" / place).mkdir(parents=True)
    for text in ("first", "second"):
        fill(tmp_path, [*FILES, "etc/rivven/rivven.yaml"], text)
        assert succeeds(tmp_path, back_up)
    expected = contents(tmp_path / "var")

    fill(tmp_path, FILES, "third")
    shutil.rmtree(tmp_path / "var/lib/rivven-keys")
    assert not succeeds(tmp_path, back_up)
    succeeds(tmp_path, restore)
    assert set(contents(tmp_path / "var").values()) == {"third"}, "a restore mixes no files into others"

    for folder in ("rivven/data", "rivven-keys"):
        shutil.rmtree(tmp_path / "var/lib" / folder)
    assert succeeds(tmp_path, restore)
    assert contents(tmp_path / "var") == expected
