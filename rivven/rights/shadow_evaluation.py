"""Evaluates candidate rules beside the live ones, to show what they would change.

The candidate is a second `AuthorizerChain`, built from `authorization.shadow` and never enforced. An
observer of the live chain only appends its decisions to a bounded queue, and a task asks the candidate later,
a little at a time. It must not change, fail or delay an answer: what does not fit the queue is dropped and
counted, and the task takes at most a tenth of the loop's time.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict, deque
from collections.abc import Callable

from msgspec import Struct

from rivven.clock import Clock
from rivven.rights import cluster_right_shortcuts
from rivven.rights.authorizer import NAME_CHARACTERS_KEPT, Action, Decision, Subject
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.telemetry.security_metrics import SecurityMetrics
from rivven.types import WILDCARD

QUEUE_MAX = 8_192
"""Decisions waiting to be compared, about 200 bytes each; a burst beyond it is dropped and counted."""

SLICE_S, PAUSE_S = 0.002, 0.02
"""The length of a time slice for comparing decisions, and of the pause between slices."""

KNOWN_MAX = 10_000
"""How many differences between live and candidate rules are remembered, so that each is recorded only once.
One that was evicted is recorded again.
"""

RECORDS_PER_MINUTE = 60
"""The rate limit on recording new differences, as clients choose the names. Metrics count them all."""

_log = logging.getLogger("rivven.shadow")

SAME, WOULD_DENY, WOULD_ALLOW, OUTDATED = "same", "would_deny", "would_allow", "outdated"


class Difference(Struct, frozen=True):
    """A decision that the candidate rules would make differently from the live ones. `outcome` is would_deny
    or would_allow.
    """

    subject: Subject
    action: Action
    outcome: str
    live: Decision
    candidate: Decision

    @property
    def key(self) -> tuple[object, ...]:
        """The key by which equal differences are grouped."""
        subject = self.subject
        return (subject.key[0], self.action, self.outcome, self.live.rule, self.candidate.reason)


class Shadow:
    """Compares the live authorization decisions with those of candidate rules. It is a `DecisionObserver`
    that passes each decision on to the original observer. It runs on the event loop.
    """

    def __init__(
        self,
        live: AuthorizerChain,
        candidate: AuthorizerChain,
        record: Callable[[Difference], None],
        observer: SecurityMetrics,
        clock: Clock,
    ) -> None:
        self._live = live
        self._inner = live.observer
        self._candidate = candidate
        self._record = record
        self._observer = observer
        self._clock = clock
        self._queue: deque[tuple[Subject, Action, Decision]] = deque()
        self._known: OrderedDict[tuple[object, ...], None] = OrderedDict()
        self._candidate_version = candidate.version
        self._minute = 0
        self._records = 0
        live.observer = self

    def decided(self, subject: Subject, action: Action, decision: Decision) -> None:
        """Pass a live decision on to the original observer, and queue it for comparison with the candidate
        rules if there is room.
        """
        self._inner.decided(subject, action, decision)
        if len(self._queue) < QUEUE_MAX and len(action.resource_name) <= NAME_CHARACTERS_KEPT:
            self._queue.append((subject, action, decision))
        else:
            self._observer.shadow_dropped()

    async def run(self) -> None:
        """Compare queued live decisions with those of the candidate rules, until cancelled."""
        while True:
            await asyncio.sleep(PAUSE_S)
            self.compare_some()

    def compare_some(self) -> None:
        """Compare queued decisions for at most SLICE_S."""
        queue = self._queue
        clock = self._clock
        if not queue:
            return
        if self._candidate.version != self._candidate_version:
            self._candidate_version = self._candidate.version
            self._known.clear()  # With changed rules, every difference is news again.
        began = clock.monotonic()
        end = began + SLICE_S
        minute = int(began // 60)
        if minute != self._minute:
            self._minute = minute
            self._records = 0
        while queue:
            self._compare(*queue.popleft())
            if clock.monotonic() >= end:
                return

    def _compare(self, subject: Subject, action: Action, decision: Decision) -> None:
        candidate = _decide_again(self._candidate, subject, action)
        if candidate.allowed is decision.allowed:
            self._observer.shadow_compared(SAME)
            return
        # Rules may have changed since the answer was given; then the comparison says nothing.
        if _decide_again(self._live, subject, action).allowed is not decision.allowed:
            self._observer.shadow_compared(OUTDATED)
            return
        outcome = WOULD_ALLOW if candidate.allowed else WOULD_DENY
        self._observer.shadow_compared(outcome)
        self._report_difference(Difference(subject, action, outcome, decision, candidate))

    def _report_difference(self, difference: Difference) -> None:
        """Logs and audits a difference between live and candidate rules, unless it is known or too many were
        recorded in this minute.
        """
        key = difference.key
        if key in self._known:
            self._known.move_to_end(key)
            return
        if self._records >= RECORDS_PER_MINUTE:
            return
        self._records += 1
        self._known[key] = None
        if len(self._known) > KNOWN_MAX:
            self._known.popitem(last=False)
        action = difference.action
        _log.warning(
            "the candidate %s %s on %s %r for %s: %s (in force: %s)",
            difference.outcome.replace("_", " "),
            action.operation.name.lower(),
            action.resource_type.name.lower(),
            action.resource_name,
            difference.subject.principal,
            difference.candidate.reason,
            difference.live.reason,
        )
        self._record(difference)


def _decide_again(chain: AuthorizerChain, subject: Subject, action: Action) -> Decision:
    """Returns `chain`'s decision about an action that was observed earlier. The name ``*`` means any resource
    of the type (see `authorizer_chain.wildcard_action`).
    """
    if action.resource_name == WILDCARD:
        return chain.authorize_any(subject, action.operation, action.resource_type)
    return cluster_right_shortcuts.decide(chain, subject, action).decision
