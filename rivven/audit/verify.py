"""Checks audit files offline: every hash, sequence number and signature, and the order of events.

This driver reads line by line through the file seam, and never loads a whole file. Editing, deleting or
moving lines breaks the chain. Truncating the end or rewriting the whole chain does not. Those are detected by
a line's hash (a *head*) that was stored elsewhere, or by the signatures as long as the key is safe. A
truncation that the broker has noticed is reported too, although the chain goes on from it without a break.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from rivven.audit.chain import GENESIS, Head, line_hash, split_signature
from rivven.audit.compressed_format import CompressedFile, DamagedFile
from rivven.audit.file_sink import RETENTION
from rivven.audit.file_tail import Numbered, parse_fields, parse_line_header, read_first
from rivven.audit.rotated_files import chain_files as chain_files
from rivven.audit.rotated_files import first_sequence, open_lines
from rivven.audit.signing import public_keys
from rivven.audit.time_range_search import read_lines
from rivven.audit.trail import CHECKPOINT_LINES, PERIOD_SECONDS
from rivven.log.files import Files

FINDINGS_MAX: Final = 100
"""The most problems in a verification report. One change in the middle of a chain is one problem, not one for
each later line.
"""

UNSIGNED_MAX: Final = 3 * CHECKPOINT_LINES
"""The number of consecutive audit lines without a signature at which verification reports a problem. A broker
signs every CHECKPOINT_LINES lines, but one large write or a crash can delay the signature.
"""
UNSIGNED_SECONDS_MAX: Final = 5 * PERIOD_SECONDS
"""The longest time without a signature. The trail signs every minute, even if the clock jumps."""
NOTHING_SIGNED: Final = (
    "no line is signed: the chain was written anew, or its first start crashed before it could sign"
)
"""The message for an audit chain without any signature. A broker signs right after its start, so such a chain
was rewritten, or the broker crashed very early.
"""
UNFINISHED: Final = "the line is not finished: a crash, or the end was cut off"
MISSING_HEAD: Final = "no line has the hash"
LOST_LINES: Final = "the node found its audit file cut or changed"
"""The beginning of the verification message for lost lines that the audit trail has recorded itself. Access
reports recognize the message by these words.
"""
_OF_THE_TRAIL: Final = b'"event_type":"audit"'
_LIFECYCLE: Final = b'"event_type":"lifecycle"'
"""The bytes that identify the audit line of a lifecycle event, such as a broker's start. The lines before a
start may be as old as the preceding crash.
"""


@dataclass(frozen=True, slots=True)
class AuditFinding:
    """A verification problem: the file, the line number in it (from 1), and the reason."""

    file: str
    line: int
    reason: str


class _Removal(NamedTuple):
    """The content of a `retention` audit line, which records that old lines were removed. Lines of 0.5.0 and
    older have no `rule`.
    """

    below: int
    last_hash: str
    rule: str
    at: str


@dataclass(slots=True)
class AuditReport:
    """The result of verifying an audit trail. `head` has the last line's hash, `findings` lists the problems,
    and no signature covers the lines from the sequence number `signed_below` on.
    """

    files: int = 0
    lines: int = 0
    first_sequence: int | None = None
    head: Head = field(default_factory=Head)
    checkpoints: int = 0
    signed_below: int = 0
    recovered: int = 0
    dropped_events: int = 0
    removed: str = ""
    """What a signed audit line says about the removal of the lines before the first verified one.

    It is empty if no line records such a removal.
    """
    findings: list[AuditFinding] = field(default_factory=list)
    hashes: dict[str, int] = field(default_factory=dict, repr=False)
    """The sequence number of each line whose hash was passed to the `Verifier` as one to look for, by that
    hash.
    """

    @property
    def intact(self) -> bool:
        return not self.findings


class Verifier:
    """Checks one chain over several files, oldest first. `public_key` is PEM; None checks no signatures.

    It may be several keys, oldest first, of a chain whose key was rotated: a key counts only until the first
    signature of a later one.

    `heads` are hashes (hex) kept elsewhere: each must be the hash of one of the lines.
    """

    def __init__(self, files: Files, public_key: bytes | None = None, heads: Sequence[str] = ()) -> None:
        self._files = files
        self._keys = [] if public_key is None else [_load_key(pem) for pem in public_keys(public_key)]
        self._signer = 0
        """The index in `_keys` of the key that made the latest signature."""
        self._heads = dict.fromkeys(heads)
        self._report = AuditReport()
        self._expected: Head | None = None
        self._removed: list[_Removal] = []
        self._unsigned_since: datetime | None = None
        self._first_previous = ""
        self._first_time = ""

    def verify(self, paths: Sequence[str], *, whole: bool = True) -> AuditReport:
        """Check the files in the order of their first lines; raises OSError. Unless they are the `whole`
        trail, older lines may be missing."""
        report = self._report
        for path in self._sort_by_sequence(paths):
            report.files += 1
            self._check_file(path)
        for removal in self._removed:
            if (removal.below, removal.last_hash) == (report.first_sequence, self._first_previous):
                lines = f"the {removal.below} lines before {self._first_time}"
                report.removed = f"{lines}, by {removal.rule}, as stated at {removal.at}"
        if report.first_sequence and whole:
            self._check_beginning(report.first_sequence)
        elif self._keys and report.lines and not report.signed_below and not report.findings:
            self._add_finding("", 0, NOTHING_SIGNED)
        for head in self._heads:
            if head not in report.hashes:
                self._add_finding("", 0, missing_head_reason(head))
        return report

    def _sort_by_sequence(self, paths: Sequence[str]) -> list[str]:
        """Sort the files by their first sequence number. Files without one come last."""
        keyed: list[tuple[int, int, str]] = []
        for index, path in enumerate(paths):
            try:
                first = read_first(open_lines(self._files, path))
                sequence = None if first is None else first.sequence
            except DamagedFile:
                sequence = first_sequence(path)  # `_check_file` reports the damage.
            keyed.append((1 << 62 if sequence is None else sequence, index, path))
        return [path for _, _, path in sorted(keyed)]

    # -- one file --------------------------------------------------------------------------------------------

    def _check_file(self, path: str) -> None:
        number = 0
        file = open_lines(self._files, path)
        try:
            for number, (data, whole) in enumerate(read_lines(file), 1):
                if not whole:
                    self._add_finding(path, number, UNFINISHED)
                    return
                if number == 1:
                    self._check_name(path, data)
                self.check_line(path, number, data)
            if isinstance(file, CompressedFile):
                file.check_index()
        except DamagedFile as error:
            self._add_finding(path, number + 1, str(error.strerror))

    def _check_name(self, path: str, first_line: bytes) -> None:
        """Check that the number in a rotated audit file's name is that of its first line. Searches find files
        by that number, so a wrong one would hide lines.
        """
        named, line = first_sequence(path), parse_line_header(first_line)
        if named is not None and line is not None and line.sequence != named:
            self._add_finding(
                path, 1, f"the file was renamed: it begins with the line {line.sequence}, not {named}"
            )

    def check_line(self, path: str, number: int, data: bytes) -> None:
        """Verifies the next audit line of the chain.

        After passing lines that come from no file, call `verify` without paths to get the report.
        """
        report = self._report
        line = parse_line_header(data)
        if line is None:
            self._add_finding(path, number, "this is not an audit line")
            self._expected = None
            return
        report.lines += 1
        if report.first_sequence is None:
            report.first_sequence = line.sequence
            if line.sequence == 0 and line.previous != GENESIS:
                self._add_finding(path, number, "the first line names a line before it")
            self._expected = Head(line.sequence, line.previous)
            self._first_previous = line.previous
            self._first_time = line.timestamp
        expected = self._expected
        if expected is not None:
            if line.sequence != expected.next_sequence:
                self._add_finding(path, number, _order_problem(line.sequence, expected.next_sequence))
            elif line.previous != expected.hash:
                self._add_finding(
                    path, number, "the line before it was changed: this line names another hash"
                )
        digest = line_hash(data)
        self._expected = report.head = Head(line.sequence + 1, digest)
        if digest in self._heads:
            report.hashes[digest] = line.sequence
        self._check_trail_event(path, number, line, data)

    def _check_trail_event(self, path: str, number: int, line: Numbered, data: bytes) -> None:
        """Checks a line's signature, and evaluates the line if it is an event about the audit trail itself.

        Those events are checkpoints, removals of old lines, gaps, recoveries and losses that were noticed.
        """
        sequence = line.sequence
        signed, signature = split_signature(data)
        if signature is not None:
            self._check_signature(path, number, sequence, signed, signature)
        elif self._keys:
            self._check_unsigned(path, number, line, data)
        # Most lines are about something else, and are spared the parsing of their JSON.
        if _OF_THE_TRAIL not in data:
            return
        fields = parse_fields(data) or {}
        details = fields.get("details")
        if not isinstance(details, dict):
            details = {}
        action = fields.get("action")
        if action == "checkpoint":
            self._report.checkpoints += 1
            if signature is None:
                self._add_finding(path, number, "the checkpoint is not signed")
        elif action == RETENTION and self._keys and self._report.signed_below != sequence + 1:
            # A removal excuses missing lines, so it counts only with a valid signature on this very line.
            # Otherwise anybody who can write the files could delete lines and add an excuse.
            self._add_finding(path, number, "the record of a removal is not signed")
        elif action == RETENTION:
            last_hash, rule = str(details.get("last_hash", "")), str(details.get("rule", "retention"))
            self._removed.append(
                _Removal(_number_or_zero(details, "removed_below"), last_hash, rule, line.timestamp)
            )
        elif action == "recovered":
            self._report.recovered += 1
        elif action == "gap":
            self._report.dropped_events += _number_or_zero(details, "count")
        elif action == "truncated":
            found, known = (
                _number_or_zero(details, "found_next_sequence"),
                _number_or_zero(details, "known_sequence"),
            )
            if found <= known:
                lost = f"it had {found} lines, and not the line {known} that had been written"
                self._add_finding(path, number, f"{LOST_LINES} at {line.timestamp}: {lost}")
            else:  # Unlike after a loss, the lines before this one may be false.
                edited = f"the node found its audit file edited at {line.timestamp}"
                self._add_finding(
                    path, number, f"{edited}: it no longer ended with the line {known} as written"
                )
        elif action == "file_changed":
            self._add_finding(path, number, f"{LOST_LINES} at {line.timestamp}, while it was running")

    def _check_unsigned(self, path: str, number: int, line: Numbered, data: bytes) -> None:
        """Report too many unsigned lines in a row, or too long a time without a signature. The limits allow
        for a crash and a restart in between."""
        if line.sequence - max(self._report.signed_below, self._report.first_sequence or 0) == UNSIGNED_MAX:
            self._add_finding(path, number, f"{UNSIGNED_MAX} lines in a row without a signature")
        at = line.moment
        if at is None or _OF_THE_TRAIL in data:
            return
        if self._unsigned_since is None or _LIFECYCLE in data:
            self._unsigned_since = at
        elif (at - self._unsigned_since).total_seconds() > UNSIGNED_SECONDS_MAX:
            self._add_finding(path, number, f"no signature for more than {UNSIGNED_SECONDS_MAX:g} s")
            self._unsigned_since = datetime.max.replace(tzinfo=UTC)  # Report it only once.

    def _check_signature(
        self, path: str, number: int, sequence: int, signed: bytes, signature: bytes
    ) -> None:
        if not self._keys:
            return
        fitting = (
            index for index, key in enumerate(self._keys) if _has_valid_signature(key, signed, signature)
        )
        signer = next(fitting, None)
        if signer is None:
            self._add_finding(path, number, f"the signature is not of {self._key_text}")
            return
        if signer < self._signer:
            self._add_finding(path, number, "the signature is of a key that had been replaced")
            return
        self._signer = signer
        self._report.signed_below = sequence + 1
        self._unsigned_since = None

    @property
    def _key_text(self) -> str:
        return "this key" if len(self._keys) == 1 else "any of these keys"

    def _check_beginning(self, first: int) -> None:
        """Check that a retention record explains why the chain does not begin at sequence 0."""
        known = [removal for removal in self._removed if removal.below == first]
        if not known:
            if not any(removal.below > first for removal in self._removed):  # recorded, not yet carried out
                self._add_finding(
                    "", 0, f"the lines below {first} are missing, and no record says that they were removed"
                )
        elif known[0].last_hash != self._first_previous:
            self._add_finding(
                "", 0, f"the lines below {first} are not those that the record of their removal names"
            )

    def _add_finding(self, path: str, line: int, reason: str) -> None:
        if len(self._report.findings) < FINDINGS_MAX:
            self._report.findings.append(AuditFinding(path, line, reason))


def missing_head_reason(head: str) -> str:
    return f"{MISSING_HEAD} {head}: the end was cut off, or the chain was rewritten"


def _number_or_zero(details: dict[str, Any], name: str) -> int:
    """A number from an untrusted line, or 0 if the value is not a number."""
    found = details.get(name)
    return found if type(found) is int else 0


def _order_problem(found: int, expected: int) -> str:
    if found > expected:
        return f"{found - expected} lines before this one are missing ({expected} to {found - 1})"
    return f"this line has the number {found}, after {expected - 1}: it was moved, repeated or put in"


def _has_valid_signature(key: Any, signed: bytes, signature: bytes) -> bool:
    try:
        key.verify(signature, signed)
    except InvalidSignature:
        return False
    return True


def _load_key(pem: bytes) -> Any:
    key = load_pem_public_key(pem)
    if not isinstance(key, Ed25519PublicKey):
        raise ValueError("the audit trail's verification key is not an Ed25519 public key")
    return key
