"""The schemas that the engine has been given, and the ids by which records name them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from rivven.rules.rule import ID_IN_DOUBT, Relatives
from rivven.rules.walker import NESTING_MAX, NotUnderstood
from rivven.schemas.shape import Shape

if TYPE_CHECKING:
    from mypy_extensions import i64

STRANGE_IDS_MAX: Final = 64
"""The most unknown schema ids that are looked up for one batch. Any payload that begins with a zero byte
looks like an id.

Limit (Data rules): unknown schema ids looked up for one batch. Refusal: `INVALID_RECORD` (87); on read the
record is withheld.
"""

_REMEMBERED_UNKNOWN_MAX: Final = 4096
_WITH_ID: Final = 0
_WITH_GUID: Final = 1
_FIRST_MESSAGE: Final = (0,)


class SchemaInDoubt(NotUnderstood):
    """A payload may have been written with either of two schemas, so no mask knows its fields."""


class KnownSchema:
    def __init__(self, schema_id: int, shape: Shape, relatives: Relatives) -> None:
        self.id = schema_id
        self.relatives = relatives
        self.shape = shape
        self.has_indexes = shape.type == "PROTOBUF"


class SchemaCatalog:
    def __init__(self, listed: frozenset[int]) -> None:
        self._listed = set(listed)
        self._known: dict[int | bytes, KnownSchema] = {}
        self._unknown: dict[int | bytes, bool] = {}
        """The ids without a schema, each with whether that is because it is in doubt."""
        self._strange: set[int | bytes] = set()
        self.lacking: set[int | bytes] = set()
        """The schema ids that were needed but not yet supplied. While there are any, the engine discards its
        results.
        """

    def supply(self, named: int | bytes, schema_id: int, shape: Shape | None, relatives: Relatives) -> None:
        if shape is None:
            self._unknown[named] = schema_id == ID_IN_DOUBT
        else:
            self._known[named] = self._known.get(schema_id) or KnownSchema(schema_id, shape, relatives)
            self._known[schema_id] = self._known[named]

    def forget_unknown(self) -> None:
        self._unknown.clear()

    def begin_batch(self) -> None:
        self._strange.clear()

    def end_call(self) -> None:
        if len(self._unknown) > _REMEMBERED_UNKNOWN_MAX:
            self._unknown.clear()

    def find(self, named: int | bytes) -> KnownSchema | None:
        known = self._known.get(named)
        if known is None and (named in self._listed or len(self._strange) < STRANGE_IDS_MAX):
            self._strange.add(named)
            if named not in self._unknown:
                self.lacking.add(named)
        return known

    def failure_of(self, named: int | bytes) -> NotUnderstood:
        """Returns why `find` has found no schema."""
        if self._unknown.get(named, False):
            return SchemaInDoubt(
                "its schema id means different schemas in several contexts;"
                " list the context that is meant in the rule's subjects, such as :.: for the default one"
            )
        return NotUnderstood("its schema id is not in the registry")

    def earlier_shapes(self, schema: KnownSchema, subjects: Iterable[tuple[int, ...]]) -> list[Shape]:
        """Returns the shapes of a schema's earlier versions. `subjects` has the ids of each subject in order.
        Raises NotUnderstood.
        """
        ids: set[int] = set()
        for versions in [*subjects, schema.relatives.siblings]:
            if schema.id in versions:
                ids.update(versions[: versions.index(schema.id)])
        shapes = self.shapes(sorted(ids))
        if len(shapes) != len(ids):
            raise NotUnderstood("one of the versions of the record's schema cannot be read")
        return shapes

    def shapes(self, ids: Sequence[int]) -> list[Shape]:
        """Returns the `Shape` (field structure) of each of these schema ids, omitting the schemas that have
        not been supplied.
        """
        self._listed.update(ids)
        found = [self.find(each) for each in ids]
        return [each.shape for each in found if each is not None]


def id_size(data: bytes, start: i64, end: i64) -> i64:
    """Returns the length of the schema id or GUID at `start`, including the magic byte, or 0 if there is
    none.
    """
    if end - start < 5:
        return 0
    magic: i64 = data[start]
    if magic == _WITH_ID:
        return 5
    return 17 if magic == _WITH_GUID and end - start >= 17 else 0


def read_schema_id(data: bytes, start: i64, size: i64) -> int | bytes:
    if size == 5:
        return data[start + 1] << 24 | data[start + 2] << 16 | data[start + 3] << 8 | data[start + 4]
    return data[start + 1 : start + size]


class MessageIndexes:
    """Reads the message indexes that follow the schema id of a Protobuf payload and select its
    message type."""

    def __init__(self) -> None:
        self.end: i64 = 0

    def read(self, data: bytes, start: i64, end: i64) -> tuple[int, ...]:
        self.end = start
        count = self._read_varint(data, end)
        if count == 0:
            return _FIRST_MESSAGE
        if count > NESTING_MAX:
            raise NotUnderstood("the Protobuf message indexes are malformed")
        return tuple([int(self._read_varint(data, end)) for _ in range(count)])

    def _read_varint(self, data: bytes, end: i64) -> i64:
        number: i64 = 0
        shift: i64 = 0
        while self.end < end and shift < 28:
            byte: i64 = data[self.end]
            self.end += 1
            number |= (byte & 127) << shift
            if byte < 128:
                if number & 1:
                    break
                return number >> 1
            shift += 7
        raise NotUnderstood("the Protobuf message indexes are malformed")
