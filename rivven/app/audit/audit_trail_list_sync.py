"""A node's part in the cluster's list of audit trails: it describes its own, and keeps a copy of the list."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from rivven.api.audit_trail_listing import listed_trails
from rivven.audit.chain import line_hash
from rivven.audit.cluster_trail_list import TrailRoster, roster_file
from rivven.audit.event_reader import lines_before
from rivven.audit.file_tail import parse_line_header, read_first
from rivven.audit.rotated_files import chain_files, open_lines
from rivven.audit.trail import PERIOD_SECONDS
from rivven.cluster.metadata.audit_trail_hashes import AuditHeadKept, AuditHeads, unsaved_warning
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.service import MetadataService
from rivven.core.tasks import wait_for_event
from rivven.log import framed_file
from rivven.log.files import Files
from rivven_shared.file_owners import why_failed

_log = logging.getLogger("rivven.audit")


def trail_origin(files: Files, log: str, former: AuditHeadKept | None) -> tuple[int, int]:
    """Returns when this trail began, and the member of `former` if this trail has that head. Either is 0 if
    not. It blocks.
    """
    since_ms = continues = 0
    with suppress(OSError):
        first = read_first(open_lines(files, chain_files(files, log)[0]))
        if first is not None and first.moment is not None:
            since_ms = round(first.moment.timestamp() * 1000)
        if former is not None and _has_head(files, log, former):
            continues = former.member
    return since_ms, continues


def _has_head(files: Files, log: str, head: AuditHeadKept) -> bool:
    for line in lines_before(files, log, ""):
        found = parse_line_header(line.data)
        if found is not None and found.sequence <= head.sequence:
            return line_hash(line.data.removesuffix(b"\n")) == head.hash
    return False


class RosterKeeper:
    """Logs each trail that leaves the cluster unsaved, and writes the list beside this node's log."""

    def __init__(
        self,
        metadata: MetadataService,
        files: Files,
        on_thread: Callable[[Callable[[], Any]], Awaitable[Any]],
    ) -> None:
        self._metadata = metadata
        self._files = files
        self._on_thread = on_thread
        self._changed = asyncio.Event()
        self._gone = {kept.member for kept in metadata.image.of(AuditHeads).trails() if kept.left}
        self._written: object = None
        self._failed = False
        metadata.on_commit(self._on_commit)

    def _on_commit(self, events: tuple[Any, ...]) -> None:
        for event in events:
            if isinstance(event, AuditHeadKept | ImageReplaced):
                self._changed.set()
            if isinstance(event, AuditHeadKept) and event.left and event.member not in self._gone:
                self._gone.add(event.member)
                if warning := unsaved_warning(event):
                    _log.warning("%s; the node was %s: see `rivven audit save`", warning, event.left)

    async def keep(self, log: str, member: int) -> None:
        """Writes the list whenever a trail joins, leaves or is saved, until cancelled."""
        while True:
            self._changed.clear()
            await self._write(log, member)
            await wait_for_event(self._changed, PERIOD_SECONDS)

    async def _write(self, log: str, member: int) -> None:
        metadata, trails = self._metadata, list(listed_trails(self._metadata))
        # Heads advance every minute, which is not worth a sync.
        essence = [(trail.member, trail.since, trail.until, trail.saved_in) for trail in trails]
        if essence == self._written:
            return
        content = msgspec.json.encode(TrailRoster(metadata.image.cluster_id, metadata.index, member, trails))
        try:
            await self._on_thread(partial(framed_file.replace, self._files, roster_file(log), content))
        except OSError as error:
            if not self._failed:
                _log.warning("%s cannot be written: %s", roster_file(log), why_failed(error))
            self._failed = True
        else:
            self._written, self._failed = essence, False
