"""Finds what the rules in force do to schemas and stored records against their purpose, for `rivven doctor`.

It asks the questions of `change_review` about what exists, and tries the rules on each topic's oldest and
newest records. It uses only the topics that the caller may describe, and the records that it reads unmasked.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple

from rivven.cluster.metadata.registry.id_resolution import IdResolver
from rivven.cluster.metadata.registry.records import in_context
from rivven.cluster.metadata.topic_state import Topic
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.features.data_rules.change_review import ChangeReview, describe_plain_bucket, is_plain_in_bucket
from rivven.features.data_rules.plan_builder import topic_schema_registry
from rivven.features.data_rules.record_sampling import RecordSample
from rivven.features.data_rules.schema_changes import RegistryChange, TopicChange
from rivven.features.data_rules.stored_keys import masking_patterns, may_have_token
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.features.data_rules.unmatched_mask_warnings import (
    SAMPLE_RECORDS,
    SECONDS_MAX,
    TOPICS_MAX,
    RulesFor,
    split_schema_id,
)
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.in_process_client import InProcessClient
from rivven.records.batch import build_batch
from rivven.records.record import Record
from rivven.rules.outcomes import DELETED_VERSION, RecordRefusal
from rivven.rules.rule import DataRule, DetectPii, MaskField, Validate
from rivven.types import Operation, ResourceType
from rivven.workers.pool import WorkerPool

_MIXED_KEYS: Final = (
    "it is compacted, and may hold records from before a mask on write or its secret changed its keys;"
    " no tombstone deletes those"
)
_NEW_TOPIC: Final = "have the producers write what should stay to a new topic, and delete this one"
_LIVE_VERSION: Final = "if a producer still uses that version, register it again"
_OTHER_MASK: Final = (
    "see `rivven rules test`; a mask without `tags` also takes records of other schemas or none"
)


class StandingWarning(NamedTuple):
    topic: str
    warning: str
    cure: str


class StandingReview:
    """Reviews the rules in force for one request. `unchecked` collects the topics that were left out."""

    def __init__(
        self,
        kafka: InProcessClient,
        workers: WorkerPool,
        call: AdminRequest,
        review: ChangeReview,
        rules_for: RulesFor,
    ) -> None:
        self._kafka = kafka
        self._workers = workers
        self._call = call
        self._review = review
        self._rules_for = rules_for
        self._registry: RegistryChange | None = None
        self.unchecked: set[str] = set()

    async def find_warnings(self) -> list[StandingWarning]:
        clock, found, reviewed = asyncio.get_running_loop().time, list[StandingWarning](), 0
        deadline = clock() + SECONDS_MAX
        async for topic in iterate_with_pauses(self._review.list_topics(), 4):
            if not self._may(Operation.DESCRIBE, topic.name) or not self._needs_review(topic):
                continue
            reviewed += 1
            if reviewed > TOPICS_MAX or clock() > deadline:
                self.unchecked.add(self._call.local(topic.name))
                continue
            try:
                async for warning in self._review_topic(topic):
                    found.append(warning)
            except RivvenError:
                self.unchecked.add(self._call.local(topic.name))
        return found

    def _may(self, operation: Operation, stored: str) -> bool:
        return self._call.access.sees(operation, ResourceType.TOPIC, stored)

    def _needs_review(self, topic: Topic) -> bool:
        metadata = self._kafka.metadata
        rules = metadata.image.rules_covering(topic.name)
        if any(isinstance(rule.config, MaskField) for rule in rules):
            return True
        if self._has_deleted_versions(topic.name, rules):
            return True
        if not metadata.topic_config(topic).compacted:
            return False
        detects = masking_patterns(self._rules_for(topic.name, rules).on_write)
        return bool(detects) or self._review.find_key_change_ms(topic) is not None

    def _has_deleted_versions(self, stored: str, rules: Sequence[DataRule]) -> bool:
        """Whether a `Validate` among the rules has a subject with a soft-deleted version."""
        if not (configs := [rule.config for rule in rules if isinstance(rule.config, Validate)]):
            return False
        registry, name = topic_schema_registry(self._kafka.metadata.image, stored), self._call.local(stored)
        listed = [each for config in configs for each in config.subjects]
        subjects = f"{name}-key", f"{name}-value", *listed, *IdResolver(registry, name, listed).namesakes()
        return any(
            version.deleted for each in subjects for version in registry.versions(in_context("", each))
        )

    async def _review_topic(self, topic: Topic) -> AsyncIterator[StandingWarning]:
        metadata, name = self._kafka.metadata, self._call.local(topic.name)
        config, rules = metadata.topic_config(topic), metadata.image.rules_covering(topic.name)
        engine = self._rules_for(topic.name, rules)
        if config.compacted and (mixed := await self._review.has_mixed_keys(topic)) is not False:
            if mixed is None:
                self.unchecked.add(name)
            else:
                yield StandingWarning(name, _MIXED_KEYS, _NEW_TOPIC)
        elif config.compacted and await self._has_older_detected_tokens(engine, topic.name):
            yield StandingWarning(name, _MIXED_KEYS, _NEW_TOPIC)
        if config.compacted and await self.has_detected_keys(topic.name, rules):
            warning = "it is compacted, and holds keys that detection now turns into tokens"
            yield StandingWarning(name, f"{warning}; no tombstone deletes their records", _NEW_TOPIC)
        if engine.masks and is_plain_in_bucket(config):
            yield StandingWarning(name, describe_plain_bucket("it"), "set encryption.enabled=true")
        if self._registry is None:
            self._registry = RegistryChange(topic_schema_registry(metadata.image, topic.name))
        schemas = TopicChange(self._registry, metadata.image, topic.name, name)
        for rule, shown in await self._review.compare_schemas(schemas, ()):
            cure = "name or tag those fields too, or delete the versions that no producer uses"
            yield StandingWarning(name, f"despite the mask {rule}, readers may see {shown}", cure)
        if engine.masks and (records := await self._sample_records(engine, topic.name)):
            reasons = (await engine.dry_run_read(engine.masks, _encode_batch(records))).reasons
            for rule, reason in {each.rule: each for each in reasons}.items():
                warning = f"the mask {rule} withholds stored records; {reason.field}: {reason.problem}"
                yield StandingWarning(name, warning, _OTHER_MASK)
        for refusal in await self._find_refused_schemas(engine, topic.name):
            warning = (
                f"the rule {refusal.rule} refuses records like the newest; {refusal.field}: {refusal.problem}"
            )
            cure = _LIVE_VERSION if refusal.problem == DELETED_VERSION else _OTHER_MASK
            yield StandingWarning(name, warning, cure)

    async def _find_refused_schemas(self, in_force: TopicRules, stored: str) -> list[RecordRefusal]:
        """Returns a refusal for each rule on write that no longer takes the schema of a recent record.

        Other faults that `Validate` finds may be a mask's work, or older than the rule.
        """
        rules = [rule for rule in in_force.on_write if not isinstance(rule.config, DetectPii)]
        masks = {rule.name for rule in rules if isinstance(rule.config, MaskField)}
        has_schemas = bool(topic_schema_registry(self._kafka.metadata.image, stored).subjects)
        if not (masks and has_schemas) and not self._has_deleted_versions(stored, rules):
            return []
        newest = await self._sample_records(in_force, stored, with_oldest=False)
        if not (records := [each for each in newest if split_schema_id(each)[0] is not None]):
            return []
        refusals = (await self._rules_for(stored, rules).dry_run_write(_encode_batch(records))).refusals
        found = (each for each in refusals if each.rule in masks or each.problem == DELETED_VERSION)
        return list({each.rule: each for each in found}.values())

    async def has_detected_keys(self, stored: str, rules: Sequence[DataRule]) -> bool:
        """Whether detection under `rules` would mask a tombstone for a sampled key. Raises RivvenError."""
        engine = self._rules_for(stored, [rule for rule in rules if masking_patterns([rule])])
        if not masking_patterns(engine.on_write):
            return False
        in_force = self._rules_for(stored, self._kafka.metadata.image.rules_covering(stored))
        records = await self._sample_records(in_force, stored)
        tombstones = [each._replace(value=None, headers=[]) for each in records if each.key is not None]
        if not tombstones:
            return False
        findings = (await engine.dry_run_write(_encode_batch(tombstones))).findings
        return any(finding.action == "mask" for finding in findings)

    async def _has_older_detected_tokens(self, in_force: TopicRules, stored: str) -> bool:
        """Whether a sampled key looks like a token that detection has made with an earlier secret."""
        rotated_ms = self._review.secret_rotated_ms
        if not rotated_ms or not masking_patterns(in_force.on_write):
            return False
        records = await self._sample_records(in_force, stored)
        return any(each.timestamp < rotated_ms and may_have_token(each.key or b"") for each in records)

    async def _sample_records(
        self, in_force: TopicRules, stored: str, *, with_oldest: bool = True
    ) -> list[Record]:
        name = self._call.local(stored)
        if not self._may(Operation.READ, stored) or in_force.masks_for(self._call.access, audited=False):
            self.unchecked.add(name)
            return []
        sample = RecordSample(self._kafka, self._workers, self._call, name)
        found = await sample.oldest(SAMPLE_RECORDS) if with_oldest else []
        found += await sample.newest(SAMPLE_RECORDS, spread=True)
        return [record for _, record in found]


def _encode_batch(records: Sequence[Record]) -> bytes:
    return bytes(build_batch([each._replace(offset=at) for at, each in enumerate(records)]))
