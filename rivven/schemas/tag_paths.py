"""The paths in a schema's `metadata.tags`, which name fields by their full names. Pure.

A full name is `namespace.Record.field` in Avro, `package.Message.field` in Protobuf, and `$.card.number` in
JSON Schema. `?` stands for one character and `*` for any number within a name, and `**` also crosses dots.
"""

from __future__ import annotations

import re

ANY_NAME = "*"
"""The step of a path that stands for all items of an array, or all members of an object."""

_CHARACTERS_MAX = 1_000
"""Limit (Data rules): a path in `metadata.tags`, in characters. Refusal: only the end of a longer path must
match."""

_TOKEN = re.compile(r"\*\*+|.", re.DOTALL)


def pointer(path: tuple[str, ...]) -> str:
    return "".join("/" + step.replace("~", "~0").replace("/", "~1") for step in path)


class TagPath:
    """Matches full field names. A path that begins with a name may omit a prefix, such as the namespace.

    It is an automaton with one bit for each position, because a regular expression could backtrack for hours.
    """

    def __init__(self, path: str) -> None:
        if len(path) > _CHARACTERS_MAX:  # The path's end matches every name that the whole path would.
            path = "**" + path[-_CHARACTERS_MAX:]
        tokens = _TOKEN.findall(path)
        self._anywhere = not path.startswith(("*", "?"))
        self._suffix = re.split(r"[*?]", path)[-1]
        self._end = 1 << len(tokens)
        self._by_character: dict[str, int] = {}
        self._one = self._within = self._across = 0
        for position, token in enumerate(tokens):
            bit = 1 << position
            if token.startswith("**"):
                self._across |= bit
            elif token == "*":  # noqa: S105
                self._within |= bit
            elif token == "?":  # noqa: S105
                self._one |= bit
            else:
                self._by_character[token] = self._by_character.get(token, 0) | bit

    def matches(self, full_name: str) -> bool:
        if not full_name.endswith(self._suffix):
            return False
        stars, states = self._within | self._across, 1
        for character in full_name:
            states |= (states & stars) << 1
            moving = self._by_character.get(character, 0)
            if character == ".":
                states = (states & moving) << 1 | states & self._across | self._anywhere
            else:
                states = (states & (moving | self._one)) << 1 | states & stars
        return bool((states | (states & stars) << 1) & self._end)
