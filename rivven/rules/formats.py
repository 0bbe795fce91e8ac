"""Chooses the walker and the validator for a schema's type."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from rivven.rules.field_selection import Spot
from rivven.rules.walk_avro import AvroWalker
from rivven.rules.walk_json import JsonTexts, JsonWalker
from rivven.rules.walk_protobuf import ProtobufWalker
from rivven.rules.walker import Walker
from rivven.schemas.shape import Shape


def walker_of(
    shape: Shape, root: Spot, masking: bool, keys: bool, texts: JsonTexts, earlier: Sequence[Shape] = ()
) -> Walker:
    """Returns the walker of a schema. Only Protobuf needs the `earlier` versions."""
    if shape.type == "AVRO":
        return AvroWalker(shape, root, masking, keys, texts)
    if shape.type == "PROTOBUF":
        return ProtobufWalker(shape, root, masking, keys, texts, earlier)
    return JsonWalker(root, texts)


def checker_of(shape: Shape) -> Callable[[bytes], None]:
    """Returns a function that raises NotUnderstood for JSON that violates the schema. Only worker processes
    import the validator library.
    """
    from rivven.rules.check_json import JsonChecker

    return JsonChecker(shape).check
