"""Refuses a mask on write that would destroy headers of which its author has not thought.

A mask keeps only the headers that it lists, and on write the others are gone for good. A stored rule does not
tell `headers: []` from no `headers`, so the request must say which of its rules have the key.

What cannot be found out counts against the change. That costs little, because a rule with `headers` always
passes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from rivven.api.offsets import EARLIEST, LATEST
from rivven.cluster.metadata.data_rules import TopicCover
from rivven.cluster.metadata.topic_settings import TAKES_DEAD_LETTERS
from rivven.cluster.metadata.topic_state import Topic
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import InvalidRequest, RivvenError
from rivven.features.data_rules.record_sampling import RecordSample
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.features.data_rules.unmatched_mask_warnings import SAMPLE_RECORDS, SECONDS_MAX, RulesFor
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.in_process_client import InProcessClient, partitions_of
from rivven.records.cache_entries import EXPIRY_HEADER
from rivven.records.sealed_values import KEY_HEADER
from rivven.rules.rule import DataRule, MaskField
from rivven.rules.weakened_masks import format_list
from rivven.types import Operation, ResourceType
from rivven.workers.pool import WorkerPool
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from rivven_shared.names import CACHE_PREFIX

_ALWAYS_KEPT: Final = frozenset(("__key_schema_id", "__value_schema_id", NOT_BEFORE_HEADER, KEY_HEADER))
_OF_DEAD_LETTERS: Final = ("__dlq.errors.", "rivven.dlq.")
_CURE: Final = "list those that stay under `headers`, or write `headers: []` to drop all"


class HeaderReview:
    """Compares the masks of one request with the newest records of their topics, read as the caller."""

    def __init__(
        self, kafka: InProcessClient, workers: WorkerPool, call: AdminRequest, rules_for: RulesFor
    ) -> None:
        self._kafka, self._workers, self._call, self._rules_for = kafka, workers, call, rules_for

    async def find_refusal(self, rules: Sequence[DataRule], topics: Iterable[Topic]) -> str:
        """Returns why the change is refused, or "". `rules` are its new rules that lack `headers`."""
        masks = [rule for rule in rules if _write_mask(rule)]
        cover, deadline = TopicCover(masks), asyncio.get_running_loop().time() + SECONDS_MAX
        async for topic in iterate_with_pauses(topics if masks else ()):
            name = self._call.local(topic.name)
            if not (covering := cover.of(name)):
                continue
            mask = f"the mask {covering[0].name}"
            try:
                async with asyncio.timeout_at(deadline):
                    lost = await self._find_lost_headers(topic, name)
            except (RivvenError, TimeoutError) as error:
                reason = error.message if isinstance(error, RivvenError) else "the time ran out"
                shown = name if self._may(Operation.DESCRIBE, topic) else "one of its topics"
                return f"{mask} drops headers, and {shown} was not checked for any ({reason}); {_CURE}"
            if lost:
                headers = format_list("the headers", sorted(lost))
                return f"{mask} would destroy {headers}, which the newest records of {name} have; {_CURE}"
        return ""

    def _may(self, operation: Operation, topic: Topic) -> bool:
        return self._call.access.sees(operation, ResourceType.TOPIC, topic.name)

    async def _find_lost_headers(self, topic: Topic, name: str) -> set[str]:
        """Returns the sampled headers that only a further mask would drop. Raises RivvenError."""
        in_force = self._rules_for(topic.name, self._kafka.metadata.image.rules_covering(topic.name))
        listed = [set(mask.headers) for mask in map(_write_mask, in_force.on_write) if mask]
        if listed and not set.intersection(*listed):
            return set()
        found = (await self._sample_headers(topic, name, in_force)).intersection(*listed) - _ALWAYS_KEPT
        if name.startswith(CACHE_PREFIX):
            found.discard(EXPIRY_HEADER)
        if topic.configs.get(TAKES_DEAD_LETTERS) == "true":  # The broker seals them once there is a mask.
            found = {header for header in found if not header.startswith(_OF_DEAD_LETTERS)}
        return found

    async def _sample_headers(self, topic: Topic, name: str, in_force: TopicRules) -> set[str]:
        if not self._may(Operation.DESCRIBE, topic):
            raise InvalidRequest("you may not describe it")
        # A mask on read would hide the headers from the caller.
        if not self._may(Operation.READ, topic) or in_force.masks_for(self._call.access, audited=False):
            if await self._is_empty(topic):
                return set()
            raise InvalidRequest("you may not read it unmasked")
        sample = RecordSample(self._kafka, self._workers, self._call, name)
        records = await sample.newest(SAMPLE_RECORDS, spread=True)
        if sample.notes and not records:
            raise InvalidRequest(sample.notes[0])
        return {header for _, record in records for header, _ in record.headers}

    async def _is_empty(self, topic: Topic) -> bool:
        partitions = partitions_of(self._kafka.topic(self._call, self._call.local(topic.name)))
        starts = await self._kafka.offsets(self._call, partitions, EARLIEST)
        ends = await self._kafka.offsets(self._call, starts, LATEST)
        return len(starts) == len(partitions) and starts == ends


def _write_mask(rule: DataRule) -> MaskField | None:
    config = rule.config
    return config if isinstance(config, MaskField) and config.when == "write" else None
