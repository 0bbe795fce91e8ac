"""Finds payloads that name one schema in a header, and fit another by their first bytes.

A program that serializes a record anew and copies its headers leaves such a payload. Some consumers go by the
header and others by the prefix, so a mask cannot know the fields' names. The bytes alone prove nothing: an
Avro record with four empty fields begins like a prefix too.
"""

from __future__ import annotations

from rivven.rules.field_selection import Selection
from rivven.rules.formats import walker_of
from rivven.rules.masks import Growth
from rivven.rules.schema_catalog import MessageIndexes, SchemaCatalog, id_size, read_schema_id
from rivven.rules.walk_json import JsonTexts
from rivven.rules.walker import NotUnderstood, Walker


class PrefixReadings:
    def __init__(self, catalog: SchemaCatalog, ids: frozenset[int]) -> None:
        """`ids` are those of the masks' subjects. Any other number is taken for a coincidence."""
        self._ids = ids
        self._catalog = catalog
        self._walkers: dict[int, Walker] = {}
        self._indexes = MessageIndexes()

    def fits(self, data: bytes, start: int, end: int) -> bool:
        """Whether the payload begins with one of the ids, and the rest fits that schema."""
        size = id_size(data, start, end)
        named = read_schema_id(data, start, size) if size else -1
        schema = self._catalog.find(named) if named in self._ids else None
        if schema is None:
            return False
        if schema.id not in self._walkers:
            texts = JsonTexts(Growth())
            self._walkers[schema.id] = walker_of(schema.shape, Selection().root, False, False, texts)
        start += size
        path: tuple[int, ...] = ()
        try:
            if schema.has_indexes:
                path = self._indexes.read(data, start, end)
                start = self._indexes.end
            self._walkers[schema.id].walk(data, start, end, path, None)
        except NotUnderstood:
            return False
        return True
