"""A sample value of an Avro schema, in the JSON that `values.encoded` takes."""

from __future__ import annotations

from base64 import b64encode
from contextlib import suppress
from typing import Any, Final

from rivven.schemas.avro import logical_types
from rivven.schemas.avro.model import AvroType
from rivven.schemas.avro.values import decoded, encoded
from rivven.schemas.sampling import SAMPLE_TIME, SAMPLE_UUID, NoSample, SampleBudget

_PLAIN: Final = {"null": None, "boolean": True, "int": 1, "long": 1, "float": 1.5, "double": 1.5}


def sample_of(root: AvroType) -> Any:
    """Returns a sample value of an Avro type. It is encoded and decoded again, which drops the names of union
    branches where the value needs none.
    """
    return decoded(root, encoded(root, _sample_value(root, "text", (), SampleBudget())))


def _sample_value(of: AvroType, name: str, within: tuple[AvroType, ...], budget: SampleBudget) -> Any:
    budget.spend(1 + of.size // 16)
    if of.kind == "record":
        if of in within:
            raise NoSample(f"the record {of.name} always contains itself")
        return {each.name: _sample_value(each.type, each.name, (*within, of), budget) for each in of.fields}
    generous = budget.allows_optional(len(within))
    if of.kind == "union":
        for branch in sorted(of.inner, key=lambda each: (each.kind == "null") == generous):
            with suppress(NoSample):
                value = _sample_value(branch, name, within, budget)
                return None if value is None else {branch.full_name: value}
        raise NoSample(f"no sample value can be generated for any branch of the union {name}")
    if of.inner:
        items = []
        with suppress(NoSample):
            items = [_sample_value(of.inner[0], name, within, budget)] if generous else []
        return items if of.kind == "array" else dict(zip(["key"], items, strict=False))
    return _sample_scalar(of, name)


def _sample_scalar(of: AvroType, name: str) -> Any:
    if logical_types.is_time(of):
        day, _, time = SAMPLE_TIME.partition("T")
        return day if of.logical == "date" else time if of.logical.startswith("time-") else SAMPLE_TIME
    if logical_types.is_decimal(of):
        return "0"
    if logical_types.is_binary_uuid(of) or (of.kind, of.logical) == ("string", "uuid"):
        return SAMPLE_UUID
    if of.kind in ("bytes", "fixed"):
        return b64encode(bytes(of.size)).decode()
    if of.kind == "enum":
        if not of.symbols:
            raise NoSample(f"the enum {of.name} has no symbol")
        return of.symbols[0]
    return _PLAIN.get(of.kind, name)
