"""Builds the hash chain of the audit lines that one node writes to one tenant's audit trail. Pure.

Every batch ends with a signed line, so an idle tenant needs no timer. After a start the chain continues from
its last line in the tenant's topic, with what the stop has left `Unsent`.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, replace
from typing import Final

from rivven.audit.chain import Chain, Head, line_hash
from rivven.audit.decision_counts import COUNT_SECONDS
from rivven.audit.event_reader import parse
from rivven.audit.events import AUDIT, FAILURE, LIFECYCLE, AuditEvent, Fact, timestamp
from rivven.audit.file_sink import RETENTION
from rivven.audit.file_tail import parse_line_header
from rivven.audit.signing import Signer

BATCH_LINES_MAX: Final = 100
BATCH_BYTES_MAX: Final = 256 << 10
"""The limits of a batch of lines, so that it fits one record batch, which is stored atomically."""

UNSIGNED_MS_MAX: Final = 60_000
"""An audit line is signed if it is this much later than the first line of its batch, as after an outage.

Verification demands a signature after such a time.
"""

STOP: Final = AuditEvent(LIFECYCLE, "stop", "broker")
"""The event for a clean shutdown. Without it, the next start records a possible loss."""


@dataclass(frozen=True)
class Unsent:
    """What a chain had not stored when its node stopped. The fields are those of `TenantChain`."""

    tenant: str
    batch: list[bytes]
    notes: list[AuditEvent]
    waiting: list[tuple[AuditEvent, int]]
    lost: int
    hash_at_stop: str


class TenantChain:
    def __init__(self, tenant: str, node_id: int) -> None:
        self.tenant = tenant
        self.node_id = node_id
        self._chain: Chain | None = None
        self._key_id = ""
        self._notes: list[AuditEvent] = []
        self._hash_at_stop = ""
        """The hash of the last line before the stop, if the events after that line were carried over."""
        self.batch: list[bytes] = []
        """The lines that are being appended. Until that is confirmed, they may or may not be stored."""
        self.waiting: deque[tuple[AuditEvent, int]] = deque()
        """The audit events that wait to be added to the hash chain, each with its time in milliseconds."""
        self.lost = 0
        """The number of audit events that were dropped for lack of room, and whose loss is not yet recorded
        in the audit trail.
        """

    @property
    def resumed(self) -> bool:
        return self._chain is not None

    @property
    def has_unsent(self) -> bool:
        return bool(self.batch or self.waiting or self.lost)

    def unsent(self) -> Unsent:
        last_hash = self._hash_at_stop if self._chain is None else self._chain.head.hash
        return Unsent(self.tenant, self.batch, self._notes, list(self.waiting), self.lost, last_hash)

    def carry_over(self, unsent: Unsent) -> None:
        """Takes over what the last stop has left. This precedes `resume` and all new events."""
        self.batch, self._notes, self.lost = list(unsent.batch), list(unsent.notes), unsent.lost
        self._hash_at_stop = unsent.hash_at_stop
        self.waiting.extend(unsent.waiting)

    def resume(self, last: bytes) -> None:
        """Continues the hash chain after this node's last line in the tenant's audit topic.

        That line is empty if the topic has none.
        """
        first = parse_line_header(self.batch[0]) if self.batch else None
        if first is not None and (not last or first.previous == line_hash(last)):
            last = self.batch[-1]
        else:
            self.batch = []  # It was stored after all, or an older release has continued the chain.
        line = parse_line_header(last)
        self._chain = Chain(Head() if line is None else Head(line.sequence + 1, line_hash(last)))
        event = None if line_hash(last) == self._hash_at_stop else parse(last)
        if event is not None and (event["event_type"], event.get("action")) != (LIFECYCLE, STOP.action):
            reason = "the node did not stop in order, so its last events before this line may be missing"
            self._notes.append(AuditEvent(AUDIT, "recovered", result=FAILURE, reason=reason))

    def record_removal(self, first: bytes, rule: str) -> None:
        """Add a `retention` event to the next batch, which records that the retention rule `rule` has removed
        this node's audit lines before the line `first`.
        """
        line = parse_line_header(first)
        if line is not None and line.sequence:
            details: dict[str, Fact] = {
                "removed_below": line.sequence,
                "last_hash": line.previous,
                "rule": rule,
                "until": line.timestamp,
            }
            self._notes.append(AuditEvent(AUDIT, RETENTION, details=details))

    def next_lines(self, signer: Signer, now_ms: int) -> list[bytes]:
        """Turns the next batch of waiting audit events into lines of the hash chain.

        The caller must store the batch before it asks for another.
        """
        notes, self._notes = self._notes, []
        if signer.key_id != self._key_id:
            self._key_id = signer.key_id
            details: dict[str, Fact] = {"key": signer.key_id, "node": self.node_id, **COUNT_SECONDS}
            notes.append(AuditEvent(AUDIT, "checkpoint", details=details))
        if self.lost:
            # The line is dated like the oldest waiting event, but the lost ones came later.
            details = {"count": self.lost, "until": timestamp(now_ms)}
            notes.append(AuditEvent(AUDIT, "gap", result=FAILURE, details=details))
            self.lost = 0
        began_ms = self.waiting[0][1] if self.waiting else now_ms
        lines = [self._chain_event(note, began_ms, signer, signed=True) for note in notes]
        size, last = 0, False
        while self.waiting and not last:
            event, at_ms = self.waiting.popleft()
            last = not self.waiting or len(lines) >= BATCH_LINES_MAX or size >= BATCH_BYTES_MAX
            late = at_ms - began_ms >= UNSIGNED_MS_MAX
            lines.append(self._chain_event(event, at_ms, signer, signed=last or late))
            size += len(lines[-1])
        return lines

    def _chain_event(self, event: AuditEvent, at_ms: int, signer: Signer, *, signed: bool) -> bytes:
        assert self._chain is not None
        return self._chain.append(replace(event, tenant=self.tenant, signed=signed), at_ms, signer.sign).data
