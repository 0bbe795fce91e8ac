"""Decides whether a write-ahead log that a crash has left must be replayed, removed or refused. It only
reads, and the calls block.

After a power failure the log may have the only copy of acknowledged records, and a log from elsewhere would
overwrite good records. So a start replays only a log that is vouched for, and removes only one that is proved
needless. In every other case it refuses, changes nothing, and leaves the decision to the operator.

Terms
-----
- The *log* is the write-ahead log: the files `wal-0` and `wal-1` (the *pair*), with copies of recent appends.
  They take turns.
- Frames are numbered, and begin with their file's random *salt*.
- `durable-ends` is the file with each partition's synced offset. It *asks for* the log that it names.
- A file *from another moment* is an older or newer copy, as after a partial restore from a backup.

Decisions
---------
Three things vouch for a log. Its headers name the directory and the log. `log-witness` and `durable-ends`
each name the log that a start must replay, and say how far its frames must reach.

| a start finds                                                        | it then                            |
|----------------------------------------------------------------------|------------------------------------|
| no log, and nothing that asks for one                                | goes on                            |
| a log that its witness calls not live, or a half-made one            | removes it                         |
| a live log with every frame that the witness knows                   | replays and removes it             |
| the same, and a bad frame after those                                | replays the rest, and warns        |
| a bad or absent frame before a good one, or one that was witnessed   | refuses: LOST_FRAMES or LOST_END   |
| a file that is missing or too short, or has a bad header             | refuses: LOST_FILE                 |
| a file of another directory, another log, or an earlier lap          | refuses: FOREIGN                   |
| frames for a segment that has been rewritten since                   | refuses: FOREIGN                   |
| a live log, while `durable-ends` asks for none                       | refuses: NOT_ASKED_FOR             |
| a live log, while `durable-ends` asks for another                    | refuses: OTHER_LOG                 |
| a live log, and no `durable-ends`                                    | replays it, if it fits the segments|
| frames without a witness                                             | refuses: NO_WITNESS                |
| frames for a segment or partition that was deleted                   | skips them                         |
| frames for a segment that is not there, although nothing deleted it  | refuses: NO_SEGMENT                |
| frames for a segment that lacks what was synced before them          | refuses: NO_SEGMENT                |
| a file or folder that cannot be read                                 | refuses with the OSError           |

Release 0.5.0 wrote neither ids nor a witness. Its log is replayed if `durable-ends` asks for one or is
missing. Otherwise it is removed if the segments have all its bytes, and refused if they do not.

The witness lags by up to a second. For a frame of that last second, damage looks like a torn write that was
never acknowledged. In a cluster, the other replicas settle that doubt
(`cluster/replication/post_crash_elections`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import pairwise
from typing import Final, NamedTuple

from rivven.log import framed_file
from rivven.log.checkpoint import ENDS_NAME, UNNAMED_LOG, MarkedLog, wal_to_replay
from rivven.log.files import File, Files
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.identity import IDENTITY_NAME, DirectoryRefused, read_identity
from rivven.log.wal_format import (
    FRAME_HEAD,
    PAGE_BYTES,
    WAL_NAMES,
    WITNESS_MAGIC,
    WITNESS_NAME,
    WITNESS_VERSION,
    WalHeader,
    Witness,
    decode_header,
    decode_witness,
    is_frame_intact,
    padded,
)
from rivven.log.wal_segment_check import Fit, WalFrame, check_targets, compare_with_segments

SEARCH_BYTES: Final = 1 << 20


class WalProblem(Enum):
    """Why a start refuses a write-ahead log. The module's table says when each is found."""

    LOST_FRAMES = auto()
    LOST_END = auto()
    LOST_FILE = auto()
    FOREIGN = auto()
    NOT_ASKED_FOR = auto()
    OTHER_LOG = auto()
    NO_WITNESS = auto()
    NO_SEGMENT = auto()


_NEWEST_MAY_BE_LOST: Final = (
    WalProblem.LOST_END,
    WalProblem.LOST_FILE,
    WalProblem.FOREIGN,
    WalProblem.OTHER_LOG,
)


class WalDamage(NamedTuple):
    """One problem found in a write-ahead log. `position` is 0 if the file as a whole is affected."""

    problem: WalProblem
    path: str
    position: int
    reason: str

    @property
    def costs_records(self) -> bool:
        """Whether the damage may have lost records. False if the frames fit the segments, and only the proof
        that they belong to this directory is lacking.
        """
        return self.problem not in (WalProblem.NOT_ASKED_FOR, WalProblem.NO_WITNESS)


class TornFrame(NamedTuple):
    """An incomplete or corrupt frame at the end of a write-ahead log file."""

    path: str
    position: int


@dataclass(slots=True)
class WalInspection:
    """The result of examining a directory's write-ahead log. A start replays the log only if there is no
    `damage`.
    """

    frames: list[WalFrame] = field(default_factory=list)
    """The write-ahead log's frames that may be replayed, in order. If there is `damage`, an operator must
    decide whether they are.
    """
    damage: list[WalDamage] = field(default_factory=list)
    torn: TornFrame | None = None
    """A damaged last frame that `log-witness` does not list as synced. Most likely the crash interrupted its
    write.
    """
    witness: Witness | None = None

    @property
    def frames_lost(self) -> bool:
        """Whether some frames are gone, so that it is unknown whose records they had."""
        lost = (WalProblem.LOST_FRAMES, *_NEWEST_MAY_BE_LOST)
        return any(each.problem in lost for each in self.damage)

    def frames_after_damage(self) -> list[WalFrame]:
        """Returns the write-ahead log's frames that are newer than every lost frame."""
        if any(each.problem in _NEWEST_MAY_BE_LOST for each in self.damage):
            return []
        # A frame counts if the numbers from it to the last one have no gap.
        last = self.frames[-1].number if self.frames else 0
        return [
            frame for at, frame in enumerate(self.frames, 1) if last - frame.number == len(self.frames) - at
        ]


@dataclass(slots=True)
class _ScannedFile:
    """The header, frames and damage that were found in one of the write-ahead log's two files. Without a
    `header`, no frame can be recognised.
    """

    path: str
    header: WalHeader | None = None
    size: int = 0
    frames: list[WalFrame] = field(default_factory=list)
    damage: list[WalDamage] = field(default_factory=list)
    torn: TornFrame | None = None


def inspect_wal(files: Files, root: str) -> WalInspection | None:
    """Examines the write-ahead log of a data directory, and returns its frames and its damage. Returns None
    if the directory has no such log and needs none.

    Raises FormatTooNew and OSError.
    """
    if not exists_or_is_required(files, root):
        return None
    asked = _required_wal(files, root)
    pair = [_scan(files, f"{root}/{name}") for name in WAL_NAMES]
    witness = _read_witness(files, root)
    if witness is not None and witness.live:
        found = _check_with_witness(files, root, pair, witness, asked)
    elif witness is not None and all(each.header is None or _matches_witness(each, witness) for each in pair):
        return WalInspection()  # The log had not begun, or all its segments were synced.
    else:
        found = _check_without_witness(files, root, pair, asked)
    _check_segments(files, root, found)
    if found.damage:
        found.torn = None  # It may be the very frame that is reported as lost.
    return found


def exists_or_is_required(files: Files, root: str) -> bool:
    """Whether a write-ahead log exists in the directory, or `durable-ends` requires one. Raises OSError."""
    return _wal_exists(files, root) or _required_wal(files, root) is not None


def _wal_exists(files: Files, root: str) -> bool:
    return any(files.exists(f"{root}/{name}") for name in (*WAL_NAMES, WITNESS_NAME))


# -- who vouches for the log ---------------------------------------------------------------------------------


def _required_wal(files: Files, root: str) -> MarkedLog | None:
    """The write-ahead log that `durable-ends` requires a start to replay. If that file is lost, any log that
    is there counts.
    """
    path = f"{root}/{ENDS_NAME}"
    if files.exists(path):
        with suppress(FramedFileDamaged, FormatTooNew):  # Whoever loads the file reports these.
            return wal_to_replay(files, path)
    return MarkedLog(UNNAMED_LOG) if _wal_exists(files, root) else None


def _read_witness(files: Files, root: str) -> Witness | None:
    try:
        found = framed_file.read(files, f"{root}/{WITNESS_NAME}", WITNESS_MAGIC, WITNESS_VERSION)
    except FramedFileDamaged:
        return None
    return None if found is None else decode_witness(*found)


def _matches_witness(scanned: _ScannedFile, witness: Witness) -> bool:
    return scanned.header is not None and scanned.header.log_id == witness.log_id


def _check_with_witness(
    files: Files, root: str, pair: list[_ScannedFile], witness: Witness, asked: MarkedLog | None
) -> WalInspection:
    """Checks the write-ahead log's files against `log-witness`, which says that the log was in use and which
    frames it must have.
    """
    if foreign := _foreign_file_damage(files, root, pair):
        return WalInspection(_frames_of_this_log(pair, witness, foreign), foreign, witness=witness)
    mismatched = [each for each in pair if each.header is not None and not _matches_witness(each, witness)]
    if mismatched:
        reason = f"the file is not of the write-ahead log that {WITNESS_NAME} names"
        foreign = [WalDamage(WalProblem.FOREIGN, each.path, 0, reason) for each in mismatched]
        frames = _frames_of_this_log(pair, witness, foreign)
        if len(mismatched) == len(pair):  # It may be the witness that comes from another moment.
            frames = _frames_unless_conflicting(files, root, _merge_frames(pair).frames)
        return WalInspection(frames, foreign, witness=witness)
    found = _merge_frames(pair)
    found.witness = witness
    if asked is not None and asked.log_id == witness.log_id:
        _check_no_frame_missing(
            pair, witness._replace(synced=max(witness.synced, asked.synced)), found, asked.needless
        )
        # If the files are an earlier copy, these frames could undo a truncation. Otherwise they only cost
        # time.
        found.frames = [frame for frame in found.frames if frame.number > asked.needless]
        return found
    _check_no_frame_missing(pair, witness, found)
    # Either `durable-ends` is from another moment, or the log and its witness are.
    if compare_with_segments(files, root, found.frames) is Fit.CONFLICTS:
        reason = "its frames do not fit the segments, so they are from another moment"
        return WalInspection([], [WalDamage(WalProblem.FOREIGN, pair[0].path, 0, reason)], witness=witness)
    if asked is None or asked.log_id != UNNAMED_LOG:
        found.damage.insert(0, _unreferenced_wal_damage(root, asked))
    return found


def _check_without_witness(
    files: Files, root: str, pair: list[_ScannedFile], asked: MarkedLog | None
) -> WalInspection:
    """Examines a write-ahead log without a usable `log-witness` file: one of release 0.5.0, a half-created
    one, or one that has lost the file.
    """
    found = _merge_frames(pair)
    if asked is None and not found.frames:
        return WalInspection()  # A crash has interrupted the making of the files.
    if foreign := _foreign_file_damage(files, root, pair):
        return WalInspection([], foreign)
    of_0_5_0 = not any(each.header.log_id for each in pair if each.header is not None)
    if of_0_5_0 and asked is not None and asked.log_id == UNNAMED_LOG:
        return found
    if not found.frames:
        return found  # Nothing can be replayed, but a file that is lost may have had frames.
    fit = compare_with_segments(files, root, found.frames)
    if fit is Fit.CONFLICTS:
        reason = "its frames do not fit the segments, so they are from another moment or directory"
        return WalInspection([], [WalDamage(WalProblem.FOREIGN, found.frames[0].path, 0, reason)])
    if not of_0_5_0:
        reason = "the file is missing or damaged, or is not of this write-ahead log"
        found.damage.insert(0, WalDamage(WalProblem.NO_WITNESS, f"{root}/{WITNESS_NAME}", 0, reason))
    elif fit is Fit.APPLIED and asked is None:
        # That release stopped asking for its log, and crashed before both files were gone. The frames are
        # replayed all the same, in case only the page cache has their bytes.
        return WalInspection(found.frames)
    else:
        found.damage.insert(0, _unreferenced_wal_damage(root, asked))
    return found


def _unreferenced_wal_damage(root: str, asked: MarkedLog | None) -> WalDamage:
    problem = WalProblem.NOT_ASKED_FOR if asked is None else WalProblem.OTHER_LOG
    reason = "the file does not name the write-ahead log beside it, so one of them is from another moment"
    return WalDamage(problem, f"{root}/{ENDS_NAME}", 0, reason)


def _foreign_file_damage(files: Files, root: str, pair: list[_ScannedFile]) -> list[WalDamage]:
    """Returns a problem for each write-ahead log file whose header names another data directory. Comparing
    bytes would not find these, because the nodes of a cluster have equal segments.
    """
    try:
        identity = read_identity(files, f"{root}/{IDENTITY_NAME}")
    except DirectoryRefused:
        return []  # No start gets here. The offline tools go by the log's id alone.
    if identity is None:
        return []
    return [
        WalDamage(WalProblem.FOREIGN, each.path, 0, "the file belongs to another data directory")
        for each in pair
        if each.header is not None and each.header.directory_id not in (b"", identity.directory_id.bytes)
    ]


def _frames_of_this_log(
    pair: list[_ScannedFile], witness: Witness, foreign: list[WalDamage]
) -> list[WalFrame]:
    """Returns the frames that a repair can still replay if only one of the write-ahead log's two files comes
    from elsewhere.
    """
    refused = [each.path for each in foreign]
    own = [each for each in pair if _matches_witness(each, witness) and each.path not in refused]
    return [frame for each in own for frame in each.frames if frame.number > witness.retired]


def _frames_unless_conflicting(files: Files, root: str, frames: list[WalFrame]) -> list[WalFrame]:
    return [] if compare_with_segments(files, root, frames) is Fit.CONFLICTS else frames


# -- whether the log is whole --------------------------------------------------------------------------------


def _scan(files: Files, path: str) -> _ScannedFile:
    """Find the frames of one file. Every page is looked at, so that good frames after a bad one count."""
    scanned = _ScannedFile(path)
    if not files.exists(path):
        scanned.damage.append(WalDamage(WalProblem.LOST_FILE, path, 0, "the file is missing"))
        return scanned
    file = files.open(path, "read")
    scanned.size = file.size()
    try:
        scanned.header = decode_header(path, file.read(PAGE_BYTES, 0))
    except FramedFileDamaged as error:
        scanned.damage.append(WalDamage(WalProblem.LOST_FILE, path, 0, error.reason))
        return scanned
    expected = PAGE_BYTES
    for position in _salted_pages(file, scanned.header.salt):
        _, number, length, _ = FRAME_HEAD.unpack(file.read(FRAME_HEAD.size, position))
        size = FRAME_HEAD.size + length
        if position + size > scanned.size or not is_frame_intact(file.read(size, position)):
            scanned.torn = TornFrame(path, position)
            continue
        if position != expected:  # Only one frame is written at a time, so no crash leaves a gap.
            scanned.damage.append(WalDamage(WalProblem.LOST_FRAMES, path, expected, "a frame is damaged"))
        scanned.frames.append(WalFrame(number, path, position, size))
        scanned.torn = None
        expected = position + padded(size)
    return scanned


def _salted_pages(file: File, salt: bytes) -> Iterator[int]:
    for start in range(PAGE_BYTES, file.size(), SEARCH_BYTES):
        content = file.read(SEARCH_BYTES, start)
        for at in range(0, len(content) - FRAME_HEAD.size, PAGE_BYTES):
            if content.startswith(salt, at):
                yield start + at


def _merge_frames(pair: Sequence[_ScannedFile]) -> WalInspection:
    """The frames of both files in order, with the damage that the files show by themselves."""
    found = WalInspection()
    for each in pair:
        found.frames += each.frames
        found.damage += each.damage
        found.torn = each.torn or found.torn
    found.frames.sort()
    shorter, longer = sorted(pair, key=lambda each: each.size)
    if shorter.header is not None and longer.header is not None and shorter.size < longer.size:
        # Both files are made with their full size.
        reason = f"the file has only {shorter.size} of {longer.size} bytes"
        found.damage.append(WalDamage(WalProblem.LOST_FILE, shorter.path, 0, reason))
    for before, after in pairwise(found.frames):
        if after.number != before.number + 1 and not found.damage:
            reason = f"frame {before.number + 1} is missing or damaged"
            found.damage.append(
                WalDamage(WalProblem.LOST_FRAMES, before.path, _position_after(before), reason)
            )
    return found


def _check_no_frame_missing(
    pair: list[_ScannedFile], witness: Witness, found: WalInspection, needless: int = 0
) -> None:
    """Checks that no frame is missing: they must begin right after those that need no replay, and reach the
    last one that `log-witness` lists as synced.

    `durable-ends` says that the frames up to `needless` need no replay. A header may hide those without
    calling them retired, if a full disk has cut its write short after the new salt.
    """
    in_headers = max((each.header.retired for each in pair if each.header is not None), default=0)
    retired = max(in_headers, witness.retired)
    stale = [frame for frame in found.frames if frame.number <= retired]
    found.frames = found.frames[len(stale) :]  # Replaying them could undo a truncation or a compaction.
    if any(each.problem is WalProblem.LOST_FILE for each in found.damage):
        return  # The numbers would only repeat that.
    if stale or in_headers < retired:
        path = stale[0].path if stale else pair[0].path
        reason = f"the file is from an earlier moment: the frames up to {retired} have been retired since"
        found.damage.insert(0, WalDamage(WalProblem.FOREIGN, path, 0, reason))
        return
    needless = max(needless, retired)
    if found.frames and found.frames[0].number > needless + 1 and not found.damage:
        older = next(each for each in pair if each.path != found.frames[0].path)
        reason = f"frame {needless + 1} is missing or damaged"
        found.damage.append(WalDamage(WalProblem.LOST_FRAMES, older.path, PAGE_BYTES, reason))
    last = found.frames[-1].number if found.frames else needless
    if last < witness.synced:
        reason = f"the frames end with number {last}, but {witness.synced} was synced and may be acknowledged"
        found.damage.append(WalDamage(WalProblem.LOST_END, *_next_frame_location(pair, found), reason))


def _next_frame_location(pair: list[_ScannedFile], found: WalInspection) -> tuple[str, int]:
    """The file and position at which the frame after the last good one is, as far as that can be told."""
    if found.torn is not None:
        return found.torn
    if found.frames:
        return found.frames[-1].path, _position_after(found.frames[-1])
    return pair[0].path, PAGE_BYTES


def _position_after(frame: WalFrame) -> int:
    return frame.position + padded(frame.size)


# -- whether it can be applied -------------------------------------------------------------------------------


def _check_segments(files: Files, root: str, found: WalInspection) -> None:
    targets = check_targets(files, root, found.frames)
    if targets.rewritten:
        reason = f"its frames are from before {targets.rewritten[0]} was rewritten"
        found.damage.insert(0, WalDamage(WalProblem.FOREIGN, found.frames[0].path, 0, reason))
        found.frames = []
        return
    reason = "is missing, although it was not deleted and the write-ahead log has records for it"
    found.damage += (WalDamage(WalProblem.NO_SEGMENT, path, 0, reason) for path in targets.missing)
    if not found.frames_lost:  # Otherwise the lost frames may have had the bytes that a segment lacks.
        reason = "lacks bytes that were synced, so it is cut short or is an older copy"
        found.damage += (WalDamage(WalProblem.NO_SEGMENT, path, 0, reason) for path in targets.too_short)
