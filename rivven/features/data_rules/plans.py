"""Turns the rules of a topic, its namespace's subjects and the secret of tokens into a plan. Pure."""

from __future__ import annotations

import hmac
from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.registry.records import StoredSchema, in_context, split_subject
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.errors import UnknownTopicOrPartition
from rivven.protocol.namespaces import local, realm_of, tenant_of
from rivven.records.cache_entries import EXPIRY_HEADER, TOPIC_PREFIX
from rivven.rules.rule import RELATIVES_MAX, DataRule, DetectPii, MaskField, Relatives, RulePlan, Validate

LIGHT_BYTES: Final = 16 << 10
"""A plan that is larger, with its shapes, takes too long to prepare for the event loop."""


def owner_of(image: MetadataImage, topic: str) -> str:
    """The namespace whose rules and registry hold for a stored topic. It is empty for the root."""
    return realm_of(topic) if image.realms.last_number else ""


def subjects_of(image: MetadataImage, topic: str) -> Subjects:
    """The registry of a topic's owner. Raises RivvenError if the owner is gone."""
    if not (owner := owner_of(image, topic)):
        return image.of(Subjects)
    if owner not in image.realms.images:
        raise UnknownTopicOrPartition
    return image.realms.images[owner].of(Subjects)


def needs_tokens(rule: DataRule) -> bool:
    config = rule.config
    if isinstance(config, MaskField):
        return config.key == "token" or any("{token}" in each for each in config.mask_patterns.values())
    return isinstance(config, DetectPii) and any(action.type == "mask" for action in config.actions)


class TopicPlan:
    """`number` names it to the workers. It holds while `stamp` is that of the topic's registry and secret."""

    def __init__(
        self, number: int, image: MetadataImage, topic: str, rules: tuple[DataRule, ...], secret: bytes
    ) -> None:
        self.number = number
        self.rules = rules
        registry, owner = subjects_of(image, topic), owner_of(image, topic)
        self.stamp = registry.version, secret
        name = local(topic) if owner else topic
        named = [f"{name}-value", f"{name}-key"]
        for rule in rules:
            named += rule.config.subjects if isinstance(rule.config, Validate | MaskField) else ()
        self._ids = {each: ids for each in named if (ids := registry.ids_of(in_context("", each)))}
        tenant = image.realms.tenants[tenant_of(owner)].number if owner else 0
        key = hmac.digest(secret, b"rivven mask-token 1 %d" % tenant, "sha256") if secret else b""
        subjects = {each: tuple(sorted(ids)) for each, ids in self._ids.items()}
        planned = tuple(map(_keeping_expiry, rules)) if name.startswith(TOPIC_PREFIX) else rules
        self.encoded = msgpack.encode(RulePlan(name, planned, key, subjects))
        self.light = len(self.encoded) < LIGHT_BYTES and not any(map(_has_own_regex, rules))
        """Whether the event loop may run it on small batches."""

    def schema(self, registry: Subjects, asked: int | bytes) -> StoredSchema | None:
        """The schema behind a record's id or GUID. An id names no context, so the plan's subjects say it."""
        if isinstance(asked, bytes):
            found = registry.with_guid(asked)
            meant = [schema for schema in found if self.schema(registry, schema.id) is schema]
            own = [schema for schema in meant if any(schema.id in ids for ids in self._ids.values())]
            return next(iter(own or meant), None)
        contexts = (split_subject(subject)[0] for subject, ids in self._ids.items() if asked in ids)
        return registry.by_id(asked, next(contexts, ""))

    def relatives(self, registry: Subjects, schema: StoredSchema) -> Relatives:
        """A mask walks any schema that a record names, so it follows renames in that schema's subjects."""
        masks = (rule.config for rule in self.rules if isinstance(rule.config, MaskField))
        if not any(config.fields or config.tags for config in masks):
            return Relatives()
        own = any(schema.id in ids for ids in self._ids.values())
        users = {version.subject for version in registry.uses(schema) if schema.type != "JSON"}
        if own:  # Another topic that happens to have the same schema evolves on its own.
            users = {subject for subject in users if not subject.endswith(("-value", "-key"))}
        needed = {version.subject for _, version in registry.needs(schema.context, schema.references)}
        siblings = self._versions(registry, users - self._ids.keys())
        if own and len(siblings) > RELATIVES_MAX:  # A stranger's subject must not stop the topic's readers.
            siblings = ()
        return Relatives(siblings, self._versions(registry, needed))

    def _versions(self, registry: Subjects, subjects: set[str]) -> tuple[int, ...]:
        """At most one more than RELATIVES_MAX. An id that the plan takes for another context is left out."""
        ids: set[int] = set()
        for version in (each for subject in sorted(subjects) for each in registry.versions(subject)):
            if self.schema(registry, version.id) is registry.schema_of(version):
                ids.add(version.id)
            if len(ids) > RELATIVES_MAX:
                break
        return tuple(sorted(ids))


def _keeping_expiry(rule: DataRule) -> DataRule:
    """A mask on write drops headers, and an entry of a cache would outlive its time."""
    config = rule.config
    if not isinstance(config, MaskField) or config.when != "write":
        return rule
    return replace(rule, config=replace(config, headers=(*config.headers, EXPIRY_HEADER)))


def _has_own_regex(rule: DataRule) -> bool:
    """Its time is linear, but by a factor that only its author knows."""
    return not isinstance(rule.config, Validate) and any(each.regex for each in rule.config.patterns)
