"""The shape of a registered schema with its `metadata.tags`. It imports libraries, so workers run it."""

from __future__ import annotations

import json

from rivven.schemas.schema import JSON, SchemaSource, format_of
from rivven.schemas.shape import Shape


def shape_with_metadata(source: SchemaSource, metadata: str) -> Shape:
    """Returns a schema's `Shape` (the form that data rules read), including the field tags in `metadata`,
    which is JSON or "". Raises InvalidSchema, MissingExtra.
    """
    shape = format_of(source.type).shape(source)
    tags = json.loads(metadata or "{}").get("tags") or {}
    if tags and source.type == JSON:
        from rivven.schemas.json.documents import SchemaDocuments
        from rivven.schemas.json.tags import paths_as_fields

        tags = paths_as_fields(SchemaDocuments(source), tags)
    return shape._replace(tag_paths=tuple((path, tuple(sorted(tags[path]))) for path in sorted(tags)))
