"""The fingerprint of all that shapes a table's records, and what a change of it means. Pure.

A table's stored fingerprint describes the records that its topic has had since the last snapshot. While it
equals that of the present, a later record replaces the earlier one of its row, and a field means the same in
all records. A difference is a `Change`, which `tables` acts on. The stored fingerprint stays as it is until
the snapshot that repairs the change is committed, so no crash can lose the change.

Changes of rows that the stream omits are another matter: see `unstreamed_changes`.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping, Sequence
from enum import Enum
from hashlib import sha256
from itertools import zip_longest
from typing import Final

import msgspec
from msgspec.structs import replace

from rivven_connect.postgres.topic_states import SOME_TOKENS

_HALF: Final = 4
_NO_COLUMN: Final = "-" * 2 * _HALF


class Change(Enum):
    """Why a topic's records no longer fit the later ones."""

    TOPIC = "its topic was replaced by another one"
    KEY_MASKS = "the masks of its key have changed"
    TOKENS = "the broker's masks of its keys have changed"
    FORM = "a column's values have another form"
    KEY = "its key has changed"


class Fingerprint(msgspec.Struct, frozen=True, array_like=True):
    """It is stored ten times a second for each table, and so consists of short digests."""

    topic_id: str
    partitions: int
    key: str
    """A digest of the key's columns, and of the constraint that keeps them unique."""
    key_masks: str
    """A digest of the source's masks of the key. Empty if the key stays clear."""
    tokens: str | None
    """What the broker does to keys, as in `TopicMasks`. None if it has never said."""
    columns: str
    """For each `attnum` in turn, a digest of the column's name and one of its form.

    A dropped column keeps its entry until the next snapshot, because older records still have its field.
    """
    detection: str | None = None
    """As in `TopicMasks`. A change of it may concern no key at all, so it is no `Change`, but a flaw."""

    def change_to(self, now: Fingerprint) -> Change | None:
        """Returns the gravest change between the stored records and those that are written now."""
        if self.topic_id != now.topic_id:
            return Change.TOPIC
        if self.key_masks != now.key_masks:
            return Change.KEY_MASKS
        if not _may_be_same_tokens(self.tokens, now.tokens):
            return Change.TOKENS
        names = {_name(entry) for entry in _split(self.columns)}
        for old, new in self._altered_columns(now):
            is_retyped = old != _NO_COLUMN and _form(old) != _form(new)
            if is_retyped or _name(new) in names:  # A field of older records would pass for this column.
                return Change.FORM
        return Change.KEY if self.key != now.key else None

    def has_keys_of(self, now: Fingerprint) -> bool:
        """Whether a row's key is stored now as it was before."""
        is_sent_alike = (self.key, self.key_masks) == (now.key, now.key_masks)
        return is_sent_alike and _may_be_same_tokens(self.tokens, now.tokens)

    def has_other_detection(self, now: Fingerprint) -> bool:
        return not _may_be_same_tokens(self.detection, now.detection)

    def has_renamed_column(self, now: Fingerprint) -> bool:
        return any(old != _NO_COLUMN for old, _ in self._altered_columns(now))

    def added_columns(self, now: Fingerprint) -> list[int]:
        """Returns the `attnum` of each column that the stored records lack."""
        pairs = enumerate(self._column_pairs(now), 1)
        return [number for number, (old, new) in pairs if old == _NO_COLUMN != new]

    def has_field(self, name: str) -> bool:
        return any(_name(entry) == digest(name, _HALF) for entry in _split(self.columns))

    def has_form(self, name: str, form: str) -> bool:
        return _entry(name, form) in _split(self.columns)

    def continued_by(self, now: Fingerprint) -> Fingerprint:
        """Returns the fingerprint of a topic that goes on without a snapshot."""
        entries = [old if new == _NO_COLUMN else new for old, new in self._column_pairs(now)]
        return replace(self.succeeded_by(now), columns="".join(entries))

    def succeeded_by(self, now: Fingerprint) -> Fingerprint:
        """Returns `now`, with the broker's last known masks where the broker has not told them."""
        if self.topic_id != now.topic_id:
            return now
        return replace(
            now,
            tokens=_best_known(self.tokens, now.tokens),
            detection=_best_known(self.detection, now.detection),
        )

    def _column_pairs(self, now: Fingerprint) -> list[tuple[str, str]]:
        return list(zip_longest(_split(self.columns), _split(now.columns), fillvalue=_NO_COLUMN))

    def _altered_columns(self, now: Fingerprint) -> list[tuple[str, str]]:
        return [(old, new) for old, new in self._column_pairs(now) if new not in (old, _NO_COLUMN)]


def digest(value: object, length: int = 12) -> str:
    return b64encode(sha256(msgspec.json.encode(value)).digest())[:length].decode()


def key_digest(columns: Sequence[str], constraint: int) -> str:
    return digest([columns, constraint])


def columns_digest(columns: Mapping[int, tuple[str, str]]) -> str:
    """Returns `Fingerprint.columns` for the name and form of each column, by `attnum`."""
    numbers = range(1, max(columns, default=0) + 1)
    return "".join(_entry(*columns[number]) if number in columns else _NO_COLUMN for number in numbers)


def _may_be_same_tokens(old: str | None, new: str | None) -> bool:
    if old is None or new is None:
        return True
    return bool(old) == bool(new) if SOME_TOKENS in (old, new) else old == new


def _best_known(old: str | None, new: str | None) -> str | None:
    says_less = new is None or (new == SOME_TOKENS and old)
    return old if says_less else new


def _entry(name: str, form: str) -> str:
    return digest(name, _HALF) + digest(form, _HALF)


def _split(columns: str) -> list[str]:
    return [columns[start : start + 2 * _HALF] for start in range(0, len(columns), 2 * _HALF)]


def _name(entry: str) -> str:
    return entry[:_HALF]


def _form(entry: str) -> str:
    return entry[_HALF:]
