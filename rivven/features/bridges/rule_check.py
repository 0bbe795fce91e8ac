"""Passes the batches that a bridge has fetched through the rules on write of their mirror."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from rivven.cluster.metadata.mirrors.write_rules import checked_rules
from rivven.cluster.metadata.service import MetadataService
from rivven.log.workers import WorkerPool
from rivven.records.batch import BatchHeader, BytesLike, batch_body, parse_header
from rivven.rights.authorizer import Subject
from rivven.rules.outcomes import Written
from rivven.rules.rule import DataRule, MaskField
from rivven.types import Principal

if TYPE_CHECKING:
    from rivven.features.data_rules.topic_rules import TopicRules

RULE_WAIT: Final = "it waits for the rule"
"""Begins the problem of a partition that a rule holds up."""

Rules = tuple[DataRule, ...]


class RuleVerdict(NamedTuple):
    passed: int
    """How many batches, from the first on, may be stored."""
    outcomes: Sequence[Written] = ()
    """What the rules have found in those."""
    problem: str = ""
    """Why the next batch may not."""
    refused: Written | None = None


class RuleCheck:
    """`own` gives the rules of a stored topic without the inherited ones. Belongs to the event loop."""

    def __init__(
        self,
        metadata: MetadataService,
        workers: WorkerPool,
        own: Callable[[str], Rules],
        given: Callable[[str, Rules], TopicRules],
    ) -> None:
        self._metadata, self._workers, self._own, self._given = metadata, workers, own, given
        self._known: dict[str, tuple[tuple[Rules, Rules], Rules]] = {}
        """The engine keeps its plans by the identity of their rules."""

    def rules(self, topic: str) -> Rules:
        """Those that the batches of a mirror must pass now."""
        image, own = self._metadata.image, self._own(topic)
        if not own or topic not in image.topics:
            return ()
        entry = image.inherited.get(image.topics[topic].topic_id)
        basis, known = (own, entry.rules if entry else ()), self._known.get(topic)
        if known is None or known[0] != basis:
            if len(self._known) > len(image.mirrors):
                self._known.clear()
            known = self._known[topic] = basis, tuple(checked_rules(*basis))
        return known[1]

    async def judge(
        self, topic: str, rules: Rules, records: memoryview, headers: Sequence[BatchHeader]
    ) -> RuleVerdict:
        """`headers` are those of the first batches in `records`. Raises RivvenError to try again."""
        engine, outcomes, end = self._given(topic, rules), list[Written](), 0
        for index, header in enumerate(headers):
            batch = records[end : (end := end + header.size_bytes)]
            if header.is_control or not header.record_count:
                continue
            outcome = await engine.trial_write(batch)
            verb, names = "refuse", {each.rule for each in outcome.refusals}
            if outcome.batch and await self._inflated(batch) != await self._inflated(outcome.batch):
                verb, names = "change", {each.rule for each in outcome.findings if each.action == "mask"}
                names = names or {rule.name for rule in rules if isinstance(rule.config, MaskField)}
                names = names or {rule.name for rule in rules}
            if names:
                problem = (
                    f"{RULE_WAIT} {', '.join(sorted(names))}, which would {verb} the batch at offset"
                    f" {header.base_offset}; a mirror stores batches only as they are"
                )
                return RuleVerdict(index, outcomes, problem, outcome if outcome.refusals else None)
            outcomes.append(outcome._replace(batch=None))
        return RuleVerdict(len(headers), outcomes)

    def report(self, bridge: str, topic: str, outcomes: Sequence[Written]) -> None:
        """Count and audit them as those of a producer."""
        if outcomes:
            engine, subject = self._given(topic, ()), Subject(Principal("Bridge", bridge), "")
            for outcome in outcomes:
                engine.report(subject, outcome)

    async def _inflated(self, batch: BytesLike) -> bytes | None:
        """A mask that the source has applied makes the same records again, but a codec may not."""
        return await self._workers.run_on_thread(partial(batch_body, batch, 0, parse_header(batch)))
