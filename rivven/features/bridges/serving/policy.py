"""The terms on which a topic crosses a bridge: its rules, its schemas and its regions (ADR 0029). Pure.

They travel in DescribeConfigs, under keys that Kafka ignores. A Fetch names the stamps of the terms that are
in force at the target, in place of a rack. Without the current stamp, the source gives no record.
"""

from __future__ import annotations

import hashlib
from base64 import urlsafe_b64encode
from collections.abc import Iterable
from typing import Final
from uuid import UUID

from msgspec import Struct, json
from msgspec.structs import replace

from rivven.cluster.metadata.registry.records import StoredSchema, SubjectVersion, in_context
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.errors import ErrorCode
from rivven.rules.rule import RELATIVES_MAX, DataRule, MaskField

TERMS_KEY: Final = "rivven.bridge.terms"
"""The target asks for it with `=STAMP`. The answer has no text, or in pieces the JSON of another stamp, the
topic's id and its terms."""
REGION_KEY: Final = "rivven.bridge.region"
REFUSAL_KEY: Final = "rivven.bridge.refusal"

STAMP_LENGTH: Final = 8

TERMS_BYTES_MAX: Final = 6 << 20
"""The terms of one topic. An answer that has so much takes no further ones, and gives them `ASK_AGAIN`."""
ASK_AGAIN: Final = ErrorCode.THROTTLING_QUOTA_EXCEEDED


class TopicTerms(Struct, frozen=True, omit_defaults=True):
    rules: tuple[DataRule, ...] = ()
    versions: tuple[tuple[SubjectVersion, StoredSchema], ...] = ()
    """Those of the topic's and its rules' subjects, each after what it refers to."""
    other_ids: tuple[tuple[int, str], ...] = ()
    """The digests of all other schemas, if the topic is masked: a mask walks whichever one a record names."""
    regions: tuple[str, ...] = ()

    @property
    def masked(self) -> bool:
        return any(isinstance(rule.config, MaskField) and rule.config.when == "read" for rule in self.rules)

    def stamp(self, source_id: UUID) -> str:
        """It is empty if there is nothing to agree on."""
        if self == TopicTerms():
            return ""
        digest = hashlib.sha256(source_id.bytes + json.encode(self, order="deterministic")).digest()
        return urlsafe_b64encode(digest).decode()[:STAMP_LENGTH]


def terms_of(
    name: str, rules: tuple[DataRule, ...], registry: Subjects, regions: tuple[str, ...]
) -> TopicTerms:
    """`name` is the topic's local name, and `rules` are those that cover it."""
    named = [f"{name}-key", f"{name}-value"]
    named += [subject for rule in rules for subject in getattr(rule.config, "subjects", ())]
    versions: dict[SubjectVersion, StoredSchema] = {}

    def add(subjects: Iterable[str]) -> None:
        for version in (each for subject in subjects for each in registry.versions(subject)):
            schema = registry.schema_of(version)
            for _, needed in registry.needs(schema.context, schema.references):
                versions.setdefault(needed, registry.schema_of(needed))
            versions.setdefault(version, schema)

    own = [in_context("", subject) for subject in named]
    add(own)
    if any(isinstance(rule.config, MaskField) and (rule.config.fields or rule.config.tags) for rule in rules):
        # Masks take names and tags from all versions of related subjects, and must do so at the target.
        referenced = {version.subject for version in versions}
        add(sorted((referenced | _record_subjects(registry, versions.values())).difference(own)))
    terms = TopicTerms(
        tuple(replace(rule, topics=(name,)) for rule in rules), tuple(versions.items()), (), regions
    )
    if not terms.masked:
        return terms
    sent = {schema.id for schema in versions.values() if not schema.context}
    others = ((key, digest) for key, digest in registry.digests() if key not in sent)
    return replace(terms, other_ids=tuple(sorted(others)))


def _record_subjects(registry: Subjects, schemas: Iterable[StoredSchema]) -> set[str]:
    """The subjects without a topic that also have one of these schemas. `TopicPlan.relatives` reads them."""
    users = {version.subject for each in schemas if each.type != "JSON" for version in registry.uses(each)}
    subjects = {subject for subject in users if not subject.endswith(("-value", "-key"))}
    return subjects if sum(len(registry.ids_of(each)) for each in subjects) <= RELATIVES_MAX else set()
