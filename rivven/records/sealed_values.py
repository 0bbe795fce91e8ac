"""Finds what a record says that its producer has encrypted (`rivven_client.payloads`). Pure.

The broker has no key, so all of this is only a *claim*: anybody can write the header, and a clear value that
looks like ciphertext. A claim may therefore protect bytes from change, but never from being looked at.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

KEY_HEADER: Final = "rivven-payload"
"""The header with a record's wrapped data key. The ciphertext opens only with its exact bytes."""

KEY_HEADER_BYTES_MAX: Final = 128 << 10
"""No client opens a record with a larger header.

Limit (Data rules): a header `rivven-payload`, in bytes. Refusal: it counts as an ordinary header.
"""

SEALED_JSON_BYTES_MAX: Final = 16 << 20
"""Finding the sealed fields decodes the value, which can take twenty times as much memory.

Limit (Data rules): a value with sealed fields, in bytes. Refusal: it counts as sealed as a whole.
"""

_SHORTEST_CIPHERTEXT: Final = 28
"""A nonce and a tag, in bytes."""
_SEALED_FIELD: Final = re.compile(r"[A-Za-z0-9+/]{38,}={0,2}")
_NOT_JSON: Final = object()
_DECODER: Final = json.JSONDecoder(object_pairs_hook=tuple)

Path = tuple[str, ...]
"""The names on the way to a field, with `*` for every element of an array."""


class _Step:
    """A node in the tree of a header's paths."""

    def __init__(self) -> None:
        self.below: dict[str, _Step] = {}
        self.path: Path = ()
        """The path that ends here, if one does."""


_UNKNOWN_FORMAT: Final = _Step()
"""Stands for the paths in a header of a later version."""


class SealedValue(NamedTuple):
    """A value that may be ciphertext, or may contain some."""

    header: bytes
    fields: list[tuple[Path, str]] | None
    """Each sealed field with its ciphertext, in order. None if any byte of the value may be ciphertext."""


def find_sealed(header: bytes, value: bytes) -> SealedValue | None:
    """Returns what may be ciphertext in a value with this key header. None if no client has sealed it."""
    if len(header) > KEY_HEADER_BYTES_MAX or (paths := _claimed_paths(header)) is None:
        return None
    document = _decode_json(value)
    if document is _NOT_JSON:
        return SealedValue(header, None) if len(value) >= _SHORTEST_CIPHERTEXT else None
    if paths is _UNKNOWN_FORMAT:
        return SealedValue(header, None)
    if not paths.below:  # The header says that all is sealed, but random bytes are never JSON.
        return None
    try:
        return SealedValue(header, list(_sealed_fields(document, paths)))
    except RecursionError:
        return SealedValue(header, None)


def split_pointer(pointer: str) -> Path:
    return tuple(name.replace("~1", "/").replace("~0", "~") for name in pointer.split("/")[1:])


@lru_cache(maxsize=4)  # Neighbouring records have the same header.
def _claimed_paths(header: bytes) -> _Step | None:
    """Returns the tree of the fields that a key header names, or None if these bytes are no key header."""
    try:
        content = json.loads(header)
    except ValueError, RecursionError:
        return None
    if not isinstance(content, dict) or "version" not in content:
        return None
    if content["version"] != 1:
        return _UNKNOWN_FORMAT
    pointers, root = content.get("fields", []), _Step()
    if not isinstance(pointers, list) or not all(isinstance(each, str) for each in pointers):
        return None
    for path in map(split_pointer, pointers):
        step = root
        for name in path:
            step = step.below.setdefault(name, _Step())
        step.path = path
    return root


def _decode_json(value: bytes) -> Any:
    """Decodes an object as a tuple of pairs, because each duplicate of a member is sealed."""
    if len(value) > SEALED_JSON_BYTES_MAX:
        return _NOT_JSON
    try:
        return _DECODER.decode(value.decode())
    except ValueError, RecursionError:
        return _NOT_JSON


def _sealed_fields(node: Any, step: _Step) -> Iterator[tuple[Path, str]]:
    if isinstance(node, str):
        if step.path and _SEALED_FIELD.fullmatch(node):
            yield step.path, node
    elif isinstance(node, tuple):
        for name, member in node:
            if name in step.below:
                yield from _sealed_fields(member, step.below[name])
    elif isinstance(node, list) and "*" in step.below:
        for item in node:
            yield from _sealed_fields(item, step.below["*"])
