"""Follows one node's chain of audit lines: whether it is unbroken, and for which times it proves nothing.

Each line has a sequence number and the hash of the line before it. A `hidden` line stands for lines that the
reader may not see, and says where the chain goes on. A *run* is the time from a broker's start to its stop.

A *finding* is a break in the chain, and voids all of it. An intact chain has a gap where the broker crashed,
dropped events, ran without its trail or with a wrong clock, or did not record a type of event. Each gap names
the kinds of events that it hides.

Times are texts as in the lines, which compare like the moments that they name.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Collection, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from rivven_client.admin.calls import Item

if TYPE_CHECKING:
    from rivven_shared.admin_answers import FindingInfo

REQUESTS, LOGINS, UNMASKING, CHANGES, DETAILS = "requests", "logins", "unmasked reads", "changes", "details"
EVERYTHING = REQUESTS, LOGINS, UNMASKING, CHANGES
"""All kinds of audit events that a gap in the log can hide, as far as they show the use of rights.

A right can still be called unused if a gap hides only `DETAILS`.
"""

END = "9999"
"""A time after all others, for a period or gap without an end."""
COUNT_SECONDS = 65
"""The longest delay with which the broker writes repeated authorization decisions to the audit log, as one
count.

Steady use and floods are instead counted until the hour ends, in a line that has `counted_since` and
`counted_until`.
"""

HIDDEN_WITHOUT = {
    "authorization": (REQUESTS,),
    "authentication": (LOGINS,),
    "data_rule": (UNMASKING,),
    "residency": (DETAILS,),
    "acl_change": (CHANGES,),
    "role_change": (CHANGES,),
    "user_change": (CHANGES,),
}
"""For each type of audit event, the kinds of evidence that the access report lacks if that type was not
recorded."""
_WRONG_CLOCK = "the lines go back in time, so the clock was wrong"
_LOST_LINES = "the node found its audit file cut or changed"
"""The reason that the access report gives for a gap where audit lines were lost.

The verifier's finding about the same line begins with these words.
"""
_SPANS_KEPT = 100
_FINDINGS_KEPT = 20
_REPEATS_KEPT = 1_000


class TrailEvent(msgspec.Struct, gc=False):
    """The fields of an audit line that a report reads.

    Only a `hidden` line has `next_sequence` and `hash`.
    """

    event_type: str
    sequence: int
    previous: str
    timestamp: str = ""
    principal: str | None = None
    action: str | None = None
    resource: str | None = None
    result: str | None = None
    reason: str | None = None
    client_ip: str | None = None
    listener: str | None = None
    mechanism: str | None = None
    request_id: str | None = None
    tenant: str | None = None
    namespace: str | None = None
    details: dict[str, Any] = {}
    next_sequence: int = 0
    hash: str = ""


class TrailGap(NamedTuple):
    trail: str
    since: str
    until: str
    hides: tuple[str, ...]
    reason: str


class TrailGaps:
    """The times for which audit trails prove nothing.

    Gaps of one kind are joined if they touch or become many, so that their number has a bound.
    """

    def __init__(self) -> None:
        self._spans: dict[tuple[str, tuple[str, ...], str], list[list[str]]] = {}

    def add(self, trail: str, since: str, until: str, hides: tuple[str, ...], reason: str) -> None:
        spans = self._spans.setdefault((trail, hides, reason), [])
        if spans and (since <= spans[-1][1] or len(spans) >= _SPANS_KEPT):
            spans[-1] = [min(since, spans[-1][0]), max(until, spans[-1][1])]
        else:
            spans.append([since, until])

    def within(self, since: str, until: str) -> Iterator[TrailGap]:
        for (trail, hides, reason), spans in self._spans.items():
            for first, last in spans:
                if max(first, since) < min(last, until):
                    yield TrailGap(trail, max(first, since), min(last, until), hides, reason)


def time_text(moment: datetime) -> str:
    return moment.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def time_of(ms: int) -> str:
    return time_text(datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=ms))


def shift_time(at: str, seconds: float) -> str:
    """Returns the time `seconds` after `at`. An open bound ("" or `END`) or an overflow returns `at`."""
    try:
        return time_text(datetime.fromisoformat(at) + timedelta(seconds=seconds))
    except ValueError, OverflowError:
        return at


_decode = msgspec.json.Decoder(TrailEvent).decode


class ChainReading:
    """Checks one node's hash chain of audit lines in order, and passes each line's event to `take`."""

    def __init__(
        self, name: str, gaps: TrailGaps, take: Callable[[TrailEvent], None], *, of_tenant: bool = False
    ) -> None:
        self.name, self.of_tenant = name, of_tenant
        self.first = self.last = self.stopped_at = ""
        self.hides_tenants = self.in_cluster = False
        self.dates_changes = True
        """Whether this audit log is known to record all changes to rights and users.

        False if that is unknown for some period.
        """
        self._gaps, self._take = gaps, take
        self._lines, self._next, self._head = 0, -1, ""
        self._findings: list[str] = []
        self._recent: dict[str, None] = {}
        self._busy = ""
        """The time of the last audit line that was not a signed checkpoint.

        Checkpoints do not count, because they are written even while events are dropped.
        """
        self._behind = ""
        """The latest timestamp before the node's clock was set back, or "" once the lines have passed it
        again.
        """
        self._run_since = ""
        """When the broker's present run began, or "" while it is not running."""
        self._recorded: Collection[str] | None = None
        self._seen: set[str] = set()
        self._older = False
        """Whether the broker's last run was of an older version, which does not record that it has run with
        auditing off.
        """
        self._counts_hourly = True
        """False if the present run is known to be of a version that counts only by the minute."""
        self._first_sequence = 0
        self.removed_by = ""
        """The retention rule that removed the oldest lines of this audit log, if the log states it."""

    def feed(self, line: bytes) -> None:
        digest = hashlib.sha256(line).hexdigest()
        if self.of_tenant and self._is_repeat(digest):
            return
        try:
            try:
                event = _decode(line)
            except ValueError:  # A name may hold half a surrogate pair.
                event = msgspec.convert(json.loads(line), TrailEvent)
            if self._next >= 0 and (event.sequence != self._next or event.previous != self._head):
                self._add_finding(f"line {event.sequence} does not follow line {self._next - 1}")
            if event.event_type == "hidden":
                self._next, self._head, self.hides_tenants = event.next_sequence, event.hash, True
                return
            self._lines, self._next, self._head = self._lines + 1, event.sequence + 1, digest
            self._follow_event(event)
            self._take(event)
        except ValueError, TypeError, AttributeError, OverflowError, RecursionError:
            self._add_finding(f"what follows line {self._next - 1} is no audit line")

    def _is_repeat(self, digest: str) -> bool:
        """Whether this audit line repeats the one that was just read.

        A node sends a tenant's audit lines again if it got no answer.
        """
        known = digest in self._recent
        self._recent[digest] = None
        if len(self._recent) > _REPEATS_KEPT:
            del self._recent[next(iter(self._recent))]
        return known

    def _add_finding(self, finding: str) -> None:
        if len(self._findings) < _FINDINGS_KEPT:
            self._findings.append(finding)

    def add_gap(self, since: str, until: str, reason: str, hides: tuple[str, ...] = EVERYTHING) -> None:
        self._gaps.add(self.name, since, until, hides, reason)

    def add_gap_until(self, until: str, reason: str, hides: tuple[str, ...] = EVERYTHING) -> None:
        """Records that audit events may be missing from the chain's last event up to `until`.

        The gap begins early enough to cover repeated events whose count was not yet written.
        """
        since = shift_time(self._busy, -COUNT_SECONDS)
        if self._counts_hourly and since:
            since = min(since, max(self._run_since, f"{since[:13]}:00:00.000Z"))
        self.add_gap(self.stopped_at or since, until, reason, hides)

    def _follow_event(self, event: TrailEvent) -> None:
        at, kind = event.timestamp, event.event_type
        if not self.first:
            self.first, self._run_since = at, at if event.sequence else ""
            self._first_sequence = event.sequence
        if at < self.last and at < shift_time(self.last, -2 * COUNT_SECONDS):
            self._behind = max(self._behind, self.last)
            self.add_gap(at, self.last, _WRONG_CLOCK)
        elif "" < self._behind <= at:
            self.add_gap(self._behind, at, _WRONG_CLOCK)
            self._behind = ""
        self.last = at
        if self.of_tenant:
            self.stopped_at = ""
        if kind == "audit":
            self.of_tenant |= bool(event.tenant)
            if event.action == "checkpoint":
                if "node" in event.details:  # A node has started, and writes to a tenant's trail again.
                    self._counts_hourly = "count_seconds" in event.details
                return
            self._note_trail_event(event)
        elif kind == "lifecycle" and event.action == "start":
            self._note_broker_start(event)
        elif kind == "lifecycle" and event.action == "stop":
            self._end_run(at)
            self.stopped_at = self.stopped_at or at
        elif kind == "authorization" and "token_id" not in event.details:
            self._older = True
        self._seen.add(kind)
        self._busy = at

    def _note_trail_event(self, event: TrailEvent) -> None:
        if event.action == "gap":
            types = [name.removeprefix("of_") for name in event.details if name.startswith("of_")]
            hides = {hidden for name in types for hidden in HIDDEN_WITHOUT.get(name, (DETAILS,))}
            # A tenant's line is dated too early, and older versions did not say by how much.
            until = str(event.details.get("until", END)) if self.of_tenant else event.timestamp
            self.add_gap_until(until, "events were dropped", tuple(sorted(hides)) or EVERYTHING)
        elif event.action == "retention" and event.details.get("removed_below") == self._first_sequence:
            self.removed_by = str(event.details.get("rule", "retention"))
        elif event.action == "recovered":
            self.add_gap_until(event.timestamp, "the node did not stop in order")
        elif event.action in ("truncated", "file_changed"):
            self.add_gap_until(event.timestamp, _LOST_LINES)

    def _note_broker_start(self, event: TrailEvent) -> None:
        at, paused = event.timestamp, event.details.get("after_pause")
        if self._run_since and self._busy:
            self.add_gap_until(at, "the node did not stop in order")
        elif self.stopped_at and (paused is None or self._older):
            self.add_gap_until(at, "the node was stopped, or ran without its trail: its version does not say")
        elif paused:
            self.add_gap_until(at, "the node has run without its trail")
        elif self.stopped_at:
            self.add_gap_until(at, "the node was stopped", ())
        self._end_run(at)
        self._older = paused is None
        self._counts_hourly = "count_seconds" in event.details
        self._run_since, self._recorded, self.stopped_at = at, event.details.get("events"), ""

    def _end_run(self, at: str) -> None:
        """Notes gaps for the types of events that the broker did not record during the run that ends.

        `audit.events` is fixed for a run. If the start's line does not list it, one event of a type proves
        that the type was recorded.
        """
        since, recorded, seen = self._run_since, self._recorded, self._seen
        self._run_since, self._recorded, self._seen = "", None, set()
        if self.of_tenant or not since or not self._busy:
            return
        for kind, hides in HIDDEN_WITHOUT.items():
            if recorded is not None and kind not in recorded:
                self.add_gap(since, at, f"audit.events lacks {kind}", hides)
            elif recorded is None and kind not in seen and hides[0] in (REQUESTS, LOGINS):
                self.add_gap(since, at, f"nothing shows that {kind} events were recorded", hides)
            # A run without changes is ordinary, so this is no gap. It only leaves the age of grants open.
            elif recorded is None and kind not in seen and hides[0] == CHANGES:
                self.dates_changes = False
        if self.in_cluster and recorded is not None and "cluster_change" not in recorded:
            self.add_gap(since, at, "audit.events lacks cluster_change, so a removed node would go unnoticed")

    def reaches(self, sequence: int, recorded: Collection[str]) -> None:
        """Finishes reading a running node's audit chain, and records a gap if its newest lines are missing.

        `sequence` is the node's next line number, and `recorded` has the event types that it audits.
        """
        if self._next < sequence:
            self.add_gap_until(END, "the node's newest events are not in its files")
        if self._run_since:
            self._recorded = recorded
        self._end_run(END)

    def ends(self, reason: str) -> None:
        """Finishes reading an audit chain that may have later lines, and records the time after it as a
        gap.
        """
        self.add_gap_until(END, reason)
        self._end_run(self.last)

    def verdict(self, checked: Iterable[FindingInfo], unchecked: str = "", note: str = "") -> Item:
        """Returns this audit log's row of the access report, which says whether its hash chain is intact.

        `checked` has the findings of the signature check, and `unchecked` says why there was no check. With a
        finding or without a check, the whole log counts as a gap. A loss that the log itself states has its
        own gap, and is only noted.
        """
        findings, losses = list[str](), list[str]()
        for each in checked:
            if each["reason"].startswith(_LOST_LINES):
                losses.append(each["reason"])
            else:
                findings.append(f"{each['file']}:{each['line']}: {each['reason']}".removeprefix(":0: "))
        findings += self._findings
        if findings:
            verdict = "broken"
            self.add_gap("", END, "the chain is broken")
        elif unchecked:
            verdict = "not checked"
            self.add_gap("", END, "the signatures were not checked")
        else:
            verdict = "intact"
        return {
            "trail": self.name,
            "verdict": verdict,
            "lines": self._lines,
            "since": self.first or None,
            "until": self.last or None,
            "head": self._head or None,
            "note": "; ".join(filter(None, [*(findings or [unchecked or note]), *losses])),
        }
