"""Counts what data rules do, for the metrics and the audit trail. No report holds any part of a value."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from rivven.audit.decision_counts import COUNTED_TOGETHER
from rivven.audit.events import (
    ALLOWED,
    DATA_RULE,
    DENIED,
    SUCCESS,
    AuditEvent,
    Fact,
    in_realm,
    principal_text,
)
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.core.fair_share import Ledger
from rivven.features.data_rules.pii_findings import RecentFindings
from rivven.protocol.namespaces import realm_of
from rivven.rights.authorizer import Subject
from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.outcomes import Finding, RecordRefusal, RuleCounts
from rivven.telemetry import Metrics
from rivven.telemetry.metrics import OTHER_RULES

PERIOD_SECONDS: Final = 60

KINDS_MAX: Final = 2_000
"""The most distinct reports per period. Producers choose field names, so further reports lose their details.

Pool (Workers): distinct audit events of data rules in a minute. Refusal: further events are counted together,
without their topics. Share: nine tenths. Kept in: features.data_rules.outcome_counts.
"""


class Reports:
    """Aggregates data rule events: audits the first of a kind at once, and the rest at the period's end."""

    def __init__(self, trail: AuditTrail, metrics: Metrics, clock: Clock) -> None:
        self.recent = RecentFindings(clock)
        self._trail = trail
        self._metrics = metrics
        self._counts: dict[tuple[object, ...], tuple[AuditEvent, list[int]]] = {}
        self._unmasked: dict[tuple[object, str, str], list[int]] = {}
        """The counters of unmasked reads, so that a repeated one builds no event."""
        self._fair_shares = Ledger()
        self._timer: asyncio.TimerHandle | None = None

    def record_matches(self, topic: str, counts: RuleCounts) -> None:
        """Counts matches in the metrics, whose labels never name a tenant's topics or data rules."""
        tenants = bool(realm_of(topic))
        for rule, matches in counts.matched.items():
            labels = OTHER_RULES if tenants else (topic, rule)
            self._metrics.rule_matched(labels, counts.records, matches)

    def record_withheld(
        self, subject: Subject, topic: str, counts: Mapping[str, int], first: Sequence[RecordRefusal] = ()
    ) -> None:
        """Reports withheld records by data rule, with the first record's reason; a corrupt batch has none."""
        for rule, count in counts.items():
            why = next((f"{each.field}: {each.problem}" for each in first if each.rule == rule), "")
            event = _rule_audit_event(subject, topic, "withhold", DENIED, rule=rule)
            self._metrics.rule_applied("withheld", count)
            self.count(replace(event, reason=why), count)

    def record_refusals(self, subject: Subject, topic: str, counts: Mapping[str, int]) -> None:
        for rule, count in counts.items():
            self._metrics.rule_applied("refused", count)
            self.count(_rule_audit_event(subject, topic, "refuse", DENIED, rule=rule), count)

    def record_warnings(
        self, subject: Subject, topic: str, counts: Mapping[str, int], first: Sequence[RecordRefusal]
    ) -> None:
        """Reports warnings by data rule, with the field and problem of the first offending record."""
        for rule, count in counts.items():
            field, problem = next((each[2:] for each in first if each.rule == rule), ("", ""))
            self._metrics.rule_applied("warned", count)
            self.count(
                _rule_audit_event(subject, topic, "warn", SUCCESS, rule=rule, field=field, problem=problem),
                count,
            )

    def record_findings(self, subject: Subject, topic: str, findings: Mapping[Finding, int]) -> None:
        if findings:
            self.recent.add(subject.principal, topic, findings)
        for (rule, field, pattern, severity, action), count in findings.items():
            # Tenants name their own patterns, and the label's cardinality must stay bounded.
            self._metrics.pii_found(pattern if pattern in BUILTIN_PATTERNS else "custom", action, count)
            details = {
                "rule": rule,
                "field": field,
                "pattern": pattern,
                "severity": severity,
                "taken": action,
            }
            self.count(_rule_audit_event(subject, topic, "detect", SUCCESS, **details), count)

    def record_unmasked_read(self, subject: Subject, topic: str, rule: str) -> None:
        """Audits that a reader has read a topic with a mask lifted. A separate event is needed, because an
        authorization decision about `unmask` names no topic, and an export lifts masks without such a
        decision.
        """
        read = subject.principal, topic, rule
        if (counter := self._unmasked.get(read)) is not None:
            counter[0] += 1
            return
        counter = self.count(_rule_audit_event(subject, topic, "unmask", ALLOWED, rule=rule), 1)
        if len(self._unmasked) < KINDS_MAX:
            self._unmasked[read] = counter

    def count(self, event: AuditEvent, count: int) -> list[int]:
        """Adds `count` to the counter of equal data rule audit events, and returns that counter (a list of
        one number). The counter lasts until the aggregation period ends.
        """
        who = event.tenant, event.namespace, event.principal
        key: tuple[object, ...] = (*who, event.resource, event.action, *event.details.values())
        if key not in self._counts and not self._fair_shares.fits(event.tenant or who, 1, KINDS_MAX):
            key = (*who, event.action)
            event = replace(
                event, resource="topic:*", reason="counted together", details={COUNTED_TOGETHER: True}
            )
        if (known := self._counts.get(key)) is not None:
            known[1][0] += count
            return known[1]
        self._counts[key] = event, [0]
        self._fair_shares.add(event.tenant or who)
        self._audit(event, count)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(PERIOD_SECONDS, self.flush)
        return self._counts[key][1]

    def flush(self) -> None:
        """Ends the current aggregation period, and writes audit events for the data rule outcomes that were
        counted in it.
        """
        if self._timer is not None:
            self._timer.cancel()
        counts, self._counts, self._fair_shares, self._timer = self._counts, {}, Ledger(), None
        self._unmasked = {}
        for event, (count,) in counts.values():
            if count:
                self._audit(event, count)

    def _audit(self, event: AuditEvent, count: int) -> None:
        self._trail.event(replace(event, details={**event.details, "count": count}))


def _rule_audit_event(subject: Subject, topic: str, action: str, result: str, **details: Fact) -> AuditEvent:
    """Builds an audit event about a data rule, for the audit trail of the topic's owner. For a reader that
    has imported the topic, the owner sees only the reader's namespace.
    """
    owner, realm = realm_of(topic), subject.principal.realm
    event = AuditEvent(DATA_RULE, action, f"topic:{topic}", result, f"namespace:{realm}", details=details)
    if not realm or f"{owner}/".startswith(f"{realm}/"):
        who = principal_text(subject.principal)
        event = replace(event, principal=who, client_ip=subject.host, listener=subject.listener)
    return in_realm(event, owner)
