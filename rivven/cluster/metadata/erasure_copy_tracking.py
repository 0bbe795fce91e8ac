"""Notes in an erasure order what has to be searched again, because it was copied to meanwhile. Pure.

A *copier* goes on copying records while an order is open: a transform, a bridge that reads from this cluster
with a consent, a bridge that fills a mirror here, or a namespace that imports a topic. The order's caveats
get one note for each, and never lose one.

The present copiers are noted when the order is placed, just before any copier is changed or removed, and when
the order completes. So one that existed only during a part of the wait is noted too. The node that takes the
request notes the first ones.

A note rewrites the whole order, and the rewrites before a change share that change's commit, whose size is
limited. So an order that is placed while very many records wait is *unwatched*: it gets notes only when it is
placed and when it completes, and says so.

A note names only things of the order's own namespace, and only if the requester may list them all.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from rivven.cluster.metadata.erasure_orders import ErasedTopic, ErasureOrder, ErasureOrders
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.tenants.realms import RealmEvent
from rivven.cluster.metadata.tenants.topic_sharing import ExportDropped, Sharing
from rivven.cluster.metadata.token_records import Token, TokensForgotten
from rivven.cluster.metadata.tokens import Tokens
from rivven.cluster.metadata.transforms import Transform, TransformDropped, Transforms
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix, tenant_of
from rivven_shared.erasure_caveats import OrderCaveats

NAMED_COPIERS = 100
"""How many notes an order gets. One more then says that the list is not complete."""

TOO_MANY = "the outputs of all further transforms, and the mirrors of all further bridges: too many to name"

WATCHED_RECORDS = 250_000
"""An order is unwatched if its tenant's open orders then weigh more than this
(`erasure_rules.order_record_count`). A record takes 22 bytes in a commit, which may have 15 MiB.
"""

UNWATCHED = (
    "the copies of any transform, bridge or export that existed only for a part of the wait: too many records"
    " waited for their erasure to keep track of those"
)

_ASK = "an administrator can name them"


class _Output(NamedTuple):
    transform: str
    topic: str


@dataclass(frozen=True, slots=True)
class _Copiers:
    """The transforms, consents and exports of one namespace, or of the root."""

    outputs: dict[str, list[_Output]]
    """What the transforms write to, by their input topic."""
    consents: list[Token]
    exported: set[UUID]
    """The ids of the topics that other namespaces may import."""
    _consents_by_topic: dict[str, list[Token]] = field(default_factory=dict)

    def consents_for(self, topic: str) -> list[Token]:
        """Returns the consents that cover a topic. Their patterns are compared once for all orders."""
        if topic not in self._consents_by_topic:
            self._consents_by_topic[topic] = [
                each
                for each in self.consents
                if each.consent and any(fnmatchcase(topic, pattern) for pattern in each.consent.topics)
            ]
        return self._consents_by_topic[topic]


class CopierSurvey:
    """The copiers at one moment. It looks each namespace up once, however many orders it is asked about."""

    def __init__(self, image: MetadataImage) -> None:
        self._image = image
        self._by_realm: dict[str, _Copiers] = {}

    def noted(self, order: ErasureOrder) -> ErasureOrder:
        """Returns the order with notes of its present copiers, or the same object if none is new."""
        realm = realm_of(order.prefix)
        if realm not in self._by_realm:
            self._by_realm[realm] = _find_realm_copiers(self._image, realm)
        return _with_copier_notes(order, self._by_realm[realm], self._image)


def mark_unwatched(order: ErasureOrder) -> ErasureOrder:
    """Returns the order with the note that makes it unwatched."""
    caveats = OrderCaveats.from_sentences(order.copies)
    caveats.search_again.append(UNWATCHED)
    return replace(order, copies=caveats.sentences())


def note_ending_copiers(events: Iterable[Any], image: MetadataImage) -> Iterator[ErasureOrder]:
    """Yields the watched orders that gain a note, if `events` are about to change or remove a copier."""
    tenants = set()
    for event in events:
        realm, inner = (event.realm, event.event) if isinstance(event, RealmEvent) else ("", event)
        if _may_end_a_copier(inner, realm, image):
            tenants.add(tenant_of(realm))
    if not tenants:
        return
    survey = CopierSurvey(image)
    for order in image.of(ErasureOrders).in_state("waiting", "running"):
        if tenant_of(realm_of(order.prefix)) not in tenants:
            continue
        if UNWATCHED in OrderCaveats.from_sentences(order.copies).search_again:
            continue
        if (noted := survey.noted(order)) is not order:
            yield noted


def _may_end_a_copier(event: Any, realm: str, image: MetadataImage) -> bool:
    """Whether the metadata may no longer show a copier after this event.

    A revoked consent stays until it is forgotten, and a mirror is one from its creation.
    """
    if isinstance(event, Transform):  # Most of these only report a new state.
        owner = image.realms.images[realm] if realm else image
        former = owner.of(Transforms).by_name.get(event.name)
        return former is not None and former.current.deployment != event.current.deployment
    return isinstance(event, TransformDropped | TokensForgotten | ExportDropped)


def _find_realm_copiers(image: MetadataImage, realm: str) -> _Copiers:
    if not realm:
        transforms, tokens, number, exported = image.of(Transforms), image.of(Tokens), 0, set()
    elif (namespace := image.realms.namespaces.get(realm)) is not None:
        transforms = image.realms.images[realm].of(Transforms)
        tokens = image.realms.images[tenant_of(realm)].of(Tokens)
        number = namespace.number
        exported = {topic_id for topic_id, _ in image.realms.images[realm].of(Sharing).exports}
    else:
        return _Copiers({}, [], set())
    outputs: dict[str, list[_Output]] = {}
    for each in (transform.current.deployment for transform in transforms.by_name.values()):
        written = filter(None, (*each.outputs, each.dead_letter))
        outputs.setdefault(each.input, []).extend(_Output(each.name, topic) for topic in written)
    # A tenant holds the tokens of all its namespaces.
    own = (each for each in tokens if (each.namespace, each.namespace_number) == (realm, number))
    return _Copiers(outputs, [each for each in own if each.consent], exported)


def _with_copier_notes(order: ErasureOrder, copiers: _Copiers, image: MetadataImage) -> ErasureOrder:
    if _has_new_owner(order, image):
        return order
    caveats = OrderCaveats.from_sentences(order.copies)
    notes = dict.fromkeys(caveats.search_again)
    for note in _copier_notes(order, copiers, image, named=caveats.names_copiers):
        if note not in notes and len(notes) >= NAMED_COPIERS:
            notes[TOO_MANY] = None
            break
        notes[note] = None
    if len(notes) == len(caveats.search_again):
        return order
    caveats.search_again = list(notes)
    return replace(order, copies=caveats.sentences())


def _has_new_owner(order: ErasureOrder, image: MetadataImage) -> bool:
    """Whether the order's namespace was deleted, and another one has got its name."""
    namespace = image.realms.namespaces.get(realm_of(order.prefix))
    return namespace is not None and namespace.prefix != order.prefix


def _copier_notes(
    order: ErasureOrder, copiers: _Copiers, image: MetadataImage, *, named: bool
) -> Iterator[str]:
    """Yields a note for each copier of the order's topics, and for each copier of their copies."""
    searched = {strip_namespace_prefix(topic.name) for topic in order.topics}
    # For each topic that may have the records: one of the order's topics that they come from.
    origins: dict[str, str] = {}
    for topic in order.topics:
        name = strip_namespace_prefix(topic.name)
        if topic.topic_id in image.mirrors:
            yield f"the mirror {name}, from where the search ended: its bridge goes on copying to it"
        if topic.topic_id in copiers.exported:
            yield f"whatever the namespaces that import {name} have copied from it, from the beginning"
        origins |= dict.fromkeys(_topic_names_since_order(topic, order, image), name)
    reached = list(origins)
    for source in reached:  # It grows by the outputs, which may be copied again.
        origin = origins[source]
        for transform, output in copiers.outputs.get(source, ()):
            if output not in origins:
                origins[output] = origin
                reached.append(output)
            if named:
                start = "where the search ended" if output in searched else "its beginning"
                yield f"the topic {output}, from {start}: the transform {transform} writes to it"
            else:
                yield f"the outputs of the transforms that read {origin}; {_ASK}"
        for token in copiers.consents_for(source):
            if token.consent is None or token.ended_at_ms() <= order.requested_ms:
                continue
            if named:
                cluster = f"the cluster of the bridge {token.consent.name}"
                yield f"the mirror of {source}, from its beginning, in {cluster}"
            else:
                yield f"the mirrors with records of {origin} in other clusters; {_ASK}"


def _topic_names_since_order(topic: ErasedTopic, order: ErasureOrder, image: MetadataImage) -> list[str]:
    """Returns the names that a topic has had since the order. Transforms and consents go by name."""
    names = [topic.name]
    if (present := image.topics_by_id.get(topic.topic_id)) is not None:
        names += [each.name for each in present.former if each.until_ms >= order.requested_ms]
        if present.kept is None:
            names.append(present.name)
    return list(dict.fromkeys(map(strip_namespace_prefix, names)))
