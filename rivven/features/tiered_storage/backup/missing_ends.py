"""Shortens a manifest whose first or last pieces a copy of the backup lacks.

A copy lacks the last pieces if they were uploaded after it had listed the folder, and before it read the
head. It lacks the first ones if retention deleted them after it had read the head. A gap elsewhere is damage:
to end the log there would give up pieces that exist.
"""

from __future__ import annotations

from collections.abc import Container
from itertools import takewhile

from msgspec.structs import replace

from rivven.remote.manifest import ManifestEntry, ManifestHead, entries_ending_after
from rivven.remote.manifest_reader import ManifestReader


def without_expired_start(
    head: ManifestHead, stored: Container[str], start: int, before_ms: int
) -> ManifestHead:
    """Drops the first entries up to the last expired one whose key is not `stored`. An entry has expired if
    it lies below `start`, a later start of the same manifest, or if its records are older than `before_ms`.
    """

    def has_expired(span: ManifestEntry) -> bool:
        return span.end_offset <= start or 0 <= span.max_timestamp < before_ms

    spans: list[ManifestEntry] = [*head.pages, *head.pieces]
    gone = [
        span.end_offset for span in takewhile(has_expired, spans) if head.folder + span.name not in stored
    ]
    if not gone:
        return head
    return replace(
        head,
        start=gone[-1],
        pages=tuple(entries_ending_after(head.pages, gone[-1])),
        pieces=tuple(entries_ending_after(head.pieces, gone[-1])),
    )


async def without_missing_end(archive: ManifestReader, stored: Container[str]) -> ManifestHead:
    """Returns a head that ends with the last piece whose key is `stored`. Raises BucketError."""
    head = archive.head
    pages, pieces = list(head.pages), list(head.pieces)
    first_missing: ManifestEntry | None = None
    while pages or pieces:
        last = pieces[-1] if pieces else pages[-1]
        if archive.key(last) not in stored:
            first_missing = pieces.pop() if pieces else pages.pop()
        elif pieces:
            break
        else:
            pieces = list(await archive.entries(pages.pop()))
    if first_missing is None:
        return head
    end = max(head.start, first_missing.base_offset)
    if end < head.rewritten_end:
        return head  # Compaction has removed older values in favor of the missing ones, so this is damage.
    epochs = tuple(entry for entry in head.epochs if entry[1] < end)
    return replace(head, end=end, epochs=epochs, pages=tuple(pages), pieces=tuple(pieces))
