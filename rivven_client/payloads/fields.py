"""Finds chosen fields in a JSON text by their paths, and replaces their values. Does no I/O.

The rest of the text is preserved byte for byte: numbers keep their digits, and objects their order.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

NOT_JSON: Final = "a payload is not JSON"

_decoder = json.JSONDecoder()
_space = re.compile(r"[ \t\n\r]*")
_mark = re.compile(r"[ \t\n\r]*([,:\]}])[ \t\n\r]*")
_escape = re.compile(r"~(?![01])")

Chosen = dict[str, "Chosen"]
"""Maps a JSON member's name to the fields chosen inside it. An empty entry chooses the whole member."""


class FieldsRefused(ValueError):
    """A JSON text or a field path is invalid. The message never quotes the text."""


class FoundField(NamedTuple):
    """A JSON field that is chosen for encryption: its value is the text from `begin` to `end`.

    Its path has the index of each array element on the way.
    """

    begin: int
    end: int
    path: str


class FieldMissing(FieldsRefused):
    """A JSON text lacks a required field. `found` has the chosen fields that are there."""

    def __init__(self, path: str, found: list[FoundField]) -> None:
        super().__init__(f"a payload has no field {path}; if that field is optional, write {path}?")
        self.found = found


class Fields:
    """The JSON fields of a payload that are to be encrypted.

    They are given as JSON Pointers (RFC 6901), in which `*` means every element of an array.
    """

    def __init__(self, paths: Iterable[str]) -> None:
        """Takes the paths of the fields to encrypt.

        A path that ends in `?` names an optional field. Raises FieldsRefused.
        """
        given = tuple(paths)
        self.paths = tuple(sorted(path.removesuffix("?") for path in given))
        self.needed = frozenset(path for path in given if not path.endswith("?"))
        self._chosen: Chosen = {}
        if not self.paths:
            raise FieldsRefused("name at least one field to encrypt")
        for path in self.paths:
            self._add_path(path)

    def _add_path(self, path: str) -> None:
        if not path.startswith("/") or _escape.search(path):
            raise FieldsRefused(
                f"{path!r} is not a valid path of a field: write /name, or /name/of/an/inner/one"
            )
        inner, is_new = self._chosen, False
        for name in path[1:].split("/"):
            is_new = name not in inner
            if not is_new and not inner[name]:
                raise FieldsRefused(
                    f"the field {path} is chosen already for encryption, or lies in a field that is"
                )
            inner = inner.setdefault(name, {})
        if not is_new:
            raise FieldsRefused(f"the field {path} contains fields that are chosen already for encryption")

    def find(self, text: str) -> list[FoundField]:
        """Returns the chosen fields in text order. Raises FieldsRefused if a required field is missing, or if
        its path runs through a value of the wrong type."""
        return self._walk(text).found

    def find_to_seal(self, text: str) -> list[FoundField]:
        """Like `find`, but also refuses an object where a path expects an array.

        Its members would stay in clear. Stored records may have such objects, and must still open.
        """
        walk = self._walk(text)
        if walk.object_for_array is not None:
            place = walk.object_for_array or "the top"
            raise FieldsRefused(f"a payload must have an array at {place}, but has an object")
        return walk.found

    def _walk(self, text: str) -> _Walk:
        walk = _Walk(text)
        try:
            end = walk.skip_space(walk.value(walk.skip_space(0), self._chosen, "", ""))
        except (ValueError, RecursionError) as error:
            reason = str(error) if isinstance(error, FieldsRefused) else NOT_JSON
        else:
            reason = NOT_JSON if end != len(text) else ""
        if reason:  # raised here, since the parser's error holds the text
            raise FieldsRefused(reason)
        missing = [path for path in self.needed for lacking in walk.missing if _is_under_path(path, lacking)]
        if missing:
            raise FieldMissing(min(missing), walk.found)
        return walk


def replace_fields(text: str, found: Iterable[FoundField], other: Callable[[str, str], str]) -> str:
    """Returns the JSON text with each found field's value replaced by `other(path, value)`."""
    parts: list[str] = []
    at = 0
    for begin, end, path in found:
        parts += text[at:begin], other(path, text[begin:end])
        at = end
    return "".join((*parts, text[at:]))


def _is_under_path(path: str, lacking: str) -> bool:
    return path == lacking or path.startswith(f"{lacking}/")


class _Walk:
    """One scan of a JSON text for the chosen fields.

    In its methods, `pattern` is a field's path with `*` for array elements, and `path` has their indexes.
    """

    def __init__(self, text: str) -> None:
        self._text = text
        self.found: list[FoundField] = []
        self.missing: list[str] = []
        """The chosen paths, or their parents, that the text lacks."""
        self.object_for_array: str | None = None
        """A place where the paths go on with `*`, but the text has an object whose members none names."""

    def skip_space(self, at: int) -> int:
        """Returns the position after the white space that begins at this position of the JSON text."""
        found = _space.match(self._text, at)
        return found.end() if found is not None else at

    def value(self, at: int, chosen: Chosen, pattern: str, path: str) -> int:
        """Scans the JSON value at position `at` for chosen fields, and returns where it ends."""
        begins = self._text[at : at + 1]
        if chosen and begins == "{":
            return self._object(at, chosen, pattern, path)
        if "*" in chosen and begins == "[":
            return self._array(at, chosen["*"], f"{pattern}/*", path)
        value, end = _decoder.raw_decode(self._text, at)
        if not chosen:
            self.found.append(FoundField(at, end, path))
        elif value is None:
            self.missing.append(pattern)
        else:
            raise FieldsRefused(
                f"a payload must have an object or array at {pattern or 'the top'}, but has something else"
            )
        return end

    def _object(self, at: int, chosen: Chosen, pattern: str, path: str) -> int:
        unseen, has_others = set(chosen), False
        at, mark = self.skip_space(at + 1), ","
        if self._text[at : at + 1] == "}":
            at, mark = at + 1, "}"
        while mark == ",":
            name, at = _decoder.raw_decode(self._text, at)
            if not isinstance(name, str):
                raise FieldsRefused(NOT_JSON)
            _, at = self._read_delimiter(at, ":")
            escaped = name.replace("~", "~0").replace("/", "~1")
            if escaped in chosen:
                unseen.discard(escaped)
                at = self.value(at, chosen[escaped], f"{pattern}/{escaped}", f"{path}/{escaped}")
            else:
                at, has_others = _decoder.raw_decode(self._text, at)[1], True
            mark, at = self._read_delimiter(at, ",}")
        # Other paths may name the members of an object at this place, which is then an expected shape.
        if "*" in chosen and has_others and unseen >= chosen.keys() - {"*"}:
            self.object_for_array = pattern
        self.missing += (f"{pattern}/{name}" for name in unseen)
        return at

    def _array(self, at: int, chosen: Chosen, pattern: str, path: str) -> int:
        at, number, mark = self.skip_space(at + 1), 0, ","
        if self._text[at : at + 1] == "]":
            return at + 1
        while mark == ",":
            at = self.value(at, chosen, pattern, f"{path}/{number}")
            (mark, at), number = self._read_delimiter(at, ",]"), number + 1
        return at

    def _read_delimiter(self, at: int, expected: str) -> tuple[str, int]:
        """Reads one of the `expected` delimiters at `at`. Returns it and the next token's position."""
        found = _mark.match(self._text, at)
        if found is None or found[1] not in expected:
            raise FieldsRefused(NOT_JSON)
        return found[1], found.end()
