"""Warns of a mask's fields and tags that match nothing in its topics' schemas and newest records.

The review uses only topics and schemas that the caller may describe, and records that the caller may read.

A misspelt field masks nothing, and nothing else would show that. The review only advises: it refuses no rule.

1. `_topics` finds the topics that the masks cover.
2. `_build_comparison` gathers a topic's schemas and sampled records, and a worker process compares them with
   the masks (`rules.unmatched_fields`). A *miss* is a field, tag or `except` entry that matched nothing.
3. `_compare` samples stored records only if the schemas leave a miss, or a mask might withhold records.
4. `_MaskFindings` merges the results of a mask's topics into warnings.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple, Protocol

from msgspec import msgpack

from rivven.cluster.metadata.data_rules import TopicCover, as_mask_of_import, masks_on_read
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import StoredSchema, in_context, split_subject
from rivven.cluster.metadata.topic_names import RESERVED_TOPICS
from rivven.core.time_slices import current_time_slice
from rivven.errors import InvalidRequest, RivvenError
from rivven.features.data_rules.plan_builder import TopicPlan
from rivven.features.data_rules.record_sampling import RecordSample
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.features.registry.caller_view import RegistryView
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.in_process_client import InProcessClient, stored_topic
from rivven.records.batch import build_batch
from rivven.records.record import Record
from rivven.rules.mask_comparison import Comparison, MaskVerdict, Miss
from rivven.rules.rule import DataRule, MaskField
from rivven.rules.schema_catalog import id_size, read_schema_id
from rivven.types import WILDCARD, Operation, ResourceType
from rivven.workers.pool import WorkerPool

TOPICS_MAX: Final = 100
"""The most topics that one review compares with their masks. Explicitly named topics come first.

Limit (Data rules): topics checked against the masks at one change of data rules. Refusal: a warning says that
further topics are unchecked.
"""

SECONDS_MAX: Final = 10.0
"""The time limit of a review, so that an unreachable node cannot delay a new mask."""

SAMPLE_RECORDS: Final = 100
SCHEMAS_BYTES_MAX: Final = 8 << 20

_WARNINGS_OF_A_RULE_MAX: Final = 20
_SKIPPED_MAX: Final = 3
_ENDED: Final = f"a review ends after {TOPICS_MAX} topics or {SECONDS_MAX:g} seconds; use `rules test`"
_OVERRULED: Final = (
    "an entry of mask_patterns does not apply: it reaches its field by a dotted path, metadata.tags or an "
    "old name, and the rule also masks that field in another way; name the field by a pointer"
)
_VALUE_ID: Final = "__value_schema_id"
_SAID: Final = {
    "field": "the field {} selects nothing",
    "tag": "the tag {} selects nothing",
    "except": "except names {}, which matches nothing",
}


class _Result(NamedTuple):
    topic: str
    basis: str
    """Describes what the mask was compared with. Empty for a topic without schemas and records."""
    verdict: MaskVerdict
    failure: str = ""
    """A warning that the mask withholds or refuses sampled records, with the reason; or ""."""


class RulesFor(Protocol):
    """Applies given rules to a stored topic. With `reader_prefix`, they may be those of its importer."""

    def __call__(self, topic: str, rules: Sequence[DataRule], reader_prefix: str = "", /) -> TopicRules: ...


class MaskReview:
    """Checks proposed masks against the topics' schemas and records, and warns of fields that match nothing.
    With `rules_for`, it also warns of records that a mask would withhold. It serves one request.
    """

    def __init__(
        self,
        kafka: InProcessClient,
        workers: WorkerPool,
        call: AdminRequest,
        rules_for: RulesFor | None = None,
    ) -> None:
        self._kafka, self._workers, self._call, self._rules_for = kafka, workers, call, rules_for
        self._view = RegistryView(call, kafka.metadata)
        self._record_subjects: dict[str, list[str]] = {}
        """The registry subjects that are named by TopicRecordNameStrategy, by their topic."""

    async def warnings(self, rules: Sequence[DataRule], given: Sequence[Record] = ()) -> list[str]:
        """Returns warnings about the masks among `rules`, such as a field that no schema or record has. The
        sample records `given` are checked along with stored ones.
        """
        # Keyed by identity, because a mirror's own and inherited data rules may share a name.
        reviews = {id(rule): _MaskFindings(rule) for rule in rules if isinstance(rule.config, MaskField)}
        masks = [review.rule for review in reviews.values()]
        cover, clock = TopicCover(masks), asyncio.get_running_loop().time
        topics = await self._topics(masks, cover, bool(given)) if masks else []
        deadline = clock() + SECONDS_MAX
        async for some in current_time_slice().slices(enumerate(topics), 50):
            for position, topic in some:
                covering, reason = self._covering(cover, topic), _ENDED
                try:
                    if position < TOPICS_MAX and clock() < deadline:
                        async with asyncio.timeout_at(deadline):
                            results = await self._compare(topic, covering, given)
                        for rule, result in zip(covering, results, strict=True):
                            reviews[id(rule)].results.append(result)
                        continue
                except TimeoutError:
                    pass
                except RivvenError as error:
                    reason = error.message
                for rule in covering:
                    reviews[id(rule)].skip(topic, reason)
        return [
            f"rule {review.rule.name}: {warning}"
            async for some in current_time_slice().slices(reviews.values(), 10)
            for review in some
            for warning in islice(review.warnings(), _WARNINGS_OF_A_RULE_MAX)
        ]

    async def masked_fields(self, topic: str, rules: Sequence[DataRule]) -> list[list[list[str]]]:
        """Returns the paths that each rule masks in a topic's schemas and records. Raises RivvenError."""
        masks, records = list(filter(_selects_fields, rules)), []
        if not masks:
            return [[] for _ in rules]
        if self._caller_may(Operation.READ, topic):
            sample = RecordSample(self._kafka, self._workers, self._call, topic)
            records = [record for _, record in await sample.newest(SAMPLE_RECORDS, spread=True)]
        comparison, _ = await self._build_comparison(topic, masks, records)
        paths = iter(msgpack.decode(await self._workers.run("masked_in_topic", msgpack.encode(comparison))))
        return [next(paths) if _selects_fields(rule) else [] for rule in rules]

    async def _topics(self, masks: Sequence[DataRule], cover: TopicCover, has_records: bool) -> list[str]:
        """Returns the masked topics that the caller may describe, even if only their subject exists."""
        call, image = self._call, self._kafka.metadata.image
        names = dict.fromkeys(topic for rule in masks for topic in rule.topics)
        # A subject is named TOPIC-value, TOPIC-key or TOPIC-RECORD. One that begins with ":" is in another
        # context.
        subjects: set[str] = set()
        async for some in current_time_slice().slices(list(self._view.own.subjects)):
            for subject in some:
                topic, _, part = subject.rpartition("-")
                if topic and part != "key" and not subject.startswith(":"):
                    subjects.add(topic)
                    if part != "value":
                        self._record_subjects.setdefault(topic, []).append(subject)
        # The topics that a wildcard may cover come after the named ones, which `TOPICS_MAX` must not cut off.
        if any(name.endswith(WILDCARD) for name in names):
            existing = {topic.name for topic in await self._kafka.visible_topics(call)}
            names |= dict.fromkeys(sorted(existing | subjects))
        found = []
        async for some in current_time_slice().slices(
            [name for name in names if not name.endswith(WILDCARD)], 50
        ):
            for name in some:
                # Keep a topic if there is anything to compare its masks with.
                stored, covering = stored_topic(call, name), self._covering(cover, name)
                known = (
                    stored in image.topics
                    or name in subjects
                    or any(_mask_config(r).subjects for r in covering)
                )
                if not covering or name in RESERVED_TOPICS:
                    continue
                if (known or has_records) and self._caller_may(Operation.DESCRIBE, name):
                    found.append(name)
        return found

    def _is_imported(self, topic: str) -> bool:
        return self._view.import_of(f"{topic}-value") is not None

    def _covering(self, cover: TopicCover, topic: str) -> tuple[DataRule, ...]:
        return tuple(filter(masks_on_read, cover.of(topic))) if self._is_imported(topic) else cover.of(topic)

    def _registry_of(self, topic: str) -> SubjectIndex:
        """For an import, this has only the exporter's schemas that the caller may see, under the alias."""
        if self._is_imported(topic) and not self._caller_may(Operation.DESCRIBE, topic):
            raise InvalidRequest("the topic is not exported to this namespace any more")
        return self._view.locate(f"{topic}-value")[0]

    def _caller_may(self, operation: Operation, topic: str) -> bool:
        return self._call.access.sees(operation, ResourceType.TOPIC, stored_topic(self._call, topic))

    async def _compare(self, topic: str, rules: Sequence[DataRule], given: Sequence[Record]) -> list[_Result]:
        """Compares masks with a topic's schemas, and if in doubt with its records. Raises RivvenError."""
        results = await self._compare_in_worker(topic, rules, given)
        # Records can show a field that no schema declares. Tags exist only in schemas.
        doubt = any(miss.kind != "tag" for each in results for miss in each.verdict.misses)
        # A mask without fields misses nothing, yet it too withholds what it cannot parse, such as plain text.
        needs_records = doubt or (self._rules_for is not None and not all(map(_selects_fields, rules)))
        exists = stored_topic(self._call, topic) in self._kafka.metadata.image.topics
        if not exists or not (needs_records or self._may_withhold(topic, rules)):
            return results
        sample, records = RecordSample(self._kafka, self._workers, self._call, topic), []
        try:
            if not self._caller_may(Operation.READ, topic):
                raise InvalidRequest("the topic has no schema, and you may not read its records")
            records = [record for _, record in await sample.newest(SAMPLE_RECORDS, spread=True)]
            if sample.notes and not records:
                raise InvalidRequest(sample.notes[0])
        except RivvenError:
            # Without records the result from the schemas stands. If there is none, nothing was compared.
            if needs_records and not any(each.basis for each in results):
                raise
        if doubt and records:
            results = await self._compare_in_worker(topic, rules, [*given, *records])
        failures = await self._failure_warnings(topic, rules, records)
        return [
            each._replace(failure=failures.get(rule.name, ""))
            for rule, each in zip(rules, results, strict=True)
        ]

    def _may_withhold(self, topic: str, rules: Sequence[DataRule]) -> bool:
        """Whether a mask could withhold records: `tags` accepts only schemas of the rule's subjects, not
        every type in a key schema can be replaced by a token, and a schema may be in doubt.
        """
        masks, registry = [_mask_config(rule) for rule in rules], self._registry_of(topic)
        subjects = [f"{topic}-key", *(each for mask in masks for each in mask.subjects)]
        typed = any(each.endswith("-key") and registry.ids_of(each) for each in subjects)
        tagged = any(mask.tags for mask in masks)
        return self._rules_for is not None and (typed or tagged or self._may_be_in_doubt(subjects, topic))

    def _may_be_in_doubt(self, subjects: Sequence[str], topic: str) -> bool:
        """Whether ids can collide between contexts, or a Protobuf message can have moved."""
        registry = self._registry_of(topic)
        later = (
            registry.schema_of(version)
            for subject in (f"{topic}-value", *subjects)
            for version in registry.versions(in_context("", subject))[1:]
        )
        return any(registry.last_ids) or any(schema.type == "PROTOBUF" for schema in later)

    async def _failure_warnings(
        self, topic: str, rules: Sequence[DataRule], records: list[Record]
    ) -> dict[str, str]:
        """Returns a warning for each data rule that withholds or refuses a record. Raises RivvenError."""
        if self._rules_for is None or not records:
            return {}
        engine = self._rules_for(stored_topic(self._call, topic), rules, self._call.prefix)
        batch = bytes(build_batch([each._replace(offset=at) for at, each in enumerate(records)]))
        withheld = (await engine.dry_run_read(engine.masks, batch)).reasons if engine.masks else []
        refused = (await engine.dry_run_write(batch)).refusals if engine.on_write else []
        return {
            each.rule: f"it {verb} the newest records of {topic}; {each.field}: {each.problem}"
            for verb, reasons in (("withholds some of", withheld), ("refuses writes like some of", refused))
            for each in reasons
        }

    async def _build_comparison(
        self, topic: str, rules: Sequence[DataRule], records: Sequence[Record]
    ) -> tuple[Comparison, list[bool]]:
        """Builds the input of the worker job that compares masks with a topic's schemas and records. Also
        returns, for each mask, whether there is a schema of record values to compare it with.
        """
        rules = tuple(map(as_mask_of_import, rules) if self._is_imported(topic) else rules)
        image, registry = self._kafka.metadata.image, self._registry_of(topic)
        plan = TopicPlan(0, image, self._call.stored(topic), rules, b"", registry)
        comparison, has_schema = Comparison(), []
        # Each mask is compared with all versions of the topic's own subjects and of those that it lists.
        for config in map(_mask_config, rules):
            listed = [name for name in config.subjects if split_subject(name)[1]]
            subjects = [f"{topic}-value", f"{topic}-key", *listed, *plan.namesakes]
            ids = {name: plan.subjects.get(name, ()) for name in subjects}
            if not all(map(self._view.sees, listed)):
                raise InvalidRequest("you may not describe all subjects of the topic's masks")
            has_schema.append(any(each for name, each in ids.items() if not name.endswith("-key")))
            used = (each for name, each in ids.items() if config.key != "clear" or not name.endswith("-key"))
            comparison.newest += _newest_engine_ids(plan, registry, subjects)
            comparison.masks.append((config, tuple(sorted(set[int]().union(*used)))))
        # The topic's records may use further schemas: those of TOPIC-RECORD subjects, and those in the
        # sample.
        named = [subject for subject in self._record_subjects.get(topic, ()) if self._view.sees(subject)]
        versions = (version for subject in named for version in registry.versions(subject))
        others = {plan.engine_id(registry, registry.schema_of(version)) for version in versions}
        for record in records:
            asked, payload = split_schema_id(record)
            schema = None if asked is None else plan.schema(registry, asked)
            if payload is not None and (asked is None or schema is not None):
                engine_id = -1 if schema is None else plan.engine_id(registry, schema)
                comparison.samples.append((engine_id, payload))
                if schema is not None:
                    others.add(engine_id)
        await self._add_schemas(comparison, plan, topic, others)
        return comparison, [own or bool(others) for own in has_schema]

    async def _compare_in_worker(
        self, topic: str, rules: Sequence[DataRule], records: Sequence[Record]
    ) -> list[_Result]:
        comparison, has_schema = await self._build_comparison(topic, rules, records)
        answer = await self._workers.run("unmatched_in_topic", msgpack.encode(comparison))
        current_time_slice().again()
        sampled = f"{len(comparison.samples)} sampled record{'s' * (len(comparison.samples) != 1)}"
        bases = (
            " and ".join(["the schemas"] * own + [sampled] * bool(comparison.samples)) for own in has_schema
        )
        return [
            _Result(topic, *each)
            for each in zip(bases, msgpack.decode(answer, type=list[MaskVerdict]), strict=True)
        ]

    async def _add_schemas(
        self, comparison: Comparison, plan: TopicPlan, topic: str, others: set[int]
    ) -> None:
        """Adds to `comparison` the schemas that masks are compared with: those of the masks' subjects, those
        with the ids `others`, and their other versions and references. Raises RivvenError.
        """
        registry, is_imported, size = self._registry_of(topic), self._is_imported(topic), 0
        own = {each for _, ids in comparison.masks for each in ids}
        first, siblings, referenced = sorted(own | others), set(others), set[int]()

        async def add(schema_id: int) -> StoredSchema | None:
            nonlocal size
            schema = plan.schema(registry, schema_id)
            if schema is None or not (is_imported or await self._view.may_read_any(registry.uses(schema))):
                return None
            source = registry.source(schema)
            comparison.schemas[schema_id] = (source.type, source.text, source.references), schema.metadata
            size += len(source.text) + len(schema.metadata) + sum(len(text) for _, text in source.references)
            if size > SCHEMAS_BYTES_MAX:
                raise InvalidRequest(f"the topic's schemas have more than {SCHEMAS_BYTES_MAX >> 20} MiB")
            return schema

        # The schemas that are compared must all be visible to the caller.
        async for some in current_time_slice().slices(first, 5):
            for schema_id in some:
                if (schema := await add(schema_id)) is None:
                    raise InvalidRequest("you may not describe all of the topic's schemas")
                if schema_id not in own:
                    subjects = [use.subject for use in registry.uses(schema)]
                    comparison.newest += _newest_engine_ids(plan, registry, subjects)
                relatives = plan.related_schema_ids(registry, schema)
                siblings.update(relatives.siblings)
                referenced.update(relatives.referenced)
        # Their relatives only add names and tags, so one that the caller may not see is left out.
        async for some in current_time_slice().slices(sorted((siblings | referenced) - {*first}), 5):
            for schema_id in some:
                await add(schema_id)
        comparison.others = sorted(siblings & comparison.schemas.keys())
        comparison.referenced = sorted(referenced & comparison.schemas.keys())


def _newest_engine_ids(plan: TopicPlan, registry: SubjectIndex, subjects: Sequence[str]) -> list[int]:
    newest = (each for subject in subjects for each in registry.live(in_context("", subject))[-1:])
    return [plan.engine_id(registry, registry.schema_of(version)) for version in newest]


def _selects_fields(rule: DataRule) -> bool:
    config = rule.config
    return isinstance(config, MaskField) and config.selects_fields


def _mask_config(rule: DataRule) -> MaskField:
    assert isinstance(rule.config, MaskField)
    return rule.config


def split_schema_id(record: Record) -> tuple[int | bytes | None, bytes | None]:
    """Splits a record's value into its schema id or GUID (None without one) and its payload."""
    if record.value is None:
        return None, None
    data = (dict(record.headers).get(_VALUE_ID) or b"") + record.value
    size = id_size(data, 0, len(data))
    return read_schema_id(data, 0, size) if size else None, data[size:]


class _MaskFindings:
    """Collects one mask's comparison results across its topics."""

    def __init__(self, rule: DataRule) -> None:
        self.rule = rule
        self.results: list[_Result] = []
        self._skipped: dict[str, str] = {}

    def skip(self, topic: str, reason: str) -> None:
        """Note that `topic` was not compared, and why. Only the first few are kept."""
        if len(self._skipped) < _SKIPPED_MAX:
            self._skipped[topic] = reason

    def warnings(self) -> Iterator[str]:
        """Yields the mask's warnings. A rule may cover several topics, so a field need not match in each."""
        misses: dict[tuple[str, str], list[tuple[_Result, Miss]]] = {}
        for result in self.results:
            for miss in result.verdict.misses:
                misses.setdefault((miss.kind, miss.entry), []).append((result, miss))
        unproven = not self.results
        for (kind, _), missed in misses.items():
            # Without a schema, a tag certainly selects nothing, but a field may appear in the first record.
            certain = [each for each in missed if each[0].basis or kind == "tag"]
            if len(missed) == len(self.results):
                unproven = True
                if certain:
                    yield _unmatched_field_warning(
                        *max(certain, key=lambda each: each[1].likeness), len(certain) - 1
                    )
                continue
            for result, miss in certain:
                # The entry matches in another topic. Warn only of a likely typo, or of a named topic in which
                # the mask selects nothing at all.
                if miss.close or (result.topic in self.rule.topics and not result.verdict.selects):
                    yield _unmatched_field_warning(result, miss, 0)
        for result in self.results:
            if result.failure:
                yield result.failure
            for miss in result.verdict.outdated:
                yield (
                    f"the field {miss.entry[:200]} is only in older schemas of {result.topic}; "
                    f"the newest has {miss.nearest}, which is not masked"
                )
        subject = "its fields were" if _selects_fields(self.rule) else "it was"
        for topic, reason in self._skipped.items():
            if unproven or topic in self.rule.topics:
                yield f"{subject} not compared with {topic}: {reason}"
        if any(result.verdict.overruled for result in self.results):
            yield _OVERRULED


def _unmatched_field_warning(result: _Result, miss: Miss, more: int) -> str:
    said = _SAID[miss.kind].format(miss.entry[:200])
    where = f"{result.basis} of {result.topic}" if result.basis else result.topic
    text = f"{said} in {where}" + (f", nor in {more} other topic{'s' * (more > 1)}" if more else "")
    if miss.kind == "except" and miss.nearest == miss.entry:
        return f"{text}; except does not reach into JSON inside a text, so that text is masked as a whole"
    if miss.kind != "tag":
        return text + (f"; the nearest name is {miss.nearest}" if miss.nearest else "")
    if miss.nearest == miss.entry:
        return f"{text}; its paths in metadata.tags name no field"
    if miss.nearest:
        return f"{text}; the nearest tag is {miss.nearest}"
    return (
        f"{text}; no schema of {result.topic}-value or of the rule's subjects has any tag. "
        "Records with a schema of another subject are withheld or refused until `subjects` lists it"
    )
