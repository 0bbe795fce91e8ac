"""Checks the batches that a bridge has fetched against the mirror's on-write data rules."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from rivven.cluster.metadata.mirrors.write_rules import checked_rules
from rivven.cluster.metadata.service import MetadataService
from rivven.records.batch import BatchHeader, BytesLike, batch_body, parse_header
from rivven.rights.authorizer import Subject
from rivven.rules.outcomes import Written
from rivven.rules.rule import DataRule, MaskField
from rivven.types import Principal
from rivven.workers.pool import WorkerPool

if TYPE_CHECKING:
    from rivven.features.data_rules.topic_rules import TopicRules

RULE_WAIT: Final = "it waits for the rule"
"""The prefix of the problem text of a partition that a data rule blocks."""

Rules = tuple[DataRule, ...]


class RuleVerdict(NamedTuple):
    passed: int
    """The number of leading batches that may be stored."""
    outcomes: Sequence[Written] = ()
    """What the data rules have matched or warned of in the batches that passed."""
    problem: str = ""
    """The reason why the next batch may not be stored, or ""."""
    refused: Written | None = None


class RuleCheck:
    """Applies data rules to mirrors, on the event loop. `own` returns a topic's rules, except inherited."""

    def __init__(
        self,
        metadata: MetadataService,
        workers: WorkerPool,
        own: Callable[[str], Rules],
        given: Callable[[str, Rules], TopicRules],
    ) -> None:
        self._metadata, self._workers, self._own, self._given = metadata, workers, own, given
        self._known: dict[str, tuple[tuple[Rules, Rules], Rules]] = {}
        """Caches each topic's tuple of rules, because the engine caches its plans by that tuple's identity.
        """

    def rules(self, topic: str) -> Rules:
        """Returns the data rules that the mirror's batches must pass now."""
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

    async def check_batches(
        self, topic: str, rules: Rules, records: memoryview, headers: Sequence[BatchHeader]
    ) -> RuleVerdict:
        """Checks the leading batches of `records`, described by `headers`. Raises RivvenError for a retry."""
        engine, outcomes, end = self._given(topic, rules), list[Written](), 0
        for index, header in enumerate(headers):
            batch = records[end : end + header.size_bytes]
            end += header.size_bytes
            if header.is_control or not header.record_count:
                continue
            outcome = await engine.dry_run_write(batch)
            verb, names = "refuse", {each.rule for each in outcome.refusals}
            # The rules have rewritten the batch. Compare the uncompressed records, since only they matter.
            if outcome.batch and await self._decompress(batch) != await self._decompress(outcome.batch):
                verb, names = "change", {each.rule for each in outcome.findings if each.action == "mask"}
                # If no finding names the rule that has changed a record, name all that could have.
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
        """Counts and audits the data rules' outcomes as for a producer, with the bridge as principal."""
        if outcomes:
            engine, subject = self._given(topic, ()), Subject(Principal("Bridge", bridge), "")
            for outcome in outcomes:
                engine.report(subject, outcome)

    async def _decompress(self, batch: BytesLike) -> bytes | None:
        """Decompresses a batch for comparison, since equal records may be compressed differently."""
        return await self._workers.run_on_thread(partial(batch_body, batch, 0, parse_header(batch)))
