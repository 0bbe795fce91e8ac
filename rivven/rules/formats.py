"""Chooses the walker and the validator for a schema's type."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from rivven.rules.field_selection import Spot
from rivven.rules.walk_avro import AvroWalker
from rivven.rules.walk_json import DECIMAL_ZERO, Guide, JsonTexts, JsonWalker
from rivven.rules.walk_protobuf import ProtobufWalker
from rivven.rules.walker import Walker
from rivven.schemas.shape import Shape
from rivven.schemas.tag_paths import ANY_NAME


def walker_of(
    shape: Shape, root: Spot, masking: bool, keys: bool, texts: JsonTexts, earlier: Sequence[Shape] = ()
) -> Walker:
    """Returns the walker of a schema. Only Protobuf needs the `earlier` versions."""
    if shape.type == "AVRO":
        return AvroWalker(shape, root, masking, keys, texts)
    if shape.type == "PROTOBUF":
        return ProtobufWalker(shape, root, masking, keys, texts, earlier)
    # A key's decimal stays a token, because a zero would make keys equal.
    has_zeros = masking and not keys and shape.decimals
    return JsonWalker(root, texts, _guide_to_decimals(shape.decimals) if has_zeros else None)


def _guide_to_decimals(paths: Sequence[Sequence[str]]) -> Guide:
    root = Guide()
    for path in paths:
        guide = root
        for step in path:
            if step == ANY_NAME:
                guide.others = guide.others or Guide()
                guide.items = [guide.others]
                guide = guide.others
            else:
                guide = guide.members.setdefault(step.encode(errors="replace"), Guide())
        guide.base64_zero = DECIMAL_ZERO
    return root


def checker_of(shape: Shape) -> Callable[[bytes], None]:
    """Returns a function that raises NotUnderstood for JSON that violates the schema. Only worker processes
    import the validator library.
    """
    from rivven.rules.check_json import JsonChecker

    return JsonChecker(shape).check
