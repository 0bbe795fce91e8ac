"""Purges kept topics: after their grace period, or earlier if partitions or a disk run short (ADR 0031).

The controller watches the time and the partitions, and each node its own disk. All that they need is in the
metadata, so a restart or a fail-over loses nothing.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

from rivven.app.services import Services
from rivven.audit.events import AuditEvent, by_operator
from rivven.cluster.metadata.commands import PurgeTopic
from rivven.cluster.metadata.kept_topics import crowded_out, oldest_first
from rivven.cluster.metadata.nodes import KEPT_TOPICS_LEVEL
from rivven.cluster.metadata.topics import KeptTopic, Topic
from rivven.core.ages import Ages
from rivven.errors import RivvenError
from rivven.log.removal import DELETED_SUFFIX
from rivven.protocol.namespaces import local, realm_of

LOOK_SECONDS = 0.5

SCARCE_PART, SCARCE_BYTES_MAX = 0.05, 10 << 30
"""A disk counts as filling once its free space beyond log.dir.reserve.bytes is below both bounds."""

REMOVAL_POLLS = 600
"""How many times a purge for disk space checks that the files are gone before the next purge may begin."""

_log = logging.getLogger("rivven.log")


class GracePeriods:
    """The background task that purges kept topics. Runs on the event loop."""

    def __init__(self, s: Services) -> None:
        self._s = s
        self._ages = Ages(s.clock)
        self._version: object = None
        self._kept: list[tuple[Topic, KeptTopic]] = []
        self._crowded: tuple[Topic, str] | None = None

    async def run(self) -> None:
        try:
            self._s.metadata.image.nodes.require_level(KEPT_TOPICS_LEVEL, "grace periods")
        except RivvenError as error:
            _log.warning("delete.topic.grace.ms cannot hold yet, so deletions are refused: %s", error)
        while True:
            await asyncio.sleep(LOOK_SECONDS)
            with suppress(RivvenError, OSError):  # There is no controller, or a restore came first.
                while await self._purge_some():
                    pass

    async def _purge_some(self) -> bool:
        s, image = self._s, self._s.metadata.image
        if self._version != (version := (image.topics_version, image.realms.layout_version)):
            self._version, self._kept = version, oldest_first(image)
            self._crowded = crowded_out(image, [topic for topic, _ in self._kept])
        # Every node watches the ages, because any may become the controller.
        ages = self._ages.of((kept.deleted_ms for _, kept in self._kept), s.clock.expiry_ms())
        if s.membership is None or s.membership.controller == s.metadata.node_id:
            due = [t for t, kept in self._kept if ages[kept.deleted_ms] >= kept.until_ms - kept.deleted_ms]
            if due:
                for topic in due:
                    await self._purge(topic, "its grace period is over", logging.INFO)
                return True
            if self._crowded is not None:
                await self._purge(*self._crowded, logging.WARNING)
                return True
        return bool(self._kept) and await self._free_the_disk()

    async def _free_the_disk(self) -> bool:
        s = self._s
        total, usable = await s.storage.space()
        reserve = s.metadata.broker_values["log.dir.reserve.bytes"]
        assert isinstance(reserve, int)
        if usable >= reserve + min(SCARCE_PART * total, SCARCE_BYTES_MAX) and not s.storage.is_full():
            return False
        for topic, _ in self._kept:
            logs = [partition.log for partition in s.replicas.partitions_of(topic.name)]
            if any(log.disk_bytes for log in logs):
                await self._purge(topic, f"the disk of node {s.metadata.node_id} is filling", logging.WARNING)
                paths = [log.path + suffix for log in logs for suffix in ("", DELETED_SUFFIX)]
                for _ in range(REMOVAL_POLLS):
                    if not any(map(s.storage.files.exists, paths)):
                        break
                    await asyncio.sleep(0.1)
                return True
        return False

    async def _purge(self, topic: Topic, reason: str, level: int) -> None:
        assert topic.kept is not None
        await self._s.metadata.submit(PurgeTopic(topic.topic_id, topic.kept.deleted_ms))
        name = topic.known_as
        _log.log(level, "the deleted topic %s (%s) is purged: %s", name, topic.topic_id, reason)
        details = {"topic_id": str(topic.topic_id)}
        event = AuditEvent("topic_delete", "purge", f"topic:{local(name)}", reason=reason, details=details)
        self._s.trail.record(by_operator(event, realm) if (realm := realm_of(name)) else event)
