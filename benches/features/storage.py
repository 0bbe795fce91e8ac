"""Work on whole logs: checking them, a backup to a folder, its restore, and re-encryption."""

from __future__ import annotations

from functools import cache, partial
from pathlib import Path

from benches.features.inputs import BLOB_BYTES, BLOBS
from benches.features.rows import Peer, Row
from benches.features.testbed import WAIT_SECONDS_MAX, Testbed, require
from benches.harness import measures
from tests.shipped.broker import RIVVEN
from tests.shipped.waiting import until


def _size(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


@cache
def _stopped(testbed: Testbed, count: int) -> Testbed:
    node = testbed.another()
    node.topic(BLOBS, count)
    node.broker.stop()
    return node


def _check(words: tuple[str, ...], testbed: Testbed, count: int) -> float:
    node = _stopped(testbed, count)
    return node.run(RIVVEN, "log", *words, node.broker.data)


def _checksum(testbed: Testbed, count: int) -> float:
    node = _stopped(testbed, count)
    script = 'find "$0" -name "*.log" -exec cat {} + | cksum'
    seconds = node.run("sh", "-c", script, node.broker.data / "partitions")
    require(int(node.output().split()[1]) >= count * BLOB_BYTES, "the bytes that were read")
    return seconds


@cache
def _back_up(testbed: Testbed, count: int) -> float:
    """From the start of a node that has just got a backup folder, until the folder has all records."""
    node = _stopped(testbed, count)
    broker, folder = node.broker, node.directory / "backup"
    node.execute(RIVVEN, "remote", "init-folder", folder, "--same-disk", "--config", broker.config_path)
    remote = {"folder": str(folder), "backup": True, "backup_interval": 1}
    broker.change(storage=node.storage | {"remote": remote})
    with broker:
        until(lambda: _has_all(node, count), WAIT_SECONDS_MAX, broker.tail)
        return measures.family_seconds(broker.pid)


def _has_all(node: Testbed, count: int) -> bool:
    measures.wait_until_idle(node.broker.pid)  # Frequent questions would count as work.
    return node.broker.metric("rivven_remote_uploaded_bytes_total", required=False) >= count * BLOB_BYTES


def _restore(testbed: Testbed, count: int) -> float:
    _back_up(testbed, count)
    node = _stopped(testbed, count)
    data = node.directory / node.new_name("restored")
    words = "cluster", "restore", "--force", "--config", node.broker.config_path, "--data-dir", data
    seconds = node.run(RIVVEN, *words)
    require(_size(data) >= count * BLOB_BYTES, "the restored bytes")
    return seconds


def _reencrypt(testbed: Testbed, count: int) -> float:
    return testbed.run(*testbed.rivven, "keys", "reencrypt", "--topic", testbed.topic(BLOBS, count), "--wait")


def _copy(testbed: Testbed, count: int) -> float:
    seconds = testbed.run("sh", "-c", 'cp --reflink=never "$0" copy && sync copy', testbed.file(BLOBS, count))
    (testbed.directory / "copy").unlink()
    return seconds


_READING, _COPYING = Peer("`cat` into `cksum`", _checksum), Peer("`cp` and `sync`", _copy)
_row = partial(Row, large=20_000, unit="records of 10 kB")

ROWS = [
    _row("storage-verify", "command", "`log verify`", partial(_check, ("verify",)), _READING),
    _row(
        "storage-repair",
        "command",
        "`log repair --dry-run`",
        partial(_check, ("repair", "--dry-run")),
        _READING,
    ),
    _row("storage-backup", "broker", "the first backup to a folder", _back_up, _COPYING, turns_max=1),
    _row("storage-restore", "command", "`cluster restore`", _restore, _COPYING, turns_max=1),
    _row(
        "storage-reencrypt",
        "command",
        "`keys reencrypt --wait`",
        _reencrypt,
        _COPYING,
        large=5_000,
        turns_max=1,
    ),
]
