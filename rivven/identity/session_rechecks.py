"""Ends the live sessions that a metadata commit or a changed file has made invalid.

A recheck visits every session, so changes in quick succession share one. Changes to topics, settings and
access rules end no session; they apply to its next request.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from itertools import islice
from typing import Any

from rivven.clock import Clock
from rivven.cluster.metadata.acls import AclsAdded, AclsRemoved
from rivven.cluster.metadata.identifiers import ClusterInitialised, ProducerIdsReserved
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topics import (
    BrokerConfigsChanged,
    PartitionsAdded,
    Placed,
    TopicConfigsChanged,
    TopicCreated,
    TopicDeleted,
    TopicRenamed,
)
from rivven.identity.sessions import LiveSession, Sessions

_log = logging.getLogger("rivven.sessions")

RECHECK_INTERVAL_S = 0.1
"""Least time between two rechecks: 10,000 sessions cost some 70 ms each time, and a
revocation may take a second."""

SESSIONS_PER_TURN = 500
"""Sessions rechecked per time slice, about 3 ms. Requests are served between slices."""

_NOT_ABOUT_IDENTITY = (
    ClusterInitialised,
    TopicCreated,
    TopicDeleted,
    TopicRenamed,
    PartitionsAdded,
    TopicConfigsChanged,
    BrokerConfigsChanged,
    Placed,
    AclsAdded,
    AclsRemoved,
    ProducerIdsReserved,
)


class SessionsFollowMetadata:
    """Rechecks sessions after metadata commits. It runs on the event loop until the loop ends."""

    def __init__(self, sessions: Sessions, metadata: MetadataService, clock: Clock) -> None:
        self._sessions = sessions
        self._clock = clock
        self._last = float("-inf")
        self._wanted = False
        self._next: asyncio.Handle | None = None
        self._left: Iterator[LiveSession] = iter(())
        self._ended = 0
        self._whys: dict[str, None] = {}
        self._told: dict[str, None] = {}
        sessions.recheck_soon = self.request_recheck
        metadata.on_commit(self._on_metadata_commit)

    def _on_metadata_commit(self, events: tuple[Any, ...]) -> None:
        if all(isinstance(event, _NOT_ABOUT_IDENTITY) for event in events):
            return
        self.request_recheck()

    def request_recheck(self, why: str = "") -> None:
        """Request a recheck of all sessions. `why` is logged with the number that were ended."""
        if why:
            self._whys[why] = None
        self._wanted = True
        if self._next is None:
            self._schedule_recheck()

    def _schedule_recheck(self) -> None:
        """Start the recheck now, or as soon as the interval allows."""
        wait = self._last + RECHECK_INTERVAL_S - self._clock.monotonic()
        if wait > 0:
            self._next = asyncio.get_running_loop().call_later(wait, self._schedule_recheck)
            return
        self._wanted = False
        self._last = self._clock.monotonic()
        self._left = self._sessions.all()
        self._ended = 0
        self._told, self._whys = self._whys, {}
        self._recheck_next_batch()

    def _recheck_next_batch(self) -> None:
        batch = list(islice(self._left, SESSIONS_PER_TURN))
        self._ended += self._sessions.recheck(batch)
        self._next = None
        if len(batch) == SESSIONS_PER_TURN:
            self._next = asyncio.get_running_loop().call_soon(self._recheck_next_batch)
            return
        for why in self._told:
            _log.info("%s: %d sessions ended", why, self._ended)
        if self._wanted:  # a new commit may affect sessions that were already checked
            self._schedule_recheck()
