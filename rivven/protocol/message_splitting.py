"""Splits a long message into equivalent short ones, and joins their answers.

This module is pure. It splits lists, including nested ones: a topic with a hundred thousand partitions
becomes several topics of the same name. The caller can pause after each piece.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from functools import cache
from typing import Any, Final, overload

from rivven.protocol.schema import Struct

PIECE_ELEMENTS: Final = 500
"""The list elements in one chunk of a split message, including those of nested lists."""


def split_message[S: Struct](whole: S, size: int = PIECE_ELEMENTS) -> Iterator[S]:
    """Yield the struct itself if it has fewer than `size` list elements, else copies with a chunk each."""
    if _count_elements(whole, size) < size:
        yield whole
        return
    taken: dict[str, list[Any]] = {}
    count = 0
    for name in _list_fields(type(whole)):
        values = getattr(whole, name) or []
        nested = bool(values) and isinstance(values[0], Struct) and _list_fields(type(values[0]))
        for element in values:
            for part in (
                split_message(element, size) if nested and isinstance(element, Struct) else (element,)
            ):
                taken.setdefault(name, []).append(part)
                count += 1 + (_count_elements(part, size) if nested and isinstance(part, Struct) else 0)
                if count >= size:
                    yield _copy(whole, taken)
                    taken, count = {}, 0
    if taken:
        yield _copy(whole, taken)


def join[S: Struct](whole: S, more: S) -> None:
    """Append the lists of `more` to those of `whole`. An element that was split in two is merged again."""
    for name in _list_fields(type(whole)):
        values, others = getattr(whole, name), getattr(more, name)
        if not others:
            continue
        if values and _are_same_element(values[-1], others[0]):
            join(values[-1], others[0])
            others = others[1:]
        if values is None:
            setattr(whole, name, list(others))
        else:
            values.extend(others)


@overload
def split_together[S: Struct](whole: S, /, *, size: int = ...) -> Iterator[tuple[S]]: ...
@overload
def split_together[S: Struct, T: Struct](
    whole: S, other: T, /, *, size: int = ...
) -> Iterator[tuple[S, T]]: ...
def split_together(*wholes: Struct, size: int = PIECE_ELEMENTS) -> Iterator[tuple[Struct, ...]]:
    """Split several structs at the same indexes into copies with at most `size` elements per list. This keeps
    a request aligned with a response that has an entry per element. Nested lists stay whole."""
    longest = max(
        (len(getattr(whole, name) or ()) for whole in wholes for name in _list_fields(type(whole))), default=0
    )
    if longest <= size:
        yield wholes
        return
    for start in range(0, longest, size):
        yield tuple(
            _copy(
                whole,
                {
                    name: (getattr(whole, name) or [])[start : start + size]
                    for name in _list_fields(type(whole))
                },
            )
            for whole in wholes
        )


def clear_in_chunks(whole: Struct) -> Generator[None]:
    """Empty a struct's lists in chunks, yielding in between, because freeing them at once takes long."""
    for name in _list_fields(type(whole)):
        values = getattr(whole, name)
        while values:
            del values[-PIECE_ELEMENTS:]
            yield


@cache
def _list_fields(struct: type[Struct]) -> tuple[str, ...]:
    return tuple(field.name for field in struct.__fields__ if field.kind == "array")


def _count_elements(struct: Struct, enough: int) -> int:
    """Count the elements in a struct's lists, stopping at `enough`."""
    count = 0
    for name in _list_fields(type(struct)):
        values = getattr(struct, name)
        if not values:
            continue
        count += len(values)
        if isinstance(values[0], Struct) and _list_fields(type(values[0])):
            for value in values:
                if count >= enough:
                    return count
                count += _count_elements(value, enough - count)
    return count


def _copy[S: Struct](whole: S, lists: dict[str, list[Any]]) -> S:
    copied = object.__new__(type(whole))
    for field in whole.__fields__:
        value = getattr(whole, field.name)
        if field.kind == "array" and value is not None:
            value = lists.get(field.name, [])
        setattr(copied, field.name, value)
    return copied


def _are_same_element(last: Any, first: Any) -> bool:
    """Whether two neighbouring list elements are parts of one element that was split, such as a topic with
    many partitions.

    They then differ only in lists that are non-empty in both.
    """
    if not isinstance(last, Struct) or type(last) is not type(first) or not _list_fields(type(last)):
        return False
    return all(
        bool(getattr(last, field.name)) and bool(getattr(first, field.name))
        if field.kind == "array"
        else getattr(last, field.name) == getattr(first, field.name)
        for field in last.__fields__
    )
