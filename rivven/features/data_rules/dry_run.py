"""A dry run: shows what data rules would do to a few records. Nothing is stored, counted or changed.

Stored records are fetched as the caller, under the data rules in force. A dry run therefore starts from what
the caller may read anyway, and weaker candidate rules cannot reveal more.
"""

from __future__ import annotations

import base64
from collections.abc import Sequence

from msgspec.structs import replace

from rivven.cluster.metadata.data_rules import TopicCover
from rivven.cluster.metadata.mirrors.inherited_rules import Inheritances, merge_rules
from rivven.features.data_rules.record_sampling import RecordSample
from rivven.features.data_rules.routes.models import (
    RecordShown,
    RulesTried,
    TrialRecord,
    TrialRequest,
    WriteShown,
)
from rivven.features.data_rules.rule_validation import is_imported
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.features.data_rules.unmatched_mask_warnings import MaskReview, RulesFor
from rivven.http.admin.access.authz import look_up_member
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.in_process_client import InProcessClient, stored_topic
from rivven.identity.name_lookup import NameLookup
from rivven.records.batch import build_batch, parse_header, read_records
from rivven.records.record import Record
from rivven.rights.authorizer import Action
from rivven.rights.explain import Explainer
from rivven.rules.rule import DataRule
from rivven.types import Operation, ResourceType
from rivven.workers.pool import WorkerPool


class RuleDryRun:
    """Serves one dry-run request. `explainer` evaluates permissions in the caller's namespace."""

    def __init__(
        self,
        kafka: InProcessClient,
        workers: WorkerPool,
        rules_for: RulesFor,
        call: AdminRequest[TrialRequest],
        explainer: Explainer,
        lookup: NameLookup,
    ) -> None:
        self._kafka, self._workers, self._rules_for = kafka, workers, rules_for
        self._call, self._explainer, self._lookup = call, explainer, lookup
        self._body = call.body
        self._stored = stored_topic(call, self._body.topic)
        self._notes: list[str] = []

    async def run(self, candidate: Sequence[DataRule] | None) -> RulesTried:
        call, body = self._call, self._body
        call.require(Operation.READ, ResourceType.TOPIC, self._stored)
        # Only a producer may test guesses against a mask's tokens.
        if body.records is not None:
            call.require(Operation.WRITE, ResourceType.TOPIC, self._stored)
        image = self._kafka.metadata.image
        topic = image.topics.get(self._stored)
        if topic is not None and topic.internal:
            raise Problem(422, "data rules do not apply to the broker's internal topics")
        if is_imported(call, self._stored):
            return await self._run_on_import(candidate)
        covering = in_force = image.rules_covering(self._stored)
        inherited = () if topic is None else image.of(Inheritances).of(topic.topic_id).rules
        if candidate is not None:
            covering = merge_rules(TopicCover(candidate).of(body.topic), inherited)
        rules = self._rules_for(self._stored, covering)
        masks = await self._masks_of_reader(rules.masks)
        if not covering:
            self._notes.append(f"no rule covers the topic {body.topic}")
        if inherited:
            names = ", ".join(rule.name for rule in inherited)
            self._notes.append(f"{body.topic} has inherited these rules through a bridge: {names}")
        if rules.on_write and topic is not None and topic.topic_id in image.mirrors:
            self._notes.append(f"{body.topic} is a mirror, so it takes producers only after its promotion")
        given = [Record(0, call.now_ms, *each.parts()) for each in body.records or ()]
        here = [replace(rule, topics=(body.topic,)) for rule in covering]
        self._notes += await MaskReview(self._kafka, self._workers, call).warnings(here, given)
        if body.records is None:
            due = self._unapplied_masks(masks, in_force)
            results = [await self._run_on_stored(rules, due, *each) for each in await self._newest_records()]
        else:
            results = [await self._run_on_given(rules, masks, each) for each in given]
        return RulesTried(
            rules=[rule.name for rule in covering],
            masked_by=[rule.name for rule in masks],
            records=results,
            notes=self._notes,
        )

    async def _run_on_import(self, candidate: Sequence[DataRule] | None) -> RulesTried:
        """Answers a dry run of data rules for a topic that is imported from another namespace.

        The caller's fetch applies the exporter's masks, which are the same for every reader here. The
        response names only this namespace's.
        """
        if self._body.records is not None:
            raise Problem(
                422,
                "an imported topic is read-only, so rules can be tried only on its stored records:"
                " send no sample records",
            )
        call, alias = self._call, self._body.topic
        in_force = self._kafka.metadata.image.masks_of_importer(call.prefix, self._stored)
        covering = in_force if candidate is None else TopicCover(candidate).of(alias)
        rules = self._rules_for(self._stored, covering, call.prefix)
        masks = await self._masks_of_reader(rules.masks)
        self._notes.append(
            f"{alias} is imported, so the exporter's masks apply first, and then only masks on read from here"
        )
        here = [replace(rule, topics=(alias,)) for rule in rules.masks]
        self._notes += await MaskReview(self._kafka, self._workers, call).warnings(here)
        due = self._unapplied_masks(masks, in_force)
        return RulesTried(
            rules=[rule.name for rule in rules.masks],
            masked_by=[rule.name for rule in masks],
            records=[await self._run_on_stored(rules, due, *each) for each in await self._newest_records()],
            notes=self._notes,
        )

    async def _masks_of_reader(self, masks: tuple[DataRule, ...]) -> tuple[DataRule, ...]:
        """Returns the masks that the reader named in `as` may not lift, or all without a reader."""
        if (member := self._body.as_) is None:
            return masks
        reader, why_unknown = await look_up_member(self._call, member, self._explainer, self._lookup)

        def reader_may(operation: Operation, kind: ResourceType, name: str) -> bool:
            return self._explainer.decide(reader, Action(operation, kind, name)).allowed

        if why_unknown:
            self._notes.append(f"{member} may see more or less, by groups that are unknown: {why_unknown}")
        elif not reader_may(Operation.READ, ResourceType.TOPIC, self._body.topic):
            self._notes.append(
                f"{member} may not read this topic at all; this is what it would see if it might"
            )
        return tuple(rule for rule in masks if not reader_may(Operation.UNMASK, ResourceType.RULE, rule.name))

    def _unapplied_masks(
        self, masks: tuple[DataRule, ...], in_force: Sequence[DataRule]
    ) -> tuple[DataRule, ...]:
        """Returns the masks that the caller's own fetch has not applied; a second pass would mask tokens."""
        call = self._call
        own = self._rules_for(self._stored, in_force, call.prefix).masks_for(call.access, audited=False)
        self._notes += [
            f"you may not unmask {each.name}, so the records were masked by it first" for each in own
        ]
        applied = {rule.name: rule.config for rule in own}
        return tuple(rule for rule in masks if applied.get(rule.name) != rule.config)

    async def _run_on_stored(
        self, rules: TopicRules, masks: tuple[DataRule, ...], partition: int, record: Record
    ) -> TrialRecord:
        """Dry-runs a stored record. The reader's view skips on-write rules: they never alter stored data."""
        result = await _simulate_read(rules, masks, record)
        result.partition, result.offset = partition, record.offset
        result.on_write = (await _simulate_write(rules, record))[0]
        return result

    async def _run_on_given(
        self, rules: TopicRules, masks: tuple[DataRule, ...], record: Record
    ) -> TrialRecord:
        shown, stored = await _simulate_write(rules, record)
        result = TrialRecord(seen=None) if stored is None else await _simulate_read(rules, masks, stored)
        result.on_write = shown
        return result

    async def _newest_records(self) -> list[tuple[int, Record]]:
        sample = RecordSample(self._kafka, self._workers, self._call, self._body.topic)
        found = await sample.newest(self._body.limit)
        self._notes += sample.notes
        return found


async def _simulate_write(rules: TopicRules, record: Record) -> tuple[WriteShown | None, Record | None]:
    """Returns the outcome of writing the record under the on-write rules, and the record as stored."""
    if not rules.on_write:
        return None, record
    written = await rules.dry_run_write(_single_record_batch(record))
    stored = None if written.refusals else record if written.batch is None else _first_record(written.batch)
    warnings = [each.message for each in written.warnings]
    warnings += [
        f"rule {each.rule}: {each.pattern} in {each.field} ({each.action})" for each in written.findings
    ]
    refused = written.refusals[0].message if written.refusals else None
    masked = written.batch is not None
    return WriteShown(refused=refused, warnings=warnings, masked=masked, stored=_record_info(stored)), stored


async def _simulate_read(rules: TopicRules, masks: tuple[DataRule, ...], record: Record) -> TrialRecord:
    if not masks:
        return TrialRecord(seen=_record_info(record))
    masked, withheld = await rules.mask(masks, _single_record_batch(record))
    return TrialRecord(seen=_record_info(_first_record(masked)), withheld_by=next(iter(withheld), None))


def _single_record_batch(record: Record) -> bytes:
    return bytes(build_batch([record._replace(offset=0)]))


def _first_record(batch: bytes) -> Record | None:
    return next(iter(read_records(batch, 0, parse_header(batch))), None)


def _record_info(record: Record | None) -> RecordShown | None:
    if record is None:
        return None
    headers = [{"name": name, **_text_or_base64("value", value)} for name, value in record.headers]
    return RecordShown.model_validate(
        {**_text_or_base64("key", record.key), **_text_or_base64("value", record.value), "headers": headers}
    )


def _text_or_base64(name: str, data: bytes | None) -> dict[str, str | None]:
    """Returns the data as text under `name`, or under `name_base64` if binary or schema-framed."""
    if data is None:
        return {name: None}
    try:
        if data[:1] not in (b"\0", b"\1"):
            return {name: data.decode()}
    except UnicodeDecodeError:
        pass
    return {f"{name}_base64": base64.b64encode(data).decode()}
