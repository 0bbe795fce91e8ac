"""`rivven log verify` and `repair` agree on damage that no repair gives up: metadata and missing folders."""

import json
import shutil

import pytest

from rivven.log.files import OsFiles
from rivven.log.identity import mark_as_cluster_member, read_identity
from rivven.machine import journal_end
from rivven_cli.exits import Exit
from rivven_cli.main import run
from tests.unit.log.harness import ROOT, batch_of, broker
from tests.unit.machine.journal_disk import KEY, PATH, Disk


async def journal_bytes(key=None):
    disk = Disk(key)
    await disk.open()
    await disk.commit("first")
    await disk.commit("second")
    return disk.files.content(PATH)


@pytest.fixture
def data(tmp_path):
    """A cleanly stopped directory with one partition. The test adds its journal."""
    with broker() as b:
        b.commit(batch_of(b"value"))
        files = b.stop()
    [partition] = files.list(f"{ROOT}/partitions")
    (tmp_path / "partitions" / partition).mkdir(parents=True)
    for folder in (".", f"partitions/{partition}"):
        source = ROOT if folder == "." else f"{ROOT}/{folder}"
        for name in set(files.list(source)) - {"partitions"}:
            (tmp_path / folder / name).write_bytes(files.content(f"{source}/{name}"))
    return tmp_path


def verified(data, capsys, code):
    assert run(["log", "verify", str(data), "-o", "json"]) == code
    return [(each["path"], each["reason"]) for each in json.loads(capsys.readouterr().out)["findings"]]


@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "sealed"])
@pytest.mark.parametrize("torn_end", [b"", b"unfinished write"])
async def test_log_verify_accepts_a_sound_journal_without_its_key(data, capsys, key, torn_end):
    (data / "metadata.journal").write_bytes(await journal_bytes(key) + torn_end)
    assert verified(data, capsys, Exit.OK) == []


@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "sealed"])
@pytest.mark.parametrize("name", ["metadata.journal", "quorum.journal"])
@pytest.mark.parametrize(
    ("damaged", "reason"),
    [
        (lambda _: b"", "not a metadata journal"),
        (lambda content: content[:-1], "at the last shutdown"),
        (lambda content: content[:100] + b"wrong" + content[105:], "a committed frame is damaged"),
    ],
    ids=["empty", "shortened", "overwritten"],
)
async def test_log_verify_and_repair_report_a_damaged_journal(data, capsys, key, name, damaged, reason):
    files, identity = OsFiles(), f"{data}/identity.json"
    if name == "quorum.journal":
        mark_as_cluster_member(files, str(data), read_identity(files, identity))
    content = await journal_bytes(key)
    journal_end.record_end(files, str(data / name), len(content))
    (data / name).write_bytes(damaged(content))

    [(path, found)] = verified(data, capsys, Exit.STORAGE)
    assert path == str(data / name) and reason in found
    assert run(["log", "repair", str(data), "--yes"]) == Exit.STORAGE
    refusal = capsys.readouterr().err
    assert reason in refusal and "restoring-files.md" in refusal


def test_log_verify_reports_a_missing_journal_beside_partitions(data, capsys):
    assert verified(data, capsys, Exit.STORAGE) == [(str(data / "metadata.journal"), "is missing")]


async def test_log_repair_reports_a_missing_partition_folder_and_succeeds_after_following_its_hint(
    data, capsys
):
    (data / "metadata.journal").write_bytes(await journal_bytes())
    [folder] = (data / "partitions").iterdir()
    shutil.rmtree(folder)
    assert verified(data, capsys, Exit.STORAGE)
    assert run(["log", "repair", str(data), "--yes"]) == Exit.STORAGE
    refusal = capsys.readouterr().err
    assert f"{folder}: the folder is missing" in refusal and "make the empty folder" in refusal

    folder.mkdir()
    assert run(["log", "repair", str(data), "--yes"]) == Exit.OK
    assert run(["log", "verify", str(data)]) == Exit.OK
