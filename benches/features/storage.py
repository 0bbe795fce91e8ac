"""Work on whole logs: checking them, a backup to a folder, its restore, and re-encryption."""

from __future__ import annotations

import json
import os
import shlex
import shutil
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

from benches.features import floors, inputs
from benches.features.reserve import reserve
from benches.features.rows import Peer, Row
from benches.features.testbed import WAIT_SECONDS_MAX, Testbed, require
from benches.harness import measures
from tests.shipped.broker import RIVVEN
from tests.shipped.waiting import until

RECORD_BYTES = 10_000
SEGMENT_HEADER_BYTES = 128


class Batches(NamedTuple):
    """The content of a log: one value over and over, since nothing here compresses or parses it."""

    value: str
    records: int
    """Of each batch."""


LARGE = Batches("x" * RECORD_BYTES, 90)
SMALL = Batches(inputs.JSON.line(0), 10)
"""For the checks. A checksum is so quick that a gigabyte of large batches takes less than their start."""


def _size(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


def _remove(folder: Path) -> None:
    with suppress(FileNotFoundError):
        shutil.rmtree(folder)


@cache
def _filled(testbed: Testbed, batches: Batches, count: int, topic: str = "log") -> Testbed:
    """A stopped node with so many records in that topic."""
    node = testbed.another()
    node.create_topic(topic)
    settings = (
        f"-X batch.num.messages={batches.records} -X linger.ms=200 -X sticky.partitioning.linger.ms=0"
        " -X queue.buffering.max.kbytes=32768"
    )
    kcat = shlex.join(map(str, node.kcat))
    node.execute("sh", "-c", f'yes "$0" | head -n {count} | {kcat} -P -t {topic} {settings}', batches.value)
    node.broker.stop()
    return node


def _verify(testbed: Testbed, count: int) -> float:
    node = _filled(testbed, SMALL, count * SMALL.records)
    seconds = node.run(RIVVEN, "log", "verify", "-o", "json", node.broker.data)
    found = json.loads(node.output())
    require(found["batches"] >= count and found["records"] >= count * SMALL.records, str(found))
    return seconds


def _repair(testbed: Testbed, count: int) -> float:
    node = _filled(testbed, SMALL, count * SMALL.records)
    return node.run(RIVVEN, "log", "repair", "--dry-run", node.broker.data)


def _back_up(testbed: Testbed, count: int) -> float:
    """From the start of a node that has just got a backup folder, until the folder has all records."""
    node = _filled(testbed, LARGE, count)
    broker, folder, original = node.broker, node.directory / "backup", node.directory / "original"
    if not original.exists():
        broker.data.rename(original)
    _remove(folder)
    _remove(broker.data)
    shutil.copytree(original, broker.data)  # So each turn makes a first backup.
    os.sync()
    broker.change(storage=node.storage)
    node.execute(RIVVEN, "remote", "init-folder", folder, "--same-disk", "--config", broker.config_path)
    remote = {"folder": str(folder), "backup": True, "backup_interval": 1}
    broker.change(storage=node.storage | {"remote": remote})
    with reserve(count * RECORD_BYTES), broker:
        until(lambda: _has_all(node, count), WAIT_SECONDS_MAX, broker.tail)
        return measures.family_seconds(broker.pid)


def _has_all(node: Testbed, count: int) -> bool:
    """Questions to the broker count as its work, so they wait until the folder is large enough."""
    with suppress(FileNotFoundError):  # The broker has just renamed a file.
        if _size(node.directory / "backup") >= count * RECORD_BYTES:
            uploaded = node.broker.metric("rivven_remote_uploaded_bytes_total", required=False)
            return uploaded >= count * RECORD_BYTES
    return False


def _restore(testbed: Testbed, count: int) -> float:
    node = _filled(testbed, LARGE, count)
    if not (node.directory / "backup").exists():
        _back_up(testbed, count)
    _remove(data := node.directory / "restored")
    words = "cluster", "restore", "--force", "--config", node.broker.config_path, "--data-dir", data
    with reserve(count * RECORD_BYTES):
        seconds = node.run(RIVVEN, *words)
    require(_size(data) >= count * RECORD_BYTES, "the restored bytes")
    return seconds


def _segment_headers(node: Testbed) -> set[bytes]:
    """Those of encrypted segments, each of which has a key of its own."""
    headers = set()
    for path in (node.broker.data / "partitions").glob("*/*.log"):
        with path.open("rb") as file:
            headers.add(file.read(SEGMENT_HEADER_BYTES))
    return headers - {b""}


def _reencrypt(testbed: Testbed, count: int) -> float:
    node = _filled(testbed, LARGE, count, "rewritten")
    encryption = node.storage["encryption"] | {"reencrypt_bytes_per_second": 10**10}  # No pauses.
    node.broker.change(storage={"encryption": encryption})
    before = _segment_headers(node)
    with node.broker, reserve(count * RECORD_BYTES):
        seconds = node.run(*node.rivven, "keys", "reencrypt", "--topic", "rewritten", "--wait")
    require(not before & _segment_headers(node), "segments that kept their key")
    return seconds


@cache
def _floor_log(testbed: Testbed, batches: Batches, count: int) -> Path:
    """As many records in batches of the same size, but under a key that the floors know."""
    path = testbed.directory / testbed.new_name("log")
    with path.open("wb") as file:
        for written in range(0, count, batches.records):
            file.write(floors.frame(batches.value.encode() * min(batches.records, count - written)))
    return path


def _check_floor(testbed: Testbed, count: int) -> float:
    seconds = testbed.run(*testbed.floor, "check_log", _floor_log(testbed, SMALL, count * SMALL.records))
    require(int(testbed.output()) == count, "the checked batches")
    return seconds


def _write_floor(function: str, testbed: Testbed, count: int) -> float:
    source, copy = _floor_log(testbed, LARGE, count), testbed.directory / "copy"
    copy.unlink(missing_ok=True)
    with reserve(count * RECORD_BYTES):
        seconds = testbed.run(*testbed.floor, function, source, copy)
    require(copy.stat().st_size == source.stat().st_size, "the written bytes")
    return seconds


_CHECKING = Peer("reading and verifying", _check_floor)
_COPYING = Peer("verifying, copying and syncing", partial(_write_floor, "copy_log"), 30_000)
_REENCRYPTING = Peer(
    "verifying, decrypting, encrypting and syncing", partial(_write_floor, "reencrypt_log"), 30_000
)
_check_row = partial(Row, peer=_CHECKING, large=100_000, unit="batches of 10 records")
_write_row = partial(Row, large=80_000, unit="records of 10 kB", turns_min=3, turns_max=3)

ROWS = [
    _check_row("storage-verify", "command", "`log verify`", _verify),
    _check_row("storage-repair", "command", "`log repair --dry-run`", _repair),
    _write_row("storage-backup", "broker", "the first backup to a folder", _back_up, _COPYING),
    _write_row("storage-restore", "command", "`cluster restore`", _restore, _REENCRYPTING),
    Row(
        "storage-reencrypt",
        "command",
        "`keys reencrypt --wait`",
        _reencrypt,
        _REENCRYPTING,
        50_000,
        unit="records of 10 kB",
    ),
]
