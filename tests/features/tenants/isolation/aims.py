"""What a generated request is aimed at: a name and ids, each the sender's own or its neighbour's."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from uuid import UUID, uuid4

from rivven.features.rest.cursor import Cursor, Position, encode_cursor

SHARED = "orders"
"""Both parties have things of this name."""
GUESSED = "payroll"
"""Only the neighbour has things of this name, and the observer asks for them."""
CANARY = "canary"
"""Only the neighbour knows this word. It is in its names, records and commits."""

GROUPS = ("", "-classic", "-consumer", "-share", "-streams", "-pending", "-drained")
"""The endings of a name's groups: an empty one, a live one of each type, one in an open transaction, and a
share group without members."""

_PREFIX = r"@[a-z0-9-]+/[a-z0-9-]+\.[0-9]+/"


@dataclass
class Ids:
    """The ids of the things of one name. By default they are nobody's."""

    topic: UUID = field(default_factory=uuid4)
    producer: tuple[int, int] = (999_999, 0)
    member: str = field(default_factory=lambda: f"wire-{uuid4()}")
    generation: int = 1
    fetch_session: int = 999_999
    serial: int = 1
    session: str = "9" * 16
    token: str = "0" * 16
    secret: bytes = bytes(32)
    revocation: str = "0" * 16

    @property
    def cursor(self):
        """The start of the topic, for a read over HTTP."""
        return encode_cursor(Cursor(self.topic, None, {0: Position(0)}))


@dataclass(frozen=True)
class Aim:
    label: str
    name: str
    ids: Ids
    null: bool = False
    """Every list and filter that may be null is null, which mostly means "all"."""
    by_id: bool = False
    transactional: bool = False
    resource_type: int = 2
    group: str | None = None
    """One of `GROUPS`. By default it is the one that fits the API."""

    @property
    def own(self):
        return self.label.startswith("own")


def by_chance(text):
    """The text without the ids, ports and directories in which any two brokers differ."""
    return re.sub(
        r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|\b[0-9a-z]{16}\b|(?<=:)[0-9]{4,5}\b|world-\w+", "*", text
    )


def betrayals(text, sent):
    """The canary and the prefixes in an answer. `sent` are the stored names that the observer has typed."""
    for name in sent:
        text = text.replace(name, "")
    found = re.finditer(rf"{CANARY}|{_PREFIX}|['\" :]@/", text)
    return [text[max(0, each.start() - 40) : each.end() + 40] for each in found]
