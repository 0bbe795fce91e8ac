"""Gives the simulated directories a write-ahead log with short laps, and switches off its rules."""

from __future__ import annotations

from contextlib import suppress

from rivven.log import checkpoint, wal, wal_files, wal_inspection, wal_replay
from rivven.log.checkpoint import UNNAMED_LOG, DurableEnds, MarkedLog
from rivven.log.wal import WriteAheadLog
from rivven.log.wal_files import WalFile, WitnessFile
from rivven.log.writer import LogWriter
from tests.simulation.log.world import World

REAL = {
    "schedule_sync": LogWriter.schedule_sync,
    "head": checkpoint._encode_header,
    "mark": DurableEnds.mark,
    "replay": wal_replay.replay,
    "save_header": WalFile.save_header,
    "write": WriteAheadLog._write,
    "write_fully": wal_files.write_fully,
    "zero": WalFile.zero,
}


def with_wal(monkeypatch) -> list[int]:
    """Returns a list that gets the number of frames of each replay that had any."""
    replayed = []

    def replay(files, root, ends, found):
        if found.frames:
            replayed.append(len(found.frames))
        REAL["replay"](files, root, ends, found)

    monkeypatch.setattr(World, "logged", True)
    monkeypatch.setattr(wal_replay, "replay", replay)
    monkeypatch.setattr(wal, "LOG_BYTES", 12_000)
    for name, value in {"WANTED_SYNCS": 1, "LAP_SECONDS": 2, "IDLE_SECONDS": 3, "GROUP_FILES": 2}.items():
        monkeypatch.setattr(wal, name, value)
    monkeypatch.setattr(wal, "LOOP_FRAME_BYTES", 4096)
    # An eighth of a file would hold few of the simulated batches.
    monkeypatch.setattr(wal, "padded", lambda size: max(8192, size))
    return replayed


async def _at_once(*_, **__):
    pass


def _unsynced_frame(_wal, frame, file, position, _written):
    wal_files.write_fully(file, frame, position)


def _ignoring_a_full_disk(log, frame, file, position, _written):
    with suppress(OSError):
        wal_files.write_fully(file, frame, position)
    file.sync()


def _going_on_after_a_torn_frame(log, *arguments):
    REAL["write"](log, *arguments)
    log._refused = False


def _copying_behind_a_hole(writer, loaded, *arguments):
    dirty, loaded.dirty = loaded.dirty, {}
    copied = REAL["schedule_sync"](writer, loaded, *arguments)
    loaded.dirty = dirty | loaded.dirty
    return copied


def _copying_plaintext(queued, context):
    queued.stored = memoryview(bytes(queued.buffer).ljust(queued.size))


def _zeros_only_at_first(file, end):
    if not file.file.size():
        REAL["zero"](file, end)


def _header_only_at_first(file):
    if not file.file.read(4, 0).strip(b"\0"):
        REAL["save_header"](file)


def _unsynced_zeros(file, end):
    wal_files.write_fully(file.file, bytes(end - 4096), 4096)


def _trusting_the_page_cache(file, content, position):
    if file.read(len(content), position) != content:
        REAL["write_fully"](file, content, position)


RULES = {
    "a frame is synced": (WriteAheadLog, "_write", _unsynced_frame),
    "a frame without room is replaced by syncs": (WriteAheadLog, "_write", _ignoring_a_full_disk),
    "no frame follows a torn one": (WriteAheadLog, "_write", _going_on_after_a_torn_frame),
    "nothing is copied behind unsynced bytes": (LogWriter, "schedule_sync", _copying_behind_a_hole),
    "a checkpoint syncs the segments": (wal_files, "sync_group", lambda *_: None),
    "a hurried checkpoint syncs them too": (wal_files.LoggedFile, "sync", lambda _: None),
    "a file gets its new salt before new frames": (WalFile, "save_header", _header_only_at_first),
    "durable-ends names the log": (checkpoint, "_encode_header", lambda _: REAL["head"](None)),
    "durable-ends stops asking before the files go": (
        DurableEnds,
        "mark",
        lambda ends, log: REAL["mark"](ends, log or MarkedLog(UNNAMED_LOG)),
    ),
    "the witness calls the log live": (WitnessFile, "save", lambda _: None),
    "a torn frame is not replayed": (wal_inspection, "is_frame_intact", lambda _: True),
    "a replay is synced": (wal_replay._SegmentWrites, "sync", lambda _: None),
    "a replay writes what the page cache has": (wal_files, "write_fully", _trusting_the_page_cache),
    "a replay raises the durable ends": (DurableEnds, "raise_offsets", lambda *_: lambda: None),
    "a change waits until the frames are gone": (WriteAheadLog, "forget", _at_once),
    "a deletion waits until the frames are gone": (
        WriteAheadLog,
        "when_purged",
        lambda _wal, _lap, then: then(None),
    ),
    "forgotten frames are overwritten": (WalFile, "zero", _zeros_only_at_first),
    "the zeros are synced": (WalFile, "zero", _unsynced_zeros),
    "only ciphertext is copied": ("rivven.log.write_queue.Queued.written", _copying_plaintext),
}


def switch_off(monkeypatch, rule: str) -> None:
    monkeypatch.setattr(*RULES[rule])
