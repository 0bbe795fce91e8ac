"""A condition on a field of a message's JSON, such as `customer.id = 7`. Pure."""

from __future__ import annotations

import json
import operator
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any

_OPERATOR = re.compile(r"!=|<=|>=|==|[=<>~]")
_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]{1,9})?")
_SQL_STRING = re.compile(r"'(?:[^']|'')*'")
# Unquoted, these are more likely another language's syntax than a name or a value, and would find nothing.
_JSON_PATH = re.compile(r"^\$?\.|\[")
_NO_OPERATOR = re.compile(r"[\s:]")
_SECOND_CONDITION = re.compile(r"\s(and|or)\s|&&|\|\||^[^\s,]*[\s,].*[=<>~]", re.IGNORECASE)
_FORM = "write a field, one of = != < <= > >= ~, and a value, as in status = paid"
_ORDERS: dict[str, Callable[[Any, Any], bool]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


class _Digits(str):
    """A JSON number as it is written, so that none is rounded."""


class FieldCondition:
    """A filter on a field of a message's JSON, parsed from a text such as `customer.id = 7`. A path alone
    asks whether the field is there. Raises ValueError for a text that it cannot read.
    """

    def __init__(self, text: str) -> None:
        found = _OPERATOR.search(text)
        path = (text[: found.start()] if found else text).strip()
        self._operator, value = (found[0], text[found.end() :].strip()) if found else ("", "")
        if not path or (found and not value):
            raise ValueError(f"the condition is incomplete: {_FORM}")
        self._path, self._value = _unquote(path), _unquote(value)
        if found and text[found.end()] in "=<>~":
            raise ValueError(f"the condition has an unknown operator: {_FORM}")
        if self._path == path and _JSON_PATH.search(path):
            raise ValueError("write the field as in items.0.sku, or put a name with $. or [ in quotes")
        if self._path == path and not found and _NO_OPERATOR.search(path):
            raise ValueError(f"the condition has no operator: {_FORM}, or put the field's name in quotes")
        if self._value == value and _SECOND_CONDITION.search(value):
            raise ValueError("only one condition is possible; if all this is one value, put it in quotes")
        self._number = _number(self._value)

    def holds(self, document: bytes) -> bool:
        """Whether any value at the path meets the condition. False if the document is not JSON."""
        try:
            value = json.loads(document, parse_int=_Digits, parse_float=_Digits)
            return any(map(self._value_matches, _values_at(value, self._path)))
        except ValueError, RecursionError:
            return False

    def _value_matches(self, value: Any) -> bool:
        if not self._operator:
            return True
        if isinstance(value, list):
            return any(map(self._value_matches, value))
        if isinstance(value, dict):
            return self._operator == "!="
        text = value if isinstance(value, str) else json.dumps(value)
        if self._operator == "~":
            return self._value.casefold() in text.casefold()
        number = _number(text)
        if order := _ORDERS.get(self._operator):
            if self._number is not None:  # Protobuf and Avro show some numbers as strings.
                return number is not None and order(number, self._number)
            return isinstance(value, str) and number is None and order(text, self._value)
        equal = text == self._value or (
            isinstance(value, _Digits) and number is not None and number == self._number
        )
        return equal != (self._operator == "!=")


def _unquote(text: str) -> str:
    """Reads a string in the double quotes of JSON or the single ones of SQL. Other text stays as it is."""
    if _SQL_STRING.fullmatch(text):
        return text[1:-1].replace("''", "'")
    if text.startswith('"'):
        with suppress(ValueError):
            return str(json.loads(text))
    return text


def _number(text: str) -> Decimal | None:
    return Decimal(text) if _NUMBER.fullmatch(text) else None


def _values_at(value: Any, path: str) -> Iterator[Any]:
    """Yield the values at a dotted path. A field name may itself contain dots. In a list, a number selects
    one element, and a name is looked up in all."""
    if isinstance(value, list):
        first, _, rest = path.partition(".")
        if first.isdecimal():
            for element in value[int(first) : int(first) + 1]:
                yield from _values_at(element, rest) if rest else [element]
        else:
            for element in value:
                yield from _values_at(element, path)
    elif isinstance(value, dict):
        for name, member in value.items():
            if name == path:
                yield member
            elif path.startswith(f"{name}."):
                yield from _values_at(member, path[len(name) + 1 :])
