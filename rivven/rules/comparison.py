"""What the review of masks and its worker's job, `unmatched_in_topic`, exchange."""

from __future__ import annotations

from msgspec import Struct

from rivven.rules.rule import MaskField


class Comparison(Struct):
    """The masks of one topic, and what `unmatched_in_topic` compares them with."""

    masks: list[tuple[MaskField, tuple[int, ...]]] = []
    """Each with the schema ids of its subjects."""
    schemas: dict[int, tuple[tuple[str, str, tuple[tuple[str, str], ...]], str]] = {}
    """The source and the metadata of each id."""
    others: list[int] = []
    """Further schemas that the topic's records may have."""
    referenced: list[int] = []
    newest: list[int] = []
    """The id of the newest version of each subject."""
    samples: list[tuple[int, bytes]] = []
    """The schema id of each value, or -1, and what follows the id."""


class Miss(Struct):
    """An entry of a mask that matches nothing."""

    kind: str
    """`field`, `tag` or `except`."""
    entry: str
    nearest: str = ""
    likeness: float = -1.0
    close: bool = False
    """Whether `nearest` is probably what the entry means, and the mask does not list it."""


class MaskVerdict(Struct):
    misses: list[Miss]
    selects: bool
    """Whether any part of the mask can select something."""
    overruled: bool
    """Whether one of its patterns gives way to another mask."""
    outdated: list[Miss] = []
    """The fields that only older versions have, each with a similar name that is new."""
