"""Offers a bridge the schemas that are not part of a topic's policy. `schema_sync` is the other end.

A record may name any schema, and reading all records is too slow. So the source goes by subjects' names:

| subject, in any context                   | belongs to | is offered if the consent's user may read it, and |
|-------------------------------------------|------------|---------------------------------------------------|
| `TOPIC-key`, `TOPIC-value`                | `TOPIC`    | the consent covers that topic                     |
| `TOPIC-record`, while the topic exists    | `TOPIC`    | the consent covers that topic                     |
| any other, such as a record's name        | no topic   | no mirror's regions exclude the target            |

A subject comes with the versions that it references, which its readers may read in the registry too. Masks
take names and tags from related subjects. Under a mask, a subject is therefore offered only with all of them.

A target shows the *stamp* of the last listing that it has copied in each Fetch, and gets no records under an
older one. The stamp is the same for all consents, so a Fetch checks it without asking for any right.
"""

from __future__ import annotations

import asyncio
import hashlib
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final
from uuid import UUID

from msgspec import Struct, json

from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.regions import region_violation
from rivven.cluster.metadata.registry.index import GLOBAL_SCOPE, SubjectIndex
from rivven.cluster.metadata.registry.records import (
    StoredSchema,
    SubjectSettings,
    SubjectVersion,
    split_subject,
    topic_of_subject,
)
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.cluster.metadata.service import MetadataService
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import UnknownTopicOrPartition
from rivven.features.bridges.serving.topic_governance import (
    STAMP_LENGTH,
    TERMS_BYTES_MAX,
    has_field_mask,
    versions_with_references,
)
from rivven.rules.rule import RELATIVES_MAX
from rivven.types import Operation, ResourceType

SCHEMAS_KEY: Final = "rivven.bridge.schemas"
"""The config key of the `SchemaListing`, requested as `KEY=DIGEST`. The value is empty if the digest is that
of the present listing.
"""
SUBJECT_KEY: Final = "rivven.bridge.schemas.subject"
"""The config key of one subject's `SubjectVersions`, requested as `KEY=SUBJECT`. The value is empty if the
subject is not offered, or is larger than a policy may be.
"""

SCHEMA_STAMP_LENGTH: Final = STAMP_LENGTH - 1
"""This stamp comes last in a Fetch's `rack_id`, and its length tells it from those of policies."""

DIGEST_SHOWN: Final = 16

_OFFERS_KEPT: Final = 16

SubjectVersions = tuple[tuple[SubjectVersion, StoredSchema], ...]


class ListedVersion(Struct, frozen=True, array_like=True):
    version: int
    id: int
    guid: UUID
    digest: str
    """The first `DIGEST_SHOWN` characters of the schema's digest."""


class ListedSubject(Struct, frozen=True, omit_defaults=True):
    name: str
    versions: tuple[ListedVersion, ...]
    topic: str = ""
    """The topic that it is named after, if any."""
    relatives: str = ""
    """A digest of the versions of the subjects that come with it for the sake of masks, if any do."""
    deleted: tuple[int, ...] = ()
    """The numbers of its soft-deleted versions."""


class SchemaListing(Struct, frozen=True, omit_defaults=True):
    stamp: str = ""
    """Empty if the subjects are too many to list."""
    highest_ids: dict[str, int] = {}
    """By context, the highest id that the source has given out."""
    subjects: tuple[ListedSubject, ...] = ()
    withheld: dict[str, int] = {}
    """By topic, or "" for none: how many subjects are kept back because the consent's user may not read them
    or their relatives.
    """
    settings: tuple[SubjectSettings, ...] | None = None
    """Those of the registry, and of the contexts and subjects that the bridge may know. None if the source
    tells neither these nor its deletions.
    """


def listing_digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def is_in_policy(subject: str) -> bool:
    """Whether the subject travels in its topic's policy, whoever has consented."""
    return not split_subject(subject)[0] and topic_of_subject(subject) != subject


def owning_topic(subject: str, exists: Callable[[str], bool]) -> str:
    """Returns the topic that a subject is named after, or "". Of `a` and `a-b`, `a-b-c` belongs to `a-b`."""
    name = split_subject(subject)[1]
    if (topic := topic_of_subject(subject)) != name:
        return topic
    while name := name.rpartition("-")[0]:
        if exists(name):
            return name
    return ""


def related_subjects(registry: SubjectIndex, subject: str) -> list[str] | None:
    """Returns the subject, and those that it references or shares a schema with, directly or not. Returns
    None if the others have more versions than a mask follows.
    """
    found, known, count = [subject], {subject}, 0
    visited: set[StoredSchema] = set()
    for name in found:  # The list grows meanwhile.
        for version in registry.versions(name):
            if (schema := registry.schema_of(version)) in visited:
                continue
            visited.add(schema)
            near = [each for _, each in registry.needs(schema.context, schema.references)]
            near += registry.uses(schema) if schema.type != "JSON" else []
            for other in (each.subject for each in near):
                if other not in known:
                    known.add(other)
                    found.append(other)
                    count += len(registry.subjects[other])
                if count > RELATIVES_MAX:
                    return None
    return found


@dataclass(frozen=True)
class _Offer:
    """What one login is offered, while `basis` stays the same."""

    basis: tuple[int, int]
    text: str
    subjects: dict[str, list[str]]
    """Each offered subject, with all subjects that are sent for it."""


class ServedSchemas:
    """Answers the requests for `SCHEMAS_KEY` and `SUBJECT_KEY`. Methods raise RivvenError."""

    def __init__(self, metadata: MetadataService) -> None:
        self._metadata = metadata
        self._offers: dict[object, _Offer] = {}
        self._stamps: dict[str, tuple[Subjects, int, str]] = {}

    def forget(self) -> None:
        self._offers.clear()
        self._stamps.clear()

    def stamp(self, realm: str) -> str:
        """Returns a digest of a namespace's schema versions, except those that policies carry."""
        registry, known = self._registry(realm), self._stamps.get(realm)
        if known is None or known[:2] != (registry, registry.version):
            subjects = [each for each in registry.subjects if not is_in_policy(each)]
            stamp = _digest_versions(registry, subjects)[:SCHEMA_STAMP_LENGTH]
            known = self._stamps[realm] = registry, registry.version, stamp
        return known[2]

    def _registry(self, realm: str) -> Subjects:
        image = self._metadata.image
        if realm and realm not in image.realms.images:
            raise UnknownTopicOrPartition
        return (image.realms.images[realm] if realm else image).of(Subjects)

    async def answer(self, context: RequestContext, realm: str, region: str, asked: str) -> str:
        """Returns the value of the config key `asked`, for a bridge that is admitted already."""
        key, _, argument = asked.partition("=")
        offer = await self._offer(context, realm, region)
        if key != SUBJECT_KEY:
            return "" if argument == listing_digest(offer.text) else offer.text
        if argument not in offer.subjects:
            return ""
        versions = versions_with_references(self._registry(realm), offer.subjects[argument])
        if sum(len(schema.text) for schema in versions.values()) > TERMS_BYTES_MAX:
            return ""
        encoded = json.encode(tuple(versions.items()))
        return encoded.decode() if len(encoded) <= TERMS_BYTES_MAX else ""

    async def _offer(self, context: RequestContext, realm: str, region: str) -> _Offer:
        assert context.subject is not None
        image, login = self._metadata.image, (realm, region, context.subject.session_key)
        basis, known = (image.version, context.access.version), self._offers.get(login)
        if known is None or known.basis != basis:
            # The stamp is taken first. If the registry changes meanwhile, the listing is newer, never older.
            stamp = self.stamp(realm)
            chooser = _SubjectChooser(context, image, self._registry(realm), region)
            listing = await chooser.list_subjects(stamp)
            encoded = json.encode(listing, order="deterministic")
            if len(encoded) > TERMS_BYTES_MAX:
                encoded = json.encode(SchemaListing(highest_ids=listing.highest_ids))
            if login not in self._offers and len(self._offers) >= _OFFERS_KEPT:
                del self._offers[next(iter(self._offers))]
            known = self._offers[login] = _Offer(basis, encoded.decode(), chooser.offered)
        return known


class _SubjectChooser:
    """Decides which subjects one bridge is offered."""

    def __init__(
        self, context: RequestContext, image: MetadataImage, registry: Subjects, region: str
    ) -> None:
        self._context = context
        self._owner = context.access.of_owner()
        self._image = image
        self._registry = registry
        self._region = region
        self.offered: dict[str, list[str]] = {}

    async def list_subjects(self, stamp: str) -> SchemaListing:
        registry = self._registry
        if not (registry.subjects or registry.settings):
            return SchemaListing(stamp, dict(registry.last_ids), settings=())
        masked, may_share = await self._survey_topics()
        listed, withheld = [], dict[str, int]()
        shown_contexts, hidden_contexts = {""}, set[str]()
        async for subject in iterate_with_pauses(sorted(registry.subjects), 16):
            readable = self._may_read(subject)
            (shown_contexts if readable else hidden_contexts).add(split_subject(subject)[0])
            topic = self._owning_topic(subject)
            if topic and not self._covers(self._stored(topic)):
                continue
            family: list[str] | None = [subject]
            if masked:
                family = related_subjects(registry, subject)
                await asyncio.sleep(0)  # That may have visited a thousand versions.
            if readable and family and all(map(self._may_read, family[1:])) and (topic or may_share):
                self.offered[subject] = family
                listed.append(_list_subject(registry, topic, family))
            elif not is_in_policy(subject):
                withheld[topic] = withheld.get(topic, 0) + 1
        hidden_contexts -= shown_contexts
        highest = {name: last for name, last in registry.last_ids.items() if name not in hidden_contexts}
        settings = [
            each
            async for _, each in iterate_with_pauses(sorted(registry.settings.items()), 16)
            if self._shows_settings(each.scope, shown_contexts, may_share=may_share)
        ]
        return SchemaListing(stamp, highest, tuple(listed), withheld, tuple(settings))

    def _shows_settings(self, scope: str, shown_contexts: set[str], *, may_share: bool) -> bool:
        context, name = split_subject(scope)
        if not name:
            return scope == GLOBAL_SCOPE or context in shown_contexts
        topic = self._owning_topic(scope)
        return self._may_read(scope) and (self._covers(self._stored(topic)) if topic else may_share)

    def _owning_topic(self, subject: str) -> str:
        return owning_topic(subject, lambda name: self._stored(name) in self._image.topics)

    async def _survey_topics(self) -> tuple[bool, bool]:
        """Returns whether a topic of the consent has a mask on fields, and whether the target may have the
        subjects that belong to no topic. Those may have come with any mirror of this namespace.
        """
        masked, may_share = False, True
        async for stored in iterate_with_pauses(list(self._image.topics), 256):
            if self._context.names.owns(stored):
                may_share = may_share and self._may_leave(stored)
                if has_field_mask(self._image.rules_covering(stored)):
                    masked = masked or self._covers(stored)
        return masked, may_share

    def _stored(self, name: str) -> str:
        translation = self._context.translation
        return name if translation is None else translation.stored(name)

    def _may_read(self, subject: str) -> bool:
        """Whether the registry shows the subject to the user who has consented."""
        return self._owner.sees(
            Operation.DESCRIBE, ResourceType.TOPIC, self._stored(topic_of_subject(subject))
        )

    def _covers(self, stored: str) -> bool:
        return self._context.access.sees(Operation.READ, ResourceType.TOPIC, stored) and self._may_leave(
            stored
        )

    def _may_leave(self, stored: str) -> bool:
        """Whether the regions that a mirror has inherited, if any, include the target's."""
        topic = self._image.topics.get(stored)
        inherited = None if topic is None else self._image.inherited.get(topic.topic_id)
        return not (inherited and inherited.regions and region_violation(self._region, inherited.regions, ""))


def _list_subject(registry: SubjectIndex, topic: str, family: list[str]) -> ListedSubject:
    subject, *relatives = family
    schemas = ((each.version, registry.schema_of(each)) for each in registry.versions(subject))
    versions = tuple(
        ListedVersion(number, schema.id, schema.guid, schema.digest[:DIGEST_SHOWN])
        for number, schema in schemas
    )
    digest = _digest_versions(registry, relatives)[:DIGEST_SHOWN] if relatives else ""
    deleted = tuple(each.version for each in registry.versions(subject) if each.deleted)
    return ListedSubject(subject, versions, topic, digest, deleted)


def _digest_versions(registry: SubjectIndex, subjects: Iterable[str]) -> str:
    versions = [
        (subject, each.version, registry.schema_of(each).digest)
        for subject in sorted(subjects)
        for each in registry.versions(subject)
    ]
    return urlsafe_b64encode(hashlib.sha256(json.encode(versions)).digest()).decode()
