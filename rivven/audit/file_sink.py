"""Writes lines to ``audit.log``, rotates it by size and age, and compresses and removes closed files.

This driver uses the file seam, on its own thread. A full file is renamed to ``audit.log.<number of its first
line, 20 digits>``, and the chain continues in the next file. On opening, a partial line left by a crash is
moved to a separate file, and that is recorded. A failed write is undone and retried. A failed fsync is final,
because the kernel may have dropped the pages. Files are removed only after the record of their removal is on
stable storage.

A rotation has three steps. No failure in them may look like a change by somebody else:

| step | if it fails | after a kill |
|---|---|---|
| 1. make the empty ``next-audit.log`` | the full file takes further lines | the start removes it |
| 2. rename the full file | the same | readers take the closed files, and the start does step 3 |
| 3. rename the empty file | the write fails, and its retry does this step | it is done |

Events about the file are kept until a write succeeds, because only that can return them. Nothing fails a
write after its lines are in the file, because the retry would repeat them.
"""

from __future__ import annotations

import hashlib
import logging
import posixpath
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec import Struct

from rivven.audit.chain import Head, Line
from rivven.audit.compressed_format import DamagedFile
from rivven.audit.events import AUDIT, FAILURE, AuditEvent, Fact
from rivven.audit.file_tail import Numbered, Tail, read_first, read_tail
from rivven.audit.rotated_files import (
    COMPRESSED,
    DIGITS,
    Compression,
    closed_files,
    next_log_path,
    open_lines,
    resolve_log_link,
    temporary_file,
    write_all,
)
from rivven.audit.sinks import Opened, SinkBroken, SinkFailed
from rivven.clock import Clock
from rivven.core.timestamp_ages import Ages
from rivven.log.disk_reserve import Ahead
from rivven.log.files import File, Files
from rivven_shared.file_owners import why_failed
from rivven_shared.symlinks import DanglingLink

_log = logging.getLogger("rivven.audit")

REMOVED_AT_ONCE_MAX: Final = 1000
"""The most files that one rotation removes. Later rotations remove the rest."""

SPARE_BYTES: Final = 4 << 20
"""The free disk space that must remain while an audit file is compressed, even if the file does not shrink.
"""

AGE_RULE: Final = "audit.retention.max_age_days"
FILES_RULE: Final = "audit.retention.max_files"
SIZE_RULE: Final = "audit.retention.max_bytes"

RETENTION = "retention"
_RETENTION_MARK: Final = b'"event_type":"audit","principal":null,"action":"retention"'


class FileRules(Struct, frozen=True):
    """When a file is rotated and when it is removed. None means never."""

    bytes_max: int = 100 << 20
    age_ms_max: int | None = 86_400_000
    keep_files_max: int | None = None
    keep_ms_max: int | None = None
    keep_bytes_max: int | None = None
    compress: bool = False


class StoredFile(NamedTuple):
    """An audit file's size on the disk, and the time of its first line."""

    size: int
    began_ms: int
    compressed: bool


class FileSink:
    """The audit sink that writes to local files.

    All its methods run on one thread, but any thread may replace `rules`.
    """

    def __init__(self, files: Files, path: str, clock: Clock, rules: FileRules) -> None:
        self._files = files
        self._configured = path
        self._path = path
        """The file that is written: `_configured`, or its target if that is a symbolic link."""
        self._clock = clock
        self._ages = Ages(clock)
        self.rules = rules
        self.rotated: Callable[[], object] = lambda: None
        """Called on the sink's thread when a file has been closed."""
        self._file: File | None = None
        self._size = 0
        self._ahead = Ahead()
        self._synced = True
        self._first_sequence: int | None = None
        self._began_ms = 0
        self._doomed: list[str] = []
        """The paths of the audit files that are deleted once the audit line that announces their removal is
        written.
        """
        self._firsts: dict[str, Numbered | None] = {}
        self._compression: Compression | None = None
        self._between_files = False
        """Whether the last file has been given up, and the next is not yet in use."""
        self._torn = False
        """Whether a failed write may have left bytes beyond `_size`."""
        self._postponed = False
        self._events: list[AuditEvent] = []

    @property
    def _directory(self) -> str:
        return posixpath.dirname(self._path) or "."

    @property
    def _name(self) -> str:
        return posixpath.basename(self._path)

    # -- opening ---------------------------------------------------------------------------------------------

    def open(self) -> Opened:
        self._make_directory()
        self._path = resolve_log_link(self._files, self._configured)
        if self._files.exists(temporary_file(self._path)):
            self._stop_compressing()
        head: Head | None = None
        if self._files.exists(self._path):
            self._remove_next_file()
            file = self._files.open(self._path, "write")
            tail = read_tail(file)
            if tail.head is None and tail.size:
                self._events.append(self._quarantine_file(file, tail))
            else:
                if tail.good_bytes < tail.size:
                    self._events.append(self._truncate_partial_line(file, tail))
                self._switch_to_file(file, tail.good_bytes)
                head = tail.head
        if self._file is None:
            self._begin_file()
        return Opened(head if head is not None else self._rotated_head(), self._take_events())

    def _take_events(self) -> tuple[AuditEvent, ...]:
        events, self._events = self._events, []
        return tuple(events)

    def _make_directory(self) -> None:
        """Create only the last directory, so that a wrong path does not create a whole tree."""
        if not self._files.exists(self._directory):
            self._files.make_directory(self._directory)
            self._files.sync_directory(posixpath.dirname(self._directory) or ".")

    def _begin_file(self) -> None:
        """Puts an empty file in the place of the one that was renamed. It may be repeated after a failure."""
        files, upcoming = self._files, next_log_path(self._path)
        if not files.exists(self._path):
            files.open(upcoming, "create").truncate(0)
            # Otherwise a power cut could keep only the second rename, which would replace the full file.
            files.sync_directory(self._directory)
            files.rename(upcoming, self._path)
        files.sync_directory(self._directory)
        self._switch_to_file(files.open(self._path, "write"), 0)
        self._synced, self._between_files = True, False

    def _remove_next_file(self) -> None:
        with suppress(OSError):  # The next rotation would use it.
            if self._files.exists(next_log_path(self._path)):
                self._files.remove(next_log_path(self._path))

    def _switch_to_file(self, file: File, size: int) -> None:
        self._file, self._size = file, size
        self._ahead = Ahead()
        self._ahead.keep(file, size)
        first = read_first(file) if size else None
        self._first_sequence = first.sequence if first else None
        self._began_ms = _line_timestamp_ms(first) if first else self._clock.now_ms()

    def _truncate_partial_line(self, file: File, tail: Tail) -> AuditEvent:
        """Move a partial line that a crash left into a separate file."""
        torn = file.read(tail.size - tail.good_bytes, tail.good_bytes)
        assert tail.head is not None
        kept = f"{self._name}.cut-{tail.head.next_sequence:0{DIGITS}d}"
        self._write_file(f"{self._directory}/{kept}", torn)
        file.truncate(tail.good_bytes)
        file.sync()
        details: dict[str, Fact] = {
            "cut_bytes": len(torn),
            "sha256": hashlib.sha256(torn).hexdigest(),
            "kept_as": kept,
        }
        return AuditEvent(AUDIT, "recovered", f"file:{self._name}", details=details)

    def _quarantine_file(self, file: File, tail: Tail) -> AuditEvent:
        """Rename a file whose end has no valid audit line, without changing its content."""
        first = read_first(file)
        kept = f"{self._name}.damaged-{first.sequence if first else 0:0{DIGITS}d}-{tail.size}"
        self._files.rename(self._path, f"{self._directory}/{kept}")
        self._files.sync_directory(self._directory)
        details: dict[str, Fact] = {"bytes": tail.size, "kept_as": kept}
        return AuditEvent(AUDIT, "recovered", f"file:{self._name}", FAILURE, details=details)

    def _write_file(self, path: str, content: bytes) -> None:
        file = self._files.open(path, "create")
        file.truncate(0)
        write_all(file, content, 0)
        file.sync()
        self._files.sync_directory(self._directory)

    def _rotated_head(self) -> Head | None:
        """Returns the next sequence number and the last line's hash from the newest rotated audit file, so
        that the chain can continue after a crash during rotation.
        """
        rotated = closed_files(self._files, self._configured)
        if not rotated:
            return None
        return read_tail(open_lines(self._files, rotated[-1])).head

    # -- writing ---------------------------------------------------------------------------------------------

    def write(self, lines: Sequence[Line], durable: bool) -> Sequence[AuditEvent]:
        file = self._file
        if file is None:
            raise SinkBroken(f"the audit file {self._path} is not open")
        if self._torn:
            self._undo_write()
        if self._between_files:
            self._begin_file()
        self._check_untouched()
        if self._needs_rotation(sum(len(line.data) + 1 for line in lines)):
            self._rotate()
        if lines:
            self._append(lines)
        mentions_removal = bool(self._doomed) and any(_RETENTION_MARK in line.data for line in lines)
        if (durable or mentions_removal) and not self._synced:
            self._sync()
        if mentions_removal:
            try:
                self._remove_announced_files()
            except OSError as error:  # Retention names the remaining files again.
                _log.error("an old audit file cannot be removed: %s", why_failed(error))
        return self._take_events()

    def _append(self, lines: Sequence[Line]) -> None:
        assert self._file is not None
        content = b"\n".join((*(line.data for line in lines), b""))
        self._synced = False
        try:
            write_all(self._file, content, self._size)
        except OSError:
            self._torn = True
            self._undo_write()  # The same lines will be retried.
            raise
        if self._first_sequence is None:
            self._first_sequence = lines[0].sequence
            self._began_ms = self._clock.now_ms()
        self._size += len(content)
        with suppress(OSError):
            self._ahead.keep(self._file, self._size)

    def _undo_write(self) -> None:
        assert self._file is not None
        self._ahead = Ahead()
        self._file.truncate(self._size)
        self._torn = False

    def _sync(self) -> None:
        assert self._file is not None
        try:
            self._file.sync()
        except OSError as error:
            self._file = None
            raise SinkBroken(
                f"the audit file {self._path} could not be synced: {error.strerror or error}"
            ) from error
        self._synced = True

    def _check_untouched(self) -> None:
        """Check by its size that no other process has removed, replaced or changed the current audit file. If
        one has, set the changed file aside, start a new one, and report it.
        """
        try:
            found = self._files.size(self._configured)
        except FileNotFoundError:
            found = -1
        if found == self._size:
            return
        target = self._resolve_path()
        if target != self._path:
            # Whoever has put a link here must not choose which file is renamed, or where the lines go.
            self._path = self._configured
        details: dict[str, Fact] = {"expected_bytes": self._size, "found_bytes": found}
        if found >= 0 or target != self._path:
            kept = f"{self._name}.damaged-{self._first_sequence or 0:0{DIGITS}d}-{max(found, 0)}"
            self._files.rename(self._path, f"{self._directory}/{kept}")
            details["kept_as"] = kept
        self._events.append(AuditEvent(AUDIT, "file_changed", f"file:{self._name}", FAILURE, details=details))
        self._between_files = True
        self._begin_file()

    def _resolve_path(self) -> str | None:
        """Returns where the configured path leads, or None for a link that must not be followed."""
        try:
            return self._files.real_path(self._configured)
        except DanglingLink as link:
            return link.target
        except PermissionError:
            return None

    def close(self) -> None:
        if self._compression is not None:
            self._stop_compressing()
        if self._file is not None and self._torn:
            with suppress(OSError):  # The next start moves a partial line aside.
                self._undo_write()
        if self._file is not None and not self._synced:
            try:
                self._sync()
            except SinkFailed:
                pass  # The queue has already reported the undelivered lines.
        self._file = None

    # -- rotation and retention ------------------------------------------------------------------------------

    def _needs_rotation(self, coming: int) -> bool:
        if not self._size:
            return False
        if self._size + coming > self.rules.bytes_max:
            return True
        age = self.rules.age_ms_max
        if age is None:
            return False
        # A rotation may push the oldest file out, so it needs a certain age too.
        return self._ages.of([self._began_ms], self._clock.expiry_ms())[self._began_ms] > age

    def _rotate(self) -> None:
        if not self._synced:
            self._sync()
        assert self._file is not None
        target = f"{self._directory}/{self._name}.{self._first_sequence or 0:0{DIGITS}d}"
        try:
            self._files.open(next_log_path(self._path), "create")
            self._ahead = Ahead()
            self._file.truncate(self._size)  # releases the preallocated blocks
            self._files.rename(self._path, target)
        except OSError as error:
            # The changes that make room on a full disk need their lines too.
            if not self._postponed:
                _log.warning("the audit file grows until it can be rotated: %s", why_failed(error))
            self._postponed = True
            self._remove_next_file()
            return
        self._postponed, self._between_files = False, True
        self._begin_file()
        self.rotated()
        self._events += self._plan_removals()

    def _plan_removals(self, *, by_size: bool = False) -> Sequence[AuditEvent]:
        """Returns the audit event that announces the removal of old audit files.

        They are deleted once that event is on stable storage.
        """
        if self._doomed:
            return ()  # The event that records their removal is not written yet.
        paths = closed_files(self._files, self._configured)
        firsts = [self._first_line_of(path) for path in paths]
        counts = {
            AGE_RULE: self._count_expired(firsts),
            SIZE_RULE: self._count_over_size_limit(paths) if by_size else 0,
        }
        if self.rules.keep_files_max is not None:
            counts[FILES_RULE] = len(paths) - self.rules.keep_files_max
        rule = max(counts, key=counts.__getitem__)
        # The newest closed file always stays: the hash of the last removed line is in its successor.
        count = min(counts[rule], len(paths) - 1, REMOVED_AT_ONCE_MAX)
        while 0 < count < len(paths) - 1 and firsts[count] is None and rule == SIZE_RULE:
            count += 1  # A damaged file cannot be that successor, and must not suspend the bound.
        successor = firsts[count] if count > 0 else None
        if successor is None:
            return ()
        self._doomed = paths[:count]
        details: dict[str, Fact] = {
            "files": [posixpath.basename(path) for path in self._doomed],
            "removed_below": successor.sequence,
            "last_hash": successor.previous,
            "rule": rule,
            "until": successor.timestamp,
        }
        if rule == SIZE_RULE:
            _log.warning("%s removes the audit lines before %s", rule, successor.timestamp)
        return (AuditEvent(AUDIT, RETENTION, f"file:{self._name}", details=details, signed=True),)

    def _count_over_size_limit(self, paths: Sequence[str]) -> int:
        """Returns how many of the oldest audit files must be removed to meet the audit trail's size limit."""
        if self.rules.keep_bytes_max is None:
            return 0
        # Room stays for the current file, and for the one before it while that is being compressed.
        room = self.rules.keep_bytes_max - 2 * self.rules.bytes_max
        for kept, path in enumerate(reversed(paths)):
            room -= self._files.size(path)
            if room < 0:
                return len(paths) - kept
        return 0

    def _count_expired(self, firsts: Sequence[Numbered | None]) -> int:
        """How many of the oldest files exceed the age limit."""
        rules, count = self.rules, 0
        if rules.keep_ms_max is not None:
            now_ms, limit, latest = self._clock.now_ms(), self._clock.expiry_ms() - rules.keep_ms_max, 0
            # A file's lines are older than the first of every later one. A date in the future, or before that
            # of an earlier file, comes from a wrong clock and proves nothing.
            for index, first in enumerate(firsts):
                if first is None and index > count:
                    break
                if first is not None and latest <= _line_timestamp_ms(first) <= now_ms:
                    if (latest := _line_timestamp_ms(first)) >= limit:
                        break
                    count = max(count, index)
        return count

    def _first_line_of(self, path: str) -> Numbered | None:
        """Returns the sequence number, previous hash and time of a rotated audit file's first line. The
        result is cached, because a compressed file takes a while to open.
        """
        if path not in self._firsts:
            try:
                self._firsts[path] = read_first(open_lines(self._files, path))
            except DamagedFile:
                return None
        return self._firsts[path]

    def _remove_announced_files(self) -> None:
        doomed, self._doomed = self._doomed, []
        if self._compression is not None and self._compression.path in doomed:
            self._stop_compressing()
        for path in doomed:
            self._firsts.pop(path, None)
            # The file may have been compressed since it was named, and a crash may have left both forms.
            plain = path.removesuffix(COMPRESSED)
            for each in (plain + COMPRESSED, plain):
                if self._files.exists(each):
                    self._files.remove(each)

    # -- tidying, between writes -----------------------------------------------------------------------------

    def compress_step(self) -> bool:
        """Compresses one block of a rotated audit file, and returns False if nothing is left to compress.

        A step is short, so that an administrative change, which waits for this thread, does not wait for a
        whole file. Raises OSError.
        """
        try:
            self._compression = self._compression or self._next_compression()
            if self._compression is None:
                return False
            if self._compression.step():
                self._firsts.pop(self._compression.path, None)
                self._compression = None
        except OSError:
            self._stop_compressing()
            raise
        return True

    def _next_compression(self) -> Compression | None:
        if not self.rules.compress:
            return None
        for path in closed_files(self._files, self._configured):
            # A file beside a linked log may be on another volume than the temporary one.
            if (
                path.endswith(COMPRESSED)
                or path in self._doomed
                or posixpath.dirname(path) != self._directory
            ):
                continue
            # The last free bytes are for the lines of changes that make room.
            if self._files.free_bytes(self._directory) > self._files.size(path) + SPARE_BYTES:
                return Compression(self._files, path, temporary_file(self._path))
        return None

    def _stop_compressing(self) -> None:
        self._compression = None
        with suppress(OSError):  # It may not exist. Otherwise the next compression overwrites it.
            self._files.remove(temporary_file(self._path))

    def apply_retention(self) -> Sequence[AuditEvent]:
        """Returns the audit event that announces the removal of old files, if any must be removed.

        Only this method applies the size limit. Call it once `compress_step` has nothing left to do, or files
        that would fit when compressed are removed. Raises OSError.
        """
        return self._plan_removals(by_size=True)

    def stored(self) -> list[StoredFile]:
        """The files of the trail that are not about to be removed, oldest first. Raises OSError."""
        found = []
        for path in closed_files(self._files, self._configured):
            if path not in self._doomed:
                first = self._first_line_of(path)
                began_ms = _line_timestamp_ms(first) if first else 0
                found.append(StoredFile(self._files.size(path), began_ms, path.endswith(COMPRESSED)))
        return [*found, StoredFile(self._size, self._began_ms, compressed=False)]


def _line_timestamp_ms(line: Numbered) -> int:
    moment = line.moment
    return 0 if moment is None else int(moment.timestamp() * 1000)
