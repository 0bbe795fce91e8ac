"""Tells whether the rules on write still store a key as they used to. Pure.

Compaction compares stored keys. A mask on write stores a token in place of the producer's key, so a tombstone
finds the key's earlier records only while the *key form*, which is all that decides the token, stays the
same. No schema is parsed here: a field or tag counts if a key schema has its name anywhere in its text.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from rivven.cluster.metadata.data_rules import RulesRevision, TopicCover
from rivven.cluster.metadata.mirrors.inherited_rules import merge_rules
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import StoredSchema, SubjectVersion, in_context
from rivven.rules.rule import DataRule, DetectPii, MaskField, TextPattern
from rivven.schemas.schema import JSON

_CHANGES_FOLLOWED: Final = 50
_NEVER: Final = 2**63


class MaskedKeys(NamedTuple):
    """What one mask on write does to keys. Without a key schema, only the domain matters."""

    token_domain: str
    has_schema: bool = False
    fields: frozenset[str] = frozenset()
    tagged: frozenset[tuple[str, str]] = frozenset()
    """Each tag with the digest of each schema that has it."""
    excepted: frozenset[str] | None = None
    patterns: frozenset[TextPattern] = frozenset()


KeyForm = frozenset[MaskedKeys]
"""Empty if keys are stored as they were sent."""


def key_masks(rules: Iterable[DataRule]) -> list[tuple[str, MaskField]]:
    """Returns the names and settings of the masks that store keys as tokens."""
    masks = ((rule.name, rule.config) for rule in rules if isinstance(rule.config, MaskField))
    return [(name, config) for name, config in masks if config.when == "write" and config.key == "token"]


def masking_patterns(rules: Iterable[DataRule]) -> frozenset[tuple[str, str, str]]:
    """Returns the patterns of detection by which a key that matches is stored as a token."""
    return frozenset(
        (pattern.name, pattern.regex, pattern.check)
        for rule in rules
        if isinstance(rule.config, DetectPii)
        for pattern in rule.config.patterns
        for action in rule.config.actions
        if action.type == "mask" and action.severity == pattern.severity
    )


def key_form(topic: str, rules: Iterable[DataRule], registry: SubjectIndex, at_ms: int = _NEVER) -> KeyForm:
    """Returns how the rules of a topic store its keys, with the schemas that were registered by `at_ms`."""
    return frozenset(_masked_keys(topic, config, registry, at_ms) for _, config in key_masks(rules))


def _masked_keys(topic: str, config: MaskField, registry: SubjectIndex, at_ms: int) -> MaskedKeys:
    own, referenced = _key_versions(topic, config, registry)
    if not any(version.created_ms <= at_ms for version in own):
        return MaskedKeys(config.token_domain)
    schemas = [registry.schema_of(each) for each in (*own, *referenced) if each.created_ms <= at_ms]
    return MaskedKeys(
        config.token_domain,
        True,
        frozenset(field for field in config.fields if any(may_have_field(each, field) for each in schemas)),
        frozenset((tag, each.digest) for tag in config.tags for each in schemas if _has_words(each, tag)),
        None if config.except_ is None else frozenset(config.except_),
        frozenset(config.patterns),
    )


def _key_versions(
    topic: str, config: MaskField, registry: SubjectIndex
) -> tuple[list[SubjectVersion], list[SubjectVersion]]:
    """Returns the versions of a mask's subjects for keys, and those of the subjects that they refer to."""
    subjects = {in_context("", each) for each in (f"{topic}-key", *config.subjects) if each.endswith("-key")}
    own = [version for subject in subjects for version in registry.versions(subject)]
    schemas = map(registry.schema_of, own)
    needed = {
        version.subject for each in schemas for _, version in registry.needs(each.context, each.references)
    }
    return own, [version for subject in needed for version in registry.versions(subject)]


def may_have_field(schema: StoredSchema, field: str) -> bool:
    has_free_names = schema.type == JSON or '"map"' in schema.text or "map<" in schema.text
    names = [name for name in re.findall(r"\w+", field) if not name.isdigit()]
    # Protobuf's fields also go by their JSON names, such as cardNumber for card_number.
    return has_free_names or not names or _fold(names[-1]) in _fold(schema.text)


def _fold(text: str) -> str:
    return text.replace("_", "").lower()


def _has_words(schema: StoredSchema, tag: str) -> bool:
    return all(word in schema.text or word in schema.metadata for word in re.findall(r"\w+", tag, re.ASCII))


def find_last_change_ms(
    topic: str, revisions: Sequence[RulesRevision], inherited: Sequence[DataRule], registry: SubjectIndex
) -> int | None:
    """Returns the time since which a topic's key form is known to be the same, or None if it always was.

    `revisions` are those that are kept, oldest first. `inherited` are a mirror's rules from its source.
    """
    covering = (
        TopicCover([rule for rule in each.rules if key_masks([rule])]).of(topic) for each in revisions
    )
    periods = [
        (each.at_ms, merge_rules(own, inherited)) for each, own in zip(revisions, covering, strict=True)
    ]
    configs = [config for _, rules in periods for _, config in key_masks(rules)]
    if not configs:
        return None
    versions = (
        each for config in configs for some in _key_versions(topic, config, registry) for each in some
    )
    times = sorted({*(at_ms for at_ms, _ in periods), *(version.created_ms for version in versions)})
    present = key_form(topic, periods[-1][1], registry)
    for at_ms in reversed(times := times[-_CHANGES_FOLLOWED:]):
        earlier = [rules for since_ms, rules in periods if since_ms < at_ms]
        if not earlier and revisions[0].number > 1:  # The older revisions are forgotten.
            return at_ms if present else None
        if key_form(topic, earlier[-1] if earlier else inherited, registry, at_ms - 1) != present:
            return at_ms
    return times[0] if len(times) == _CHANGES_FOLLOWED else None
