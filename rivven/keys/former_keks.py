"""Records the KEKs that this node has used and can no longer destroy. Calls block.

Those are the KEKs of a provider that it has left, and KEKs that went missing at its provider. Both may still
open older copies of the key store. The present provider cannot confirm their destruction.
So a shredding leaves them out, and its certificate names them as not covered.

    former-keks     "RVKF" frame, JSON: [{"provider", "since_ms", "keks", "topics", "erasures", "lost", ...}]
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterable, Sequence
from itertools import takewhile
from typing import Any, Final
from uuid import UUID

from msgspec import DecodeError, Struct, json

from rivven.audit.events import timestamp
from rivven.keys import key_file
from rivven.keys.key_file import KeyFileRefused
from rivven.keys.key_store import KeyStore
from rivven.log.files import Files

FORMER_KEKS_NAME: Final = "former-keks"
FORMER_KEKS_MAGIC: Final = b"RVKF"


class FormerKekRecord(Struct, frozen=True):
    """KEKs that have left this node's reach at one moment."""

    provider: str
    """Where they are or were, as `config.storage.provider_location` says it."""
    since_ms: int
    keks: dict[str, str]
    """The key name of each KEK, by its id."""
    topics: frozenset[str]
    """The `short_topic_ids` of the topics that existed then."""
    erasures: frozenset[str] = frozenset()
    """The ids of the erasures that were unfinished then. Only that provider can finish them."""
    lost: bool = False
    """Whether the KEKs went missing at a provider that stayed in use."""
    successor: str = ""
    """The provider that the node has moved to."""


def short_topic_ids(topic_ids: Iterable[UUID]) -> frozenset[str]:
    """Shortens topic ids to keep the file small. A collision only adds a caveat to a certificate."""
    return frozenset(topic_id.hex[-8:] for topic_id in topic_ids)


class FormerKekFile:
    """The file of former KEKs in a key store. Its methods raise KeyProviderError."""

    def __init__(self, files: Files, store: KeyStore) -> None:
        self._files = files
        self._store = store
        self._changing = threading.Lock()

    def read(self) -> list[FormerKekRecord]:
        """Returns the records, oldest first."""
        return read_former_keks(self._files, self._store.path)

    def add(self, record: FormerKekRecord) -> None:
        with self._changing:
            payload = json.encode([*self.read(), record], order="deterministic")
            path = f"{self._store.path}/{FORMER_KEKS_NAME}"
            key_file.replace(self._files, path, FORMER_KEKS_MAGIC, payload)
            self._store.changes += 1


def read_former_keks(files: Files, store_path: str) -> list[FormerKekRecord]:
    """Reads the file of a key store that need not be open. Raises KeyProviderError."""
    path = f"{store_path}/{FORMER_KEKS_NAME}"
    found = key_file.read(files, path, FORMER_KEKS_MAGIC, "list of former KEKs")
    try:
        return [] if found is None else json.decode(found[1], type=list[FormerKekRecord])
    except DecodeError:
        raise KeyFileRefused(f"{path}: does not hold a list of former KEKs") from None


def last_former_provider(records: Iterable[FormerKekRecord]) -> FormerKekRecord | None:
    """The record of the provider that this node has left last, or has begun to leave."""
    moves = [record for record in records if not record.lost]
    return moves[-1] if moves else None


def losses_since_move(records: Sequence[FormerKekRecord]) -> list[FormerKekRecord]:
    """The losses at the present provider."""
    return list(takewhile(lambda record: record.lost, reversed(records)))


def uncovered_keks(
    records: Iterable[FormerKekRecord], names: Collection[str], topic_id: UUID | None
) -> list[dict[str, Any]]:
    """Returns the `former_keks` of the certificate of a topic, or with `topic_id` None of a tenant.

    `names` are the key names that it has had.
    """
    found = []
    for record in records:
        key_ids = sorted(kek for kek, name in record.keks.items() if name in names)
        if topic_id is not None and not short_topic_ids([topic_id]) <= record.topics:
            continue
        # A topic may have had a key name too briefly for its KEK to be recorded. So a provider that it has
        # known is named even without ids.
        if key_ids or (topic_id is not None and not record.lost):
            found.append(
                {
                    "provider": record.provider,
                    "key_ids": key_ids,
                    "since": timestamp(record.since_ms),
                    "lost": record.lost,
                }
            )
    return found
