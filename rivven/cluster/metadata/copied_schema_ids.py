"""Decides whose schema an id means in a namespace that imports topics. Pure.

A transform, a queue or an application may copy imported records into the importer's own topics, where they
keep the owner's schema ids. New ids differ between namespaces. But up to 0.10.0 every namespace counted from
1, and `IMPORT` and bridges keep their sources' ids. So the first row that has a schema with the id decides:

| who has the id                                                                       |
|--------------------------------------------------------------------------------------|
| the topic's own subjects                                                             |
| the topics that feed it: the inputs of transforms, and NAME for `dlq.NAME`           |
| a record type of the namespace (see `id_resolution`)                                 |
| any other subject of the namespace, and any import                                   |

If the schemas of that row differ, the id is in doubt, and nobody gets one.
"""

from __future__ import annotations

from rivven.cluster.metadata.data_rules import dead_letter_origins
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.registry.id_resolution import IdResolver, Resolution, resolve_among
from rivven.cluster.metadata.registry.records import StoredSchema
from rivven.cluster.metadata.registry.subjects import NAMESPACE_IDS, Subjects
from rivven.cluster.metadata.tenants.topic_sharing import Sharing, export_granting_read
from rivven.cluster.metadata.transforms import Transforms
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix


def resolve_with_imports(
    image: MetadataImage, topic: str, resolver: IdResolver, schema_id: int, own: StoredSchema | None
) -> Resolution:
    """Resolves an id in the stored `topic`. `own` is what the topic's `resolver` has found for it."""
    names = image.translation_for(topic)
    if not names.aliases or (own is not None and resolver.is_own(own)):
        return Resolution(own)
    realm = realm_of(topic)
    namespace = image.realms.images[realm]
    readable = {stored for stored in names.aliases if export_granting_read(image, realm, stored)}
    found: list[StoredSchema] = []
    for feeder in _feeders(namespace.of(Transforms), strip_namespace_prefix(topic)):
        if (stored := names.stored_topic(feeder)) in readable:
            found += _schemas_of_import(image, stored, schema_id)
        elif stored in names.aliases:
            if schema_id not in NAMESPACE_IDS:  # Without an export, nobody may ask whether the owner has it.
                return Resolution(None, own is not None)
        elif own is not None and IdResolver(namespace.of(Subjects), feeder).is_own(own):
            found.append(own)
    if found:
        return resolve_among(found)
    if own is not None and resolver.is_record_type(own):
        return Resolution(own)
    found = [each for stored in sorted(readable) for each in _schemas_of_import(image, stored, schema_id)]
    return resolve_among(found if own is None else [own, *found])


def imports_version(image: MetadataImage, topic: str) -> tuple[object, ...]:
    """A cache key for what `resolve_with_imports` reads, apart from the topic's own registry."""
    if not realm_of(topic) or not (aliases := image.translation_for(topic).aliases):
        return ()
    realms = image.realms
    namespace = realms.images[realm_of(topic)]
    of_owners = [
        (realms.state_of(name), owner.of(Sharing).version, owner.of(Subjects).version)
        for name in dict.fromkeys(map(realm_of, aliases))
        if (owner := realms.images.get(name)) is not None
    ]
    return namespace.of(Sharing).version, namespace.of(Transforms).version, *of_owners


def _feeders(transforms: Transforms, topic: str) -> set[str]:
    """Returns the topics whose records are known to reach this one, also by way of others."""
    inputs: dict[str | None, set[str]] = {}
    for transform in transforms.by_name.values():
        for deployed in filter(None, (transform.current, transform.fallback)):
            for target in (*deployed.deployment.outputs, deployed.deployment.dead_letter):
                inputs.setdefault(target, set()).add(deployed.deployment.input)
    found, waiting = set[str](), [topic]
    while waiting:
        target = waiting.pop()
        new = {*inputs.get(target, ()), *dead_letter_origins(target)} - found
        found |= new
        waiting += new
    return found


def _schemas_of_import(image: MetadataImage, stored: str, schema_id: int) -> list[StoredSchema]:
    """Returns the schema with this id among those of an imported topic's key and value, if there is one."""
    registry, name = image.realms.images[realm_of(stored)].of(Subjects), strip_namespace_prefix(stored)
    schema = registry.by_id(schema_id)
    subjects = {use.subject for use in registry.uses(schema)} if schema else set()
    return [schema] if schema and subjects & {f"{name}-key", f"{name}-value"} else []
