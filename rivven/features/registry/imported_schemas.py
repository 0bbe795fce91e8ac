"""The schemas of another namespace that an imported topic makes visible. No I/O.

They form a separate registry, so their ids never collide with the importer's. It has the topic's key and
value subjects under the alias. Referenced versions are in contexts named after the import.
"""

from __future__ import annotations

from msgspec.structs import replace

from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import SubjectVersion, in_context, split_subject

IMPORTED = ".imported."
"""The prefix of an import's schema contexts. The alias follows, and for references `~` and their context."""

PARTS = ("key", "value")


def imported_index(exporter: SubjectIndex, topic: str, alias: str) -> SubjectIndex:
    """Builds the registry of an imported topic. `topic` is the topic's name in the exporting namespace."""
    index, waiting = SubjectIndex(), list[tuple[SubjectVersion, str]]()
    for part in PARTS:
        waiting += [(version, f"{alias}-{part}") for version in exporter.versions(f"{topic}-{part}")]
    while waiting:
        version, subject = waiting.pop()
        if version.version in index.subjects.get(subject, ()):
            continue
        schema, context = exporter.schema_of(version), split_subject(subject)[0]
        if index.by_id(schema.id, context) is None:
            references = []
            for reference in schema.references:
                within, name = split_subject(in_context(schema.context, reference.subject))
                references.append(replace(reference, subject=f":{IMPORTED}{alias}~{within}:{name}"))
                if target := exporter.referenced(schema.context, reference):
                    waiting.append((target, references[-1].subject))
            index.apply(replace(schema, context=context, references=tuple(references)), 0)
        index.apply(replace(version, subject=subject), 0)
    return index
