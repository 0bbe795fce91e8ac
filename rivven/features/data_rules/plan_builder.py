"""Builds the engine's plan from a topic's data rules, its namespace's subjects and the token secret."""

from __future__ import annotations

import hmac
from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.registry.records import StoredSchema, in_context, split_subject
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.cluster.metadata.topic_names import CACHE_PREFIX
from rivven.cluster.metadata.topic_settings import TAKES_DEAD_LETTERS
from rivven.errors import UnknownTopicOrPartition
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix, tenant_of
from rivven.records.cache_entries import EXPIRY_HEADER
from rivven.records.dead_letter_signature import signing_key
from rivven.rules.rule import RELATIVES_MAX, DataRule, DetectPii, MaskField, Relatives, RulePlan, Validate

LIGHT_BYTES: Final = 16 << 10
"""The largest size of a topic's encoded data rules, or of their compiled schemas together, at which the rules
may run on the event loop. Larger ones take too long.
"""


def owning_namespace(image: MetadataImage, topic: str) -> str:
    """Returns the namespace whose data rules and registry apply to a stored topic, or "" for the root."""
    return realm_of(topic) if image.realms.last_number else ""


def topic_schema_registry(image: MetadataImage, topic: str) -> Subjects:
    """Returns the schema registry of a topic's namespace. Raises RivvenError if that was deleted."""
    if not (owner := owning_namespace(image, topic)):
        return image.of(Subjects)
    if owner not in image.realms.images:
        raise UnknownTopicOrPartition
    return image.realms.images[owner].of(Subjects)


def needs_tokens(rule: DataRule) -> bool:
    config = rule.config
    if isinstance(config, MaskField):
        return config.key == "token" or any("{token}" in each for each in config.mask_patterns.values())
    return isinstance(config, DetectPii) and any(action.type == "mask" for action in config.actions)


def needs_header_hmac(image: MetadataImage, topic: str, rules: tuple[DataRule, ...]) -> bool:
    """Whether a topic takes dead letters and has a mask among `rules`. The mask would drop the dead letters'
    headers unless they are authenticated (sealed).
    """
    found = image.topics.get(topic)
    takes_letters = found is not None and found.configs.get(TAKES_DEAD_LETTERS) == "true"
    return takes_letters and any(isinstance(rule.config, MaskField) for rule in rules)


class TopicPlan:
    """All that the data rule engine needs for one topic, encoded. Workers cache it by `number`, and `stamp`
    tells whether it is outdated.
    """

    def __init__(
        self, number: int, image: MetadataImage, topic: str, rules: tuple[DataRule, ...], secret: bytes
    ) -> None:
        self.number = number
        self.rules = rules
        registry, owner = topic_schema_registry(image, topic), owning_namespace(image, topic)
        self.stamp = registry.version, secret
        name = strip_namespace_prefix(topic) if owner else topic
        named = [f"{name}-value", f"{name}-key"]
        for rule in rules:
            named += rule.config.subjects if isinstance(rule.config, Validate | MaskField) else ()
        self._ids = {each: ids for each in named if (ids := registry.ids_of(in_context("", each)))}
        tenant = image.realms.tenants[tenant_of(owner)].number if owner else 0
        key = hmac.digest(secret, b"rivven mask-token 1 %d" % tenant, "sha256") if secret else b""
        subjects = {each: tuple(sorted(ids)) for each, ids in self._ids.items()}
        planned = tuple(map(_exempt_expiry_header, rules)) if name.startswith(CACHE_PREFIX) else rules
        sealing = signing_key(secret, owner) if secret else b""
        self.encoded = msgpack.encode(RulePlan(name, planned, key, subjects, sealing))
        self.light = len(self.encoded) < LIGHT_BYTES and not any(map(_has_own_regex, rules))
        """Whether these data rules are cheap enough to run on the event loop, for small batches."""

    def schema(self, registry: Subjects, asked: int | bytes) -> StoredSchema | None:
        """Returns the schema with a record's schema id or GUID. An id does not name its schema context, so
        the plan's subjects decide which context is meant.
        """
        if isinstance(asked, bytes):
            found = registry.with_guid(asked)
            meant = [schema for schema in found if self.schema(registry, schema.id) is schema]
            own = [schema for schema in meant if any(schema.id in ids for ids in self._ids.values())]
            return next(iter(own or meant), None)
        contexts = (split_subject(subject)[0] for subject, ids in self._ids.items() if asked in ids)
        return registry.by_id(asked, next(contexts, ""))

    def related_schema_ids(self, registry: Subjects, schema: StoredSchema) -> Relatives:
        """Returns the ids of a schema's other versions and references, in which masks follow renames."""
        masks = (rule.config for rule in self.rules if isinstance(rule.config, MaskField))
        if not any(config.fields or config.tags for config in masks):
            return Relatives()
        own = any(schema.id in ids for ids in self._ids.values())
        users = {version.subject for version in registry.uses(schema) if schema.type != "JSON"}
        if own:  # Another topic that happens to have the same schema evolves on its own.
            users = {subject for subject in users if not subject.endswith(("-value", "-key"))}
        needed = {version.subject for _, version in registry.needs(schema.context, schema.references)}
        siblings = self._subject_schema_ids(registry, users - self._ids.keys())
        if own and len(siblings) > RELATIVES_MAX:  # An unrelated subject must not block consumers.
            siblings = ()
        return Relatives(siblings, self._subject_schema_ids(registry, needed))

    def _subject_schema_ids(self, registry: Subjects, subjects: set[str]) -> tuple[int, ...]:
        """Returns the subjects' schema ids, at most RELATIVES_MAX + 1, except those of another context."""
        ids: set[int] = set()
        for version in (each for subject in sorted(subjects) for each in registry.versions(subject)):
            if self.schema(registry, version.id) is registry.schema_of(version):
                ids.add(version.id)
            if len(ids) > RELATIVES_MAX:
                break
        return tuple(sorted(ids))


def _exempt_expiry_header(rule: DataRule) -> DataRule:
    """Makes an on-write mask keep a record's expiry header, without which a cache entry would outlive its
    TTL.
    """
    config = rule.config
    if not isinstance(config, MaskField) or config.when != "write":
        return rule
    return replace(rule, config=replace(config, headers=(*config.headers, EXPIRY_HEADER)))


def _has_own_regex(rule: DataRule) -> bool:
    """Whether the rule has a custom regex, which runs in linear time but with an unknown factor."""
    return not isinstance(rule.config, Validate) and any(each.regex for each in rule.config.patterns)
