"""Refuses the permanent deletion of schema versions that a data rule depends on. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import Any

from rivven.cluster.metadata.data_rules import DataRules
from rivven.cluster.metadata.mirrors.inherited_rules import Inheritances
from rivven.cluster.metadata.registry.id_resolution import IdResolver
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import (
    RegistryRefusal,
    StoredSchema,
    SubjectVersion,
    in_context,
    split_subject,
    topic_of_subject,
)
from rivven.cluster.metadata.topics import Topics
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix
from rivven.rules.rule import DataRule, MaskField, Validate

SEARCHED_CHARACTERS_MAX = 2 << 20
"""The most schema text that is searched per subject. A larger one counts as having every field and tag.

Limit (Data rules): schema text of a subject that is searched for masked fields, in bytes. Refusal: under a
mask, no version of a larger subject is deleted permanently.
"""

_WORD = re.compile(r"\w+")
_AVRO_NAMES = re.compile(r'"name"\s*:\s*("[\w.]*")|"aliases"\s*:\s*\[([\w.\s",]*)')
_PROTOBUF_FIELD = re.compile(r'//[^\n]*|/\*.*?(?:\*/|\Z)|"[^"\n]*"|\b(\w+)\s*=\s*(\d+)', re.DOTALL)


def check_no_rule_needs(
    registry: SubjectIndex, subject: str, going: Collection[SubjectVersion], image: Any
) -> None:
    """Raises RegistryRefusal if a data rule needs the versions in `going`. Masks need every schema that a
    stored record may have, and collect tags and field names from all versions. `Validate` needs none: it
    accepts no deleted version.
    """
    topic, own, realms = topic_of_subject(subject), image.of(DataRules), image.realms
    context, name = split_subject(subject)
    covering = list(own.covering(topic)) if topic != name else []
    if context:  # Without the subject, a mask would take its ids for those of another context.
        covering = [rule for rule in covering if _mask_counts(registry, rule, topic, subject)]
    covering += [
        rule
        for rule in own.rules
        if any(in_context("", each) == subject for each in getattr(rule.config, "subjects", ()))
    ]
    rules = list(own.rules)
    for entry in image.of(Inheritances).by_topic.values():
        if realms.images.get(entry.realm, realms.root()) is image:
            rules += entry.rules
            covering += entry.rules if subject in entry.subjects else ()
    covering = [rule for rule in covering if not isinstance(rule.config, Validate)]
    if kept := _soft_deleted_topic_using(subject, image):
        reason = f"A mask of the deleted topic {kept} rests on subject '{subject}' until its purge"
    elif covering:
        reason = f"The rule {covering[0].name} covers subject '{subject}'"
    elif mask := _dependent_mask(registry, subject, set(going), rules):
        reason = f"The mask {mask} may rest on a tag or a former name of a field in subject '{subject}'"
    else:
        return
    raise RegistryRefusal(42206, f"{reason}, so it cannot be deleted permanently")


def _mask_counts(registry: SubjectIndex, rule: DataRule, topic: str, subject: str) -> bool:
    config = rule.config
    return isinstance(config, MaskField) and IdResolver(registry, topic, config.subjects).counts(subject)


def _soft_deleted_topic_using(subject: str, image: Any) -> str:
    """Returns the name of a soft-deleted topic whose masks need the schema subject, or an empty string."""
    realms, root = image.realms, image.realms.root()
    for prefix, topics in root.of(Topics).soft_deleted.items():
        if realms.images.get(realm_of(prefix), root) is image:
            for topic in topics.values():
                if any(in_context("", each) == subject for each in topic.kept.subjects):
                    return strip_namespace_prefix(topic.original_name)
    return ""


def _dependent_mask(
    registry: SubjectIndex, subject: str, going: set[SubjectVersion], rules: Sequence[DataRule]
) -> str:
    """Returns the name of a mask that may depend on the versions in `going`, or an empty string.

    A mask also reads the subjects of any schema that a record names, as under RecordNameStrategy. The
    controller parses no schema, so it searches the texts for the mask's tags and field names. Records whose
    own schema is deleted are withheld, so only the remaining schemas can lose a mask.
    """
    masks = [(rule.name, rule.config) for rule in rules if isinstance(rule.config, MaskField)]
    schemas = {each.id: registry.schema_of(each) for each in registry.versions(subject)} if masks else {}
    # One schema may be several versions, and goes only with the last of them.
    staying = [key for key, schema in schemas.items() if not going.issuperset(registry.uses(schema))]
    if not staying:
        return ""
    texts = {key: f"{schema.text} {schema.metadata}" for key, schema in schemas.items()}
    # Too much text to search: assume that any mask with fields or tags depends on it.
    if sum(map(len, texts.values())) > SEARCHED_CHARACTERS_MAX:
        return next((name for name, config in masks if config.fields or config.tags), "")
    going_words = {word for each in going for word in _WORD.findall(texts[each.id])}
    declared = {key: _declared_fields(schema) for key, schema in schemas.items()}
    # A field that some remaining schema lacks may have been renamed, and a mask may use its old name.
    kept = set.intersection(*(declared[key] for key in staying))
    former_names = {name for fields in declared.values() for name, _ in fields - kept}
    for name, config in masks:
        tagged = any(going_words.issuperset(_WORD.findall(tag)) for tag in config.tags)
        if tagged or not former_names.isdisjoint(_WORD.findall(" ".join(config.fields))):
            return name
    return ""


def _declared_fields(schema: StoredSchema) -> set[tuple[str, str]]:
    """Returns the declared field names with their Protobuf numbers, ignoring comments, `doc`, `reserved`."""
    if schema.type == "PROTOBUF":
        return {(name, number) for name, number in _PROTOBUF_FIELD.findall(schema.text) if name}
    found = _AVRO_NAMES.findall(schema.text) if schema.type == "AVRO" else []
    return {(word, "") for name, aliases in found for word in _WORD.findall(name or aliases)}
