"""Notices at a start that the audit file was changed while the broker was stopped.

The next checkpoint signs whatever the file holds. So the file is first compared with two heads that are kept
apart from it, and a difference becomes a `truncated` line, at which verification fails.

| head | stored | what it adds |
|---|---|---|
| in the metadata | every minute, and when the stop begins | it is there after a crash, and hard to remove |
| in the file `stopped` | after the stop's last line | it covers the stop's counts, and needs no quorum |

Only the line with the head's number is compared. Verification finds any earlier edit that left its hash
alone.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator

from rivven.audit.chain import Head, Line, line_hash, split_signature
from rivven.audit.event_reader import lines_from, oldest_sequence, parse
from rivven.audit.events import AUDIT, FAILURE, LIFECYCLE, AuditEvent, Fact
from rivven.audit.state_file import StateFile
from rivven.log.files import Files
from rivven_shared.file_owners import why_failed

_log = logging.getLogger("rivven.audit")


class HeadChecks:
    """Compares the audit file `log` with known heads, and keeps that of the last stop in `folder`. Its
    methods block.
    """

    def __init__(self, files: Files, folder: str, log: str) -> None:
        self._files = files
        self._log = log
        loss = "the audit file is not compared with its state at the last stop"
        self._stopped = StateFile(files, f"{folder}/stopped", b"RVAH", Head, loss)
        self.found = Head()
        """Where the file ended when this run opened it."""
        self.was_as_left = False
        """Whether this run has found the file as an orderly stop had left it."""
        self._reported: set[bool] = set()
        """For each difference that was reported, whether the file was cut."""

    def compare_with_stop(self) -> AuditEvent | None:
        """Returns an event if the file differs from what the last orderly stop left. Call it before this run
        writes a line.
        """
        if (known := self._stopped.load()) is None:
            return None
        if not self._may_be_of_later_runs(known.next_sequence):
            return self._report(known)
        change = self.compare(known)
        self.was_as_left = change is None
        return change

    def _may_be_of_later_runs(self, sequence: int) -> bool:
        """Whether a broker may have written the lines from `sequence` on, without storing its head here.

        That is an older release, or a run from before this directory was restored from a copy. It has signed
        its lines, and verification exposes a false signature. If its start failed, it has only said `stop`.
        """
        stops = 0
        for line in self._lines_from(sequence):
            if split_signature(line.data)[1] is not None:
                return True
            event = parse(line.data) or {}
            stops += (event.get("event_type"), event.get("action")) == (LIFECYCLE, "stop")
        # The reader skips a line that is not spelt as a broker's, although verification takes it.
        return sequence + stops >= self.found.next_sequence

    def compare(self, known: Head) -> AuditEvent | None:
        """Returns an event if the file lacks the line that ends at `known`, unless retention removed it."""
        if self.found.next_sequence <= known.next_sequence:
            return None if self.found == known else self._report(known)
        sequence = known.next_sequence - 1
        line = next(self._lines_from(sequence), None)
        if line is not None and line_hash(line.data) == known.hash:
            return None
        return None if sequence < oldest_sequence(self._files, self._log) else self._report(known)

    def _lines_from(self, sequence: int) -> Iterator[Line]:
        try:
            while lines := lines_from(self._files, self._log, sequence):
                yield from lines
                sequence = lines[-1].sequence + 1
        except OSError as error:
            _log.error("the audit file cannot be read: %s", why_failed(error))

    def _report(self, known: Head) -> AuditEvent | None:
        """Returns the event for a difference, unless the other head has shown one of the same sort."""
        cut, sequence = self.found.next_sequence < known.next_sequence, known.next_sequence - 1
        if cut in self._reported:
            return None
        self._reported.add(cut)
        if cut:
            _log.error("the audit log ends before line %d, which was on the disk", sequence)
        else:
            _log.error("the audit log was edited since its line %d was written", sequence)
        details: dict[str, Fact] = {
            "known_sequence": sequence,
            "known_hash": known.hash,
            "found_next_sequence": self.found.next_sequence,
        }
        return AuditEvent(AUDIT, "truncated", "file", FAILURE, details=details)

    def forget_stop(self) -> None:
        """Removes the head of the last stop, or a crash would look like an edit. Raises OSError."""
        self._stopped.remove()

    def note_stop(self, head: Head) -> None:
        """Stores the head of a file that is closed, and whole on stable storage."""
        try:
            if head.next_sequence:
                self._stopped.store(head)
        except OSError as error:
            _log.warning("%s cannot be written: %s", self._stopped.path, why_failed(error))
