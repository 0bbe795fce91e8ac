"""Tells whether the rules on write still store a key as they used to. Pure.

Compaction compares stored keys. A mask on write stores a token in place of the producer's key, so a tombstone
finds the key's earlier records only while the *key form*, which is all that decides the token, stays the
same: the masks, the key schemas that they read, and the secret `mask-token`. No schema is compiled here: a
field counts if a key schema may declare its name, and a tag if the schema has it anywhere in its text.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import Any, Final, NamedTuple

from rivven.cluster.metadata.data_rules import RulesRevision, TopicCover
from rivven.cluster.metadata.mirrors.inherited_rules import merge_rules
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import StoredSchema, SubjectVersion, in_context
from rivven.rules.rule import DataRule, DetectPii, MaskField
from rivven.schemas.schema import AVRO, JSON

_CHANGES_FOLLOWED: Final = 50
_NEVER: Final = 2**63
_WORD: Final = re.compile(r"\w+")
_AVRO_NAMES: Final = re.compile(r'"(?:name|aliases)"\s*:\s*("[^"]*"|\[[^\]]*)')
_FREE_NAMES: Final = re.compile(r'"map"|\bmap\s*<|"google/|"confluent/type/')
"""Maps, and the imports of Protobuf's built-in types, whose fields no subject declares."""
_JSON_SCALARS: Final = ("string", "integer", "number", "boolean", "null")
_TOKEN: Final = re.compile(rb"[A-Z2-7]{26}")


class MaskedKeys(NamedTuple):
    """What one mask on write does to keys. Without a key schema, only the domain matters."""

    token_domain: str
    has_schema: bool = False
    fields: frozenset[str] = frozenset()
    tagged: frozenset[tuple[str, str]] = frozenset()
    """Each tag with the digest of each schema that has it."""
    excepted: frozenset[str] | None = None
    """Only the exceptions that a key schema may have."""
    patterns: frozenset[tuple[str, str, str]] = frozenset()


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
        find_possible_fields(schemas, config.fields),
        frozenset((tag, each.digest) for tag in config.tags for each in schemas if _has_words(each, tag)),
        None if config.except_ is None else find_possible_fields(schemas, config.except_),
        frozenset((each.name, each.regex, each.check) for each in config.patterns),
    )


def differ_by_schemas(before: KeyForm, after: KeyForm) -> bool:
    """Whether stored keys are concerned if key schemas alone lead from one form to the other.

    An exception that only a new schema has does not: unlike a selected field, it follows no renaming.
    """
    old, new = ({each._replace(excepted=None) for each in form} for form in (before, after))
    return old != new


def stores_tokens_as_keys(rules: Sequence[DataRule]) -> bool:
    """Whether the stored form of some keys may depend on the secret."""
    return bool(key_masks(rules) or masking_patterns(rules))


def may_have_token(key: bytes) -> bool:
    return _TOKEN.search(key) is not None


def digest_key_form(topic: str, rules: Sequence[DataRule], registry: SubjectIndex, salt: str) -> str:
    """Returns a text that changes with the key form, the patterns of detection, and `salt`."""
    masks = sorted(json.dumps(each, default=sorted) for each in key_form(topic, rules, registry))
    return sha256(json.dumps([salt, masks, sorted(masking_patterns(rules))]).encode()).hexdigest()[:32]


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


def find_possible_fields(schemas: Iterable[StoredSchema], fields: Sequence[str]) -> frozenset[str]:
    """Returns those of a mask's names and paths that may match in one of the schemas."""
    declared: set[str] = set()
    for words in map(_declared_words, schemas if fields else ()):
        if words is None:
            return frozenset(fields)
        declared |= words
    return frozenset(field for field in fields if declared.issuperset(_last_word(field)))


def _last_word(field: str) -> list[str]:
    # Protobuf's fields also go by their JSON names, such as cardNumber for card_number.
    return [_fold(word) for word in _WORD.findall(field) if not word.isdigit()][-1:]


def _declared_words(schema: StoredSchema) -> set[str] | None:
    """Returns at least the folded words of a schema's field names, or None if a field may have any name."""
    if schema.type == JSON:
        names = _closed_properties(schema.text)
    elif _FREE_NAMES.search(schema.text) or "\\u" in schema.text:
        names = None
    else:
        names = _AVRO_NAMES.findall(schema.text) if schema.type == AVRO else [schema.text]
    return None if names is None else set(_WORD.findall(_fold(" ".join(names))))


def _closed_properties(text: str) -> list[str] | None:
    """Returns the properties of a JSON Schema for a scalar, or for a closed object of scalars. Else None."""
    document = json.loads(text)
    if _is_scalar(document):
        return []
    if not isinstance(document, dict) or document.get("type") != "object":
        return None
    if document.get("additionalProperties") is not False or document.keys() & {"patternProperties", "$ref"}:
        return None
    properties = document.get("properties", {})
    return (
        list(properties)
        if isinstance(properties, dict) and all(map(_is_scalar, properties.values()))
        else None
    )


def _is_scalar(document: Any) -> bool:
    return isinstance(document, dict) and document.get("type") in _JSON_SCALARS and "$ref" not in document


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
        old = earlier[-1] if earlier else inherited
        new = next((rules for since_ms, rules in reversed(periods) if since_ms <= at_ms), inherited)
        # The schemas of that moment are taken to have changed first, and then the rules.
        between = key_form(topic, old, registry, at_ms)
        if differ_by_schemas(key_form(topic, old, registry, at_ms - 1), between):
            return at_ms
        if between != key_form(topic, new, registry, at_ms):
            return at_ms
    return times[0] if len(times) == _CHANGES_FOLLOWED else None
