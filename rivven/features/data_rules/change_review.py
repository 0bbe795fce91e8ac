"""Reviews a change against the data rules before it is made: of schemas, of settings, or of the rules.

| a change that would                                   | is                                          |
|-------------------------------------------------------|---------------------------------------------|
| uncover a masked field or key                         | a lifted mask, under `protect_masks` too    |
| withhold stored records from masked readers           | made, with a warning                        |
| store the keys of a compacted topic in another form   | refused while the topic holds records       |
| do so by a new secret, which a leak or loss may force | made, with a warning                        |

What cannot be found out counts against the change: schemas that cannot be compared lift their masks, and a
topic whose offsets are unknown holds records.

The node that takes the request reviews it, and the controller does not. So a record or a second change can
come between the review and the commit. `standing_warnings` finds the result, as it finds what earlier
versions have accepted.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec import msgpack

from rivven.cluster.metadata.commands import AlterBrokerConfigs, AlterTopicConfigs
from rivven.cluster.metadata.config_changes import altered_broker_configs, altered_topic_configs
from rivven.cluster.metadata.data_rules import DataRules, TopicCover, masks_on_read
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.interfaces import Image
from rivven.cluster.metadata.mirrors.inherited_rules import Inheritances, merge_rules
from rivven.cluster.metadata.registry.records import (
    RegisterSchema,
    RegistryCommand,
    RegistryRefusal,
    SchemaRetired,
)
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.cluster.metadata.shared_secrets import SharedSecrets
from rivven.cluster.metadata.topic_settings import TAKES_DEAD_LETTERS, running_config
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import Topics
from rivven.config.topic_settings import TopicConfig
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.errors import ErrorCode, InvalidRequest, RivvenError, UnknownTopicOrPartition
from rivven.features.data_rules.plan_builder import owning_namespace, topic_schema_registry
from rivven.features.data_rules.record_ages import Caller, RecordAges
from rivven.features.data_rules.schema_changes import (
    RegistryChange,
    TopicChange,
    add_dependent_subjects,
    find_changed_subjects,
    find_new_record_types,
    lists_subject,
    named_topic,
    touches_shared_id,
)
from rivven.features.data_rules.stored_keys import (
    differ_by_schemas,
    find_last_change_ms,
    key_form,
    key_masks,
    masking_patterns,
    stores_tokens_as_keys,
)
from rivven.features.data_rules.unmatched_mask_warnings import TOPICS_MAX
from rivven.http.relay.in_process_client import InProcessClient
from rivven.keys.secrets import MASK_TOKEN
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.rules.rule import DataRule, MaskField
from rivven.rules.weakened_masks import LiftedMask, SchemaVerdict, format_list, protect_masks_refusal
from rivven.types import WILDCARD
from rivven.workers.pool import WorkerPool
from rivven_shared.listing import first_few

_FINDINGS_KEPT: Final = 20
_UNSEEN: Final = "a topic that you may not describe"
_MORE_WITHHELD: Final = "masks may withhold records of further topics, which `rivven doctor` looks for"
_NO_TOMBSTONES: Final = "so a tombstone would not delete the earlier records of its key"
_CURE_FOR_CLEAR_KEYS: Final = "give it `key: clear`, or copy the records to a new topic"
# A copy of tokens would be as far from the producers' keys as the tokens are.
_CURE_FOR_TOKENS: Final = (
    "keep its keys as they are, or have the producers write the records to a new topic and delete this one"
)


class ChangeReview:
    """Reviews one change in the namespace `realm`, or in the root. Runs on the event loop."""

    def __init__(
        self, kafka: InProcessClient, workers: WorkerPool, realm: str, caller: Caller | None
    ) -> None:
        self._kafka = kafka
        self._workers = workers
        self._realm = realm
        self._ages = RecordAges(kafka, caller)
        self._is_bridge = caller is None
        self._compared: dict[bytes, list[str]] = {}
        """The results of the worker job by its input. Topics that share their subjects need only one."""

    @property
    def _image(self) -> MetadataImage:
        return self._kafka.metadata.image

    def _image_of(self, realm: str) -> Image:
        if realm and realm not in self._image.realms.images:
            raise UnknownTopicOrPartition("the namespace was deleted")
        return self._image.realms.images[realm] if realm else self._image

    @property
    def _prefix(self) -> str:
        namespace = self._image.realms.namespaces.get(self._realm)
        return "" if namespace is None else namespace.prefix

    def _local_name(self, stored: str) -> str:
        return strip_namespace_prefix(stored) if owning_namespace(self._image, stored) else stored

    def _may_know(self, stored: str) -> bool:
        return self._is_bridge or self._ages.may_describe(stored)

    def _shown_name(self, stored: str) -> str:
        return self._local_name(stored) if self._may_know(stored) else _UNSEEN

    def list_topics(self) -> list[Topic]:
        """Returns the namespace's topics that data rules can cover."""
        topics = self._image.of(Topics).in_namespace(self._prefix).values()
        return [topic for topic in topics if not topic.internal]

    def _inherited_rules(self, topic: Topic) -> tuple[DataRule, ...]:
        return self._image.of(Inheritances).of(topic.topic_id).rules

    # -- schemas ---------------------------------------------------------------------------------------------

    async def review_schemas(
        self, command: RegistryCommand[Any], now_ms: int, meant: Collection[str] | None
    ) -> SchemaVerdict:
        """Judges a command of the registry. Raises RegistryRefusal, RivvenError.

        `meant` are the masks that the change may lift. It is None where masks are not protected.
        """
        verdict = SchemaVerdict(is_protected=meant is not None)
        registry, events = self._decide(command, now_ms)
        changed = find_changed_subjects(registry, events)
        self._warn_of_retired_records(events, changed, verdict)
        subjects = add_dependent_subjects(registry, changed)
        if not changed:
            return verdict
        others = await self._find_topics_of_any_name(registry, events)  # Before a pause outdates the events.
        topics = dict.fromkeys(await self._find_masked_topics(subjects))
        if not topics and not others:
            return verdict
        change = RegistryChange(*self._decide(command, now_ms))  # The registry may have changed meanwhile.
        async for stored in iterate_with_pauses([] if change.is_made else topics | dict.fromkeys(others), 1):
            topic = TopicChange(change, self._image, stored, self._local_name(stored))
            await self._review_key_schemas(topic, change, verdict)
            await self._review_stored_records(topic, verdict)
            if stored not in topics and not topic.find_record_types(change.record_types):
                continue
            for rule, shown in await self._compare_or_assume(topic, subjects, verdict.is_protected):
                self._note_lifted(verdict, topic, rule, shown)
        if meant is not None:
            verdict.refusal = verdict.refusal or protect_masks_refusal(verdict.lifted, meant)
        return verdict

    def _decide(self, command: RegistryCommand[Any], now_ms: int) -> tuple[Subjects, Sequence[Any]]:
        """Returns the registry, and the events that the controller would make of a command."""
        own = self._image_of(self._realm)
        events, (code, reason) = own.of(Subjects).decide(command, own, now_ms)
        if code and isinstance(command, RegisterSchema):  # The controller might accept it unreviewed.
            raise RegistryRefusal(code, reason)
        return own.of(Subjects), events

    async def _find_masked_topics(self, subjects: Collection[str]) -> list[str]:
        """Returns the stored names of the topics whose masks read these subjects. They need not exist."""
        rules = self._image_of(self._realm).of(DataRules).rules
        listing = [rule for rule in rules if lists_subject(rule, subjects)]
        names = {*map(named_topic, subjects), *(topic for rule in listing for topic in rule.topics)}
        found = {self._prefix + name for name in names if name and not name.endswith(WILDCARD)}
        cover = TopicCover(listing)
        async for topic in iterate_with_pauses(
            self.list_topics() if listing or self._image.inherited else ()
        ):
            inherits = any(lists_subject(rule, subjects) for rule in self._inherited_rules(topic))
            if inherits or cover.of(self._local_name(topic.name)):
                found.add(topic.name)
        return [
            stored
            async for stored in iterate_with_pauses(sorted(found))
            if owning_namespace(self._image, stored) == self._realm and self._is_masked(stored)
        ]

    def _is_masked(self, stored: str) -> bool:
        return any(isinstance(rule.config, MaskField) for rule in self._image.rules_covering(stored))

    async def _find_topics_of_any_name(self, registry: Subjects, events: Sequence[Any]) -> list[str]:
        """Returns the masked topics that a change may concern although no subject is named after them.

        Any topic may hold copies with an id that comes into doubt. One without `TOPIC-value` may hold the
        earlier versions of a subject of RecordNameStrategy.
        """
        may_raise_doubt = touches_shared_id(registry, events)
        has_earlier = any(registry.versions(each.subject) for each in find_new_record_types(registry, events))
        return [
            topic.name
            async for topic in iterate_with_pauses(
                self.list_topics() if may_raise_doubt or has_earlier else ()
            )
            if (may_raise_doubt or not registry.live(f"{self._local_name(topic.name)}-value"))
            and self._is_masked(topic.name)
        ]

    async def compare_schemas(self, topic: TopicChange, subjects: Collection[str]) -> list[tuple[str, str]]:
        """Returns each mask of the topic that hides less, with what it shows. Raises RivvenError."""
        if (comparison := topic.build_comparison(subjects)) is None:
            return []
        if (job := msgpack.encode(comparison)) not in self._compared:
            if len(self._compared) >= TOPICS_MAX:
                raise InvalidRequest(f"one review compares the schemas of at most {TOPICS_MAX} topics")
            self._compared[job] = await self._workers.run("uncovered_by_schemas", job)
            current_time_slice().again()
        return [
            (name, shown) for (name, _), shown in zip(topic.masks, self._compared[job], strict=True) if shown
        ]

    async def _compare_or_assume(
        self, topic: TopicChange, subjects: Collection[str], is_protected: bool
    ) -> list[tuple[str, str]]:
        try:
            return await self.compare_schemas(topic, subjects)
        except RivvenError as error:
            if is_protected and not isinstance(error, InvalidRequest):  # A second try may succeed.
                raise
            return [(name, f"fields that could not be compared ({error.message})") for name, _ in topic.masks]

    def _note_lifted(self, verdict: SchemaVerdict, topic: TopicChange, rule: str, shown: str) -> None:
        # Every mask is named, so that `lift` is checked for each. Only the explanations are bounded.
        if len(verdict.lifted) >= _FINDINGS_KEPT and any(each.rule == rule for each in verdict.lifted):
            return
        shows = f"readers of {topic.name} may newly see {shown}"
        verdict.logged.append(f"the mask {rule} is lifted: readers of {topic.stored} may newly see {shown}")
        verdict.lifted.append(
            LiftedMask(rule, shows if self._may_know(topic.stored) else f"readers of {_UNSEEN} may see more")
        )

    def _note_withheld(self, verdict: SchemaVerdict, topic: TopicChange, rule: str, records: str) -> None:
        if len(verdict.warnings) < _FINDINGS_KEPT:
            text = "the mask {} withholds the records of {} that {}, and masked groups pass over them"
            verdict.warnings.append(text.format(rule, self._shown_name(topic.stored), records))
            verdict.logged.append(text.format(rule, topic.stored, records))
        elif _MORE_WITHHELD not in verdict.warnings:
            verdict.warnings.append(_MORE_WITHHELD)
            verdict.logged.append(_MORE_WITHHELD)

    async def _review_stored_records(self, topic: TopicChange, verdict: SchemaVerdict) -> None:
        if (found := self._image.topics.get(topic.stored)) is None:
            return
        dropping = list(topic.find_dropped_records())
        lost, misread = topic.find_changed_ids(takes_copies=found.configs.get(TAKES_DEAD_LETTERS) == "true")
        if self._is_bridge and found.topic_id in self._image.mirrors:
            misread = []  # A mirror's records come after their schemas, and mean what the source means.
        if not (dropping or lost or misread) or await self._ages.has_records(topic.stored) is False:
            return
        for rule, records in dropping:
            self._note_withheld(verdict, topic, rule, records)
        for rule, config in topic.masks:
            if config.when == "read" and lost:
                self._note_withheld(verdict, topic, rule, f"have {_list_ids(lost)}")
            if config.when == "read" and misread:
                shown = f"stored records with {_list_ids(misread)}, which would be read by another schema"
                self._note_lifted(verdict, topic, rule, shown)

    def _warn_of_retired_records(
        self, events: Sequence[Any], changed: Collection[str], verdict: SchemaVerdict
    ) -> None:
        """Any topic may hold records of a subject that is named after none, as under RecordNameStrategy."""
        rules = self._image_of(self._realm).of(DataRules).rules
        retired = [event.id for event in events if isinstance(event, SchemaRetired)]
        if retired and _masks_on_read(rules) and not all(map(named_topic, changed)):
            text = f"masks withhold any stored record that has {_list_ids(retired)}"
            verdict.warnings.append(text)
            verdict.logged.append(text)

    # -- keys of compacted topics ----------------------------------------------------------------------------

    async def _review_key_schemas(
        self, topic: TopicChange, change: RegistryChange, verdict: SchemaVerdict
    ) -> None:
        found = self._image.topics.get(topic.stored)
        # A mirror stores its source's keys, and the source has reviewed the change.
        if found is None or found.topic_id in self._image.mirrors or verdict.refusal:
            return
        if not key_masks(topic.rules) or not self._kafka.metadata.topic_config(found).compacted:
            return
        forms = (key_form(topic.name, topic.rules, each) for each in (change.before, change.after))
        if not differ_by_schemas(*forms):
            return
        if (held := await self._ages.has_records(topic.stored)) is not False:
            cause = (
                f"with this schema, the mask {key_masks(topic.rules)[0][0]} would store keys in another form"
            )
            verdict.refusal = f"{self._describe_compacted(topic.stored, held)}; {cause}, {_NO_TOMBSTONES}"

    def _describe_compacted(self, stored: str, held: bool | None) -> str:
        return f"{self._shown_name(stored)} is compacted and {'holds' if held else 'may hold'} records"

    async def review_key_masks(self, before: Sequence[DataRule], after: Sequence[DataRule]) -> str:
        """Returns why the namespace's rules may not change like this, or ""."""

        def form(topic: Topic, rules: Sequence[DataRule]) -> object:
            registry = topic_schema_registry(self._image, topic.name)
            return key_form(self._local_name(topic.name), rules, registry)

        for topic, old, new in await self._find_compacted_topics(before, after, form):
            if (held := await self._ages.has_records(topic.name)) is False:
                continue
            names = sorted({name for name, _ in (*key_masks(old), *key_masks(new))})
            cure = _CURE_FOR_TOKENS if key_masks(old) else _CURE_FOR_CLEAR_KEYS
            return (
                f"{self._describe_compacted(topic.name, held)}; with this change of"
                f" {format_list('the masks', names)}, keys would be stored in another form,"
                f" {_NO_TOMBSTONES}; {cure}"
            )
        return ""

    async def find_changed_detections(
        self, before: Sequence[DataRule], after: Sequence[DataRule]
    ) -> list[str]:
        """Returns the compacted topics with records for which detection would mask other keys than before."""
        changed = await self._find_compacted_topics(before, after, lambda _, rules: masking_patterns(rules))
        names = [topic.name for topic, _, _ in changed if self._ages.may_describe(topic.name)][:TOPICS_MAX]
        return [name for name in names if await self._ages.has_records(name) is not False]

    async def _find_compacted_topics(
        self,
        before: Sequence[DataRule],
        after: Sequence[DataRule],
        aspect: Callable[[Topic, Sequence[DataRule]], object],
    ) -> list[tuple[Topic, tuple[DataRule, ...], tuple[DataRule, ...]]]:
        """Returns the compacted topics whose rules change in this aspect, with their old and new rules."""
        found = []
        covers = TopicCover(before), TopicCover(after)
        async for topic in iterate_with_pauses(self.list_topics()):
            if self._kafka.metadata.topic_config(topic).compacted:
                name, inherited = self._local_name(topic.name), self._inherited_rules(topic)
                old, new = (merge_rules(cover.of(name), inherited) for cover in covers)
                if old != new and aspect(topic, old) != aspect(topic, new):
                    found.append((topic, old, new))
        return found

    def find_key_change_ms(self, topic: Topic) -> int | None:
        """Returns when a topic's keys got their present form, or None if they have had no other."""
        own = self._image_of(owning_namespace(self._image, topic.name))
        revisions, name = own.of(DataRules).revisions, self._local_name(topic.name)
        changed_ms = find_last_change_ms(name, revisions, self._inherited_rules(topic), own.of(Subjects))
        rotated_ms = self.secret_rotated_ms if key_masks(self._image.rules_covering(topic.name)) else 0
        return max(changed_ms or 0, rotated_ms) or None

    @property
    def secret_rotated_ms(self) -> int:
        """When the secret of tokens was last replaced, or 0."""
        secret = self._image.of(SharedSecrets).by_name.get(MASK_TOKEN)
        return 0 if secret is None else secret.rotated_ms

    async def review_new_secret(self, node_rules: Sequence[DataRule]) -> list[str]:
        """Returns the warnings about a new secret of tokens, which all namespaces share.

        `node_rules` cover every topic. Topics that the caller may not describe are only counted.
        """
        named, unnamed, asked = list[str](), 0, 0
        async for topic in iterate_with_pauses(list(self._image.topics.values())):
            if topic.internal or not self._kafka.metadata.topic_config(topic).compacted:
                continue
            if not stores_tokens_as_keys((*self._image.rules_covering(topic.name), *node_rules)):
                continue
            if not self._ages.may_describe(topic.name):
                unnamed += 1
                continue
            asked += 1
            if asked > TOPICS_MAX or await self._ages.has_records(topic.name) is not False:
                named.append(topic.name)
        if not named and not unnamed:
            return []
        listed = [first_few(sorted(named), _FINDINGS_KEPT)] if named else []
        if unnamed:
            listed.append(f"{unnamed} of tenants or that you may not describe")
        warning = (
            f"keys that are stored as tokens get another form, {_NO_TOMBSTONES} in these compacted topics:"
            f" {', and '.join(listed)}; have the producers write the records to new topics, and delete these"
        )
        return [warning]

    async def has_mixed_keys(self, topic: Topic) -> bool | None:
        """Whether a topic holds records from before its keys got their present form. None if unknown."""
        since_ms = self.find_key_change_ms(topic)
        return since_ms is not None and await self._ages.has_records_before(topic.name, since_ms)

    # -- settings --------------------------------------------------------------------------------------------

    async def review_settings(self, command: AlterTopicConfigs | AlterBrokerConfigs) -> list[str]:
        """Returns the warnings for the log about a change of settings. Raises RivvenError to refuse it."""
        warnings = []
        async for topic, new in iterate_with_pauses(self._altered_topics(command)):
            old = self._kafka.metadata.topic_config(topic)
            if new.compacted and not old.compacted and await self.has_mixed_keys(topic) is not False:
                raise RivvenError(
                    f"{self._shown_name(topic.name)} cannot be compacted while it may hold records from"
                    " before a mask on write or its secret changed its keys, because a tombstone would"
                    " not delete them",
                    ErrorCode.POLICY_VIOLATION,
                )
            if is_plain_in_bucket(new) and not is_plain_in_bucket(old):
                masks = _masks_on_read(self._image.rules_covering(topic.name))
                warnings += [f"rule {name}: {describe_plain_bucket(topic.name)}" for name in masks[:1]]
        return warnings

    def _altered_topics(
        self, command: AlterTopicConfigs | AlterBrokerConfigs
    ) -> Iterator[tuple[Topic, TopicConfig]]:
        """Yields the topics that a command may affect, each with its config afterwards."""
        image, defaults = self._image, self._kafka.metadata.topic_defaults
        topics: Sequence[tuple[Topic, Mapping[str, str]]] = []
        if isinstance(command, AlterBrokerConfigs):
            topics = [(topic, topic.configs) for topic in image.topics.values() if not topic.internal]
            owns = (configs for _, configs in topics)
            scoped = altered_broker_configs(
                image.broker_configs, command, image.broker, owns, image.nodes.by_id
            )
            values = EffectiveBrokerConfigs(image.broker.node_id, image.broker.static)
            defaults = values.topic_defaults({**image.broker_configs, command.scope: scoped})
        elif (topic := image.topics.get(command.name)) is not None and not topic.internal:
            topics = [(topic, altered_topic_configs(topic.configs, command, defaults, internal=False))]
        return ((topic, running_config(configs, defaults)) for topic, configs in topics)


def is_plain_in_bucket(config: TopicConfig) -> bool:
    return config.remote_storage_enable and not config.encryption_enabled


def describe_plain_bucket(topic: str) -> str:
    return f"{topic} goes to the bucket unencrypted, and no mask on read holds there"


def _masks_on_read(rules: Sequence[DataRule]) -> list[str]:
    return [rule.name for rule in rules if masks_on_read(rule)]


def _list_ids(ids: Collection[int]) -> str:
    return format_list("the schema ids", [str(each) for each in sorted(ids)])
