"""The text of a schema as Java's Avro prints it, which is what Confluent's registry returns."""

from __future__ import annotations

import json
from collections.abc import Container
from typing import Any

from rivven.schemas.avro.model import NAMED, TOO_DEEP, AvroField, AvroType, split_name
from rivven.schemas.schema import NESTING_MAX, InvalidSchema


def text_of(root: AvroType, known: Container[str] = (), normalize: bool = False) -> str:
    """Print a schema, with `known` types by name only. `normalize` sorts properties, aliases and keys."""
    printed = _AvroPrinter(known, normalize).type(root, "", 0)
    try:
        text = json.dumps(printed, separators=(",", ":"), ensure_ascii=False, allow_nan=False)
        text.encode()
    except ValueError:
        raise InvalidSchema(
            "the schema has a number that is too large, or half a character (an unpaired surrogate)"
        ) from None
    return text


def _relative_name(full_name: str, space: str) -> str:
    own, short = split_name(full_name, "")
    return short if own == space else full_name


class _AvroPrinter:
    def __init__(self, known: Container[str], normalize: bool) -> None:
        self._known = known
        self._printed: set[str] = set()
        self._normalize = normalize

    def type(self, of: AvroType, space: str, depth: int) -> Any:
        """Returns the JSON form of a type. A named type is defined once, and referred to by name
        afterwards."""
        if of.kind == "union":
            return [self.type(branch, space, depth) for branch in of.inner]
        if of.kind in NAMED and (of.full_name in self._printed or of.full_name in self._known):
            # Inside a namespace, a bare name would mean the type of that namespace. A leading dot selects the
            # type that has none.
            namesake = f"{space}.{of.name}"
            is_hidden = not of.space and (namesake in self._printed or namesake in self._known)
            return f".{of.name}" if is_hidden else _relative_name(of.full_name, space)
        if depth >= NESTING_MAX and of.kind in ("record", "array", "map"):
            raise InvalidSchema(TOO_DEEP)
        if of.kind in NAMED:
            return self._print_named_type(of, space, depth)
        printed: dict[str, Any] = {"type": of.kind}
        if of.inner:
            printed["items" if of.kind == "array" else "values"] = self.type(of.inner[0], space, depth + 1)
        printed |= self._normalize_value(of.properties)
        return printed if len(printed) > 1 else of.kind

    def _print_named_type(self, of: AvroType, space: str, depth: int) -> dict[str, Any]:
        self._printed.add(of.full_name)
        printed: dict[str, Any] = {"type": of.declared["type"], "name": of.name}
        if of.space != space:
            printed["namespace"] = of.space
        if isinstance(of.declared.get("doc"), str):
            printed["doc"] = of.declared["doc"]
        if of.kind == "record":
            printed["fields"] = [self._print_field(each, of.space, depth + 1) for each in of.fields]
        elif of.kind == "fixed":
            printed["size"] = of.size
        else:
            printed["symbols"] = of.symbols
            if isinstance(of.declared.get("default"), str):
                printed["default"] = of.declared["default"]
        printed |= self._normalize_value(of.properties)
        if of.aliases:
            # Without its dot, an alias that has no namespace would be read as one in the type's.
            full = [
                alias if "." in alias or not of.space else f".{alias}"
                for alias in self._sort_if_normalizing(of.aliases)
            ]
            printed["aliases"] = [_relative_name(alias, of.space) for alias in full]
        return printed

    def _print_field(self, of: AvroField, space: str, depth: int) -> dict[str, Any]:
        printed: dict[str, Any] = {"name": of.name, "type": self.type(of.type, space, depth)}
        if isinstance(of.declared.get("doc"), str):
            printed["doc"] = of.declared["doc"]
        if "default" in of.declared:
            default = self._normalize_value(of.declared["default"])
            is_real = of.type.kind in ("float", "double") and type(default) is int and abs(default) < 2**63
            printed["default"] = float(default) if self._normalize and is_real else default
        order = str(of.declared.get("order", "ascending")).lower()
        if order != "ascending":
            printed["order"] = order
        if of.aliases:
            printed["aliases"] = self._sort_if_normalizing(of.aliases)
        printed |= self._normalize_value(of.properties)
        return printed

    def _sort_if_normalizing(self, names: list[str]) -> list[str]:
        return sorted(names) if self._normalize else names

    def _normalize_value(self, value: Any, depth: int = 0) -> Any:
        if depth > NESTING_MAX:
            raise InvalidSchema(TOO_DEEP)
        if isinstance(value, dict):
            return {
                name: self._normalize_value(value[name], depth + 1)
                for name in self._sort_if_normalizing(list(value))
            }
        return (
            [self._normalize_value(each, depth + 1) for each in value] if isinstance(value, list) else value
        )
