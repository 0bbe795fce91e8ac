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
    asks whether the field is there. Raises ValueError for an incomplete text.
    """

    def __init__(self, text: str) -> None:
        found = _OPERATOR.search(text)
        self._path = (text[: found.start()] if found else text).strip()
        self._operator, self._value = (found[0], text[found.end() :].strip()) if found else ("", "")
        if not self._path or (found and not self._value):
            raise ValueError(
                "the condition is incomplete: write a field, one of = != < <= > >= ~, and a value,"
                " as in status = paid"
            )
        self._value = _unquote(self._value)
        self._number = _number(self._value)

    def holds(self, document: bytes) -> bool:
        """Whether any value at the path meets the condition. False if the document is not JSON."""
        try:
            value = json.loads(document, parse_int=_Digits, parse_float=_Digits)
            return any(map(self._value_matches, _values_at(value, self._path)))
        except (ValueError, RecursionError):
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
