"""Checks the arguments of public calls against their type annotations at run time.

Python accepts a string as a sequence of characters, and librdkafka's bindings report a wrong type without
naming the argument. Messages here name types and never values, which may be secrets.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterable, Mapping
from difflib import get_close_matches
from functools import cache, wraps
from numbers import Real
from os import PathLike
from pathlib import Path
from types import NoneType, UnionType
from typing import (
    Any,
    Literal,
    Protocol,
    Union,
    Unpack,
    get_args,
    get_origin,
    get_type_hints,
)

from rivven_client.failures import WrongArgument
from rivven_client.formats import Format

_UNIONS = (Union, UnionType)
_MAY_BE_NONE = ("servers", "profile", "tls", "payloads", "instance_id", "admin_url", "partitions")
_WIDER: dict[type, type] = {float: Real, Path: PathLike}
_WORDS = {
    str: "a text",
    int: "a whole number",
    float: "a real number",
    bool: "True or False",
    NoneType: "None",
    Callable: "a function",
    Format: "a format, such as JSON or Model(YourClass)",
}


class _Sealing:
    """Stands for the class `Payloads` when annotations are checked.

    Importing the real class would load the cryptography package in every program.
    """


def check_options(options: Mapping[str, object], known: type) -> None:
    """Raises WrongArgument for a keyword option that does not fit the given TypedDict.

    Python does not check `**options` itself.
    """
    hints = _hints(known)
    for name, value in options.items():
        if name not in hints:
            nearest = get_close_matches(name, hints, 1, 0.55)
            hint = f"; did you mean {nearest[0]!r}?" if nearest else ""
            raise WrongArgument(f"unexpected keyword argument {name!r}{hint}")
        if value is None and name in _MAY_BE_NONE:
            continue  # as if it were left out
        check(name, value, hints[name])
        if isinstance(value, Real) and not float(value) >= 0:
            raise WrongArgument(f"{name} must not be below 0")


def checked[**Given, Result](function: Callable[Given, Result]) -> Callable[Given, Result]:
    """Decorates a function to raise WrongArgument if an argument does not match its annotation."""
    signature = inspect.signature(function)

    @wraps(function)
    def call(*given: Given.args, **named: Given.kwargs) -> Result:
        hints = _hints(function)
        try:
            arguments = signature.bind(*given, **named).arguments
        except TypeError as error:
            raise WrongArgument(f"{function.__name__}(): {error}") from None
        for name, value in arguments.items():
            hint, kind = hints.get(name, Any), signature.parameters[name].kind
            if kind is inspect.Parameter.VAR_POSITIONAL:
                check_each(name, value, hint)
            elif kind is not inspect.Parameter.VAR_KEYWORD:
                check(name, value, hint)
            elif get_origin(hint) is not Unpack:
                for keyword, item in value.items():
                    check(keyword, item, hint | None)
        return function(*given, **named)

    return call


def check_each(name: str, values: Iterable[object], hint: Any) -> None:
    """Raises WrongArgument unless each of the values, as from `*args`, is of the given type."""
    for value in values:
        if isinstance(value, (list, tuple, set)):
            raise WrongArgument(
                f"{name} must be given one by one, not as a {type(value).__name__}: write *{name}"
            )
        check(f"each of {name}", value, hint)


def check(name: str, value: object, hint: Any) -> None:
    """Raises WrongArgument unless an argument's value matches its type annotation."""
    if not _matches_annotation(value, hint):
        given = f"this {type(value).__name__}" if _is_list(value) else _describe_annotation(type(value))
        if isinstance(value, str) and _has_choices(hint):
            given = "another text"
        raise WrongArgument(f"{name} must be {_describe_annotation(hint)}, not {given}")


def _has_choices(hint: Any) -> bool:
    """Whether an annotation allows certain fixed values."""
    kind = get_origin(hint)
    return kind is Literal or (kind in _UNIONS and any(map(_has_choices, get_args(hint))))


@cache
def _hints(annotated: Any) -> dict[str, Any]:
    return get_type_hints(annotated, localns={"Payloads": _Sealing})


def _is_list(value: object) -> bool:
    return isinstance(value, Iterable) and not isinstance(value, (str, bytes))


def _matches_annotation(value: Any, hint: Any) -> bool:
    kind, inner = get_origin(hint) or hint, get_args(hint)
    if kind in _UNIONS:
        return any(_matches_annotation(value, choice) for choice in inner)
    if kind is Literal:
        return value in inner
    if kind is tuple and inner:
        return (
            isinstance(value, (tuple, list))
            and len(value) == len(inner)
            and all(map(_matches_annotation, value, inner))
        )
    if kind is Mapping:  # Settings may be numbers, so only list values are checked.
        return isinstance(value, Mapping) and all(
            _matches_annotation(key, inner[0])
            and (get_origin(inner[1]) is None or _matches_annotation(item, inner[1]))
            for key, item in value.items()
        )
    if kind is not Callable and inner and issubclass(kind, Iterable):
        items = value if isinstance(value, Collection) else ()  # Checking would exhaust a generator.
        return _is_list(value) and all(_matches_annotation(item, inner[0]) for item in items)
    return _is_instance(value, kind)


def _is_instance(value: Any, kind: Any) -> bool:
    if kind is Format:
        return hasattr(value, "dump") or hasattr(value, "load")
    if kind is _Sealing:
        return hasattr(value, "seal")
    if kind is int:
        return hasattr(value, "__index__")
    if kind is Any or not isinstance(kind, type) or Protocol in kind.__bases__:
        return True
    return isinstance(value, _WIDER.get(kind, kind))


def _describe_annotation(hint: Any) -> str:
    kind, inner = get_origin(hint) or hint, get_args(hint)
    if kind in _UNIONS:
        return " or ".join(map(_describe_annotation, inner))
    if kind is Literal:
        return " or ".join(f'"{word}"' for word in inner)
    if kind in _WORDS:
        return _WORDS[kind]
    if kind is tuple and inner:
        return f"({', '.join(map(_describe_annotation, inner))})"
    if kind is Mapping:
        return "a dictionary" + (
            f" in which each value is {_describe_annotation(inner[1])}" if get_origin(inner[1]) else ""
        )
    if inner:
        return f"a list in which each is {_describe_annotation(inner[0])}"
    return "Payloads" if kind is _Sealing else str(kind.__name__)
