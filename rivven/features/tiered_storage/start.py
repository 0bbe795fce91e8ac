"""Connects tiered storage and the backup to the broker. Only `storage.remote` loads the rest."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from rivven.app.services import Services
from rivven.errors import BucketNotConfigured
from rivven.keys.agreed_secret import AgreedSecret
from rivven.keys.secrets import BACKUP_SEALING

if TYPE_CHECKING:
    from rivven.features.tiered_storage.backup.recent_status import RecentStatus
    from rivven.features.tiered_storage.backup.status_and_verify import RemoteInspection
    from rivven.features.tiered_storage.backup.writer import BackupWriter
    from rivven.features.tiered_storage.rehearsal.runtime import Rehearsal
    from rivven.features.tiered_storage.service import Tiering
    from rivven.remote.store import RemoteStore


class TieredStorageFeature:
    def __init__(self, s: Services) -> None:
        self._s = s
        self._remote: tuple[RemoteStore, Tiering] | None = None
        self._backup: BackupWriter | None = None
        self._backup_started_at = 0.0
        self._rehearsal: Rehearsal | None = None

    @cached_property
    def secret(self) -> AgreedSecret:
        """The secret that encrypts backed-up metadata. Never rotated, so any key store opens any snapshot."""
        return self._s.agreed_secret(BACKUP_SEALING, "back up the metadata")

    @property
    def store(self) -> RemoteStore | None:
        return None if self._remote is None else self._remote[0]

    def start(self) -> None:
        if self._s.config.storage.remote is None:
            return
        if self._s.config.rehearsal:
            from rivven.features.tiered_storage.rehearsal import runtime

            self._rehearsal = runtime.Rehearsal(self._s, self._build_inspection)
            self._remote = self._rehearsal.store, self._rehearsal.tiering
        else:
            from rivven.features.tiered_storage.runtime import start_remote

            self._remote = start_remote(self._s, lambda: self._backup)

    def start_backup(self) -> None:
        """Starts the backup if it is configured. Call it once the nodes share their secrets."""
        if self._remote is not None and self._s.replicas.backs_up:
            from rivven.features.tiered_storage.backup.runtime import start_backup

            self._backup = start_backup(self._s, *self._remote, self.secret)
            self._backup_started_at = self._s.clock.monotonic()

    def backup_delay_seconds(self) -> float:
        """For how long this node has had something to back up, or to check for the first time.

        Unlike the backup's age, it is small after a start, an election or a new topic.
        """
        if self._backup is None:
            return 0.0
        clock, check = self._s.clock, self._backup.check
        seconds = self._backup.age_seconds()
        if check is not None and (since_ms := check.result().unchecked_since_ms):
            seconds = max(seconds, (clock.now_ms() - since_ms) / 1000)
        return min(seconds, clock.monotonic() - self._backup_started_at)

    async def flush_backup(self) -> None:
        """Uploads the records that the backup lacks, for a bounded time."""
        if self._remote is not None and self._backup is not None:
            from rivven.features.tiered_storage.backup.runtime import flush_backup

            await flush_backup(self._s, self._remote[1])

    def inspection(self) -> RemoteInspection | Rehearsal:
        """Returns the service behind `rivven remote`. Raises BucketNotConfigured."""
        return self._rehearsal or self._build_inspection()

    @cached_property
    def recent_status(self) -> RecentStatus:
        """The status of the backup, for its health check."""
        from rivven.features.tiered_storage.backup.recent_status import RecentStatus

        return RecentStatus(lambda: self.inspection().status(), self._s.clock, self._s.tasks)

    def _build_inspection(self) -> RemoteInspection:
        if self._remote is None:
            raise BucketNotConfigured("this node has no storage.remote")
        from rivven.features.tiered_storage.backup.runtime import build_inspection

        return build_inspection(self._s, *self._remote, self.secret, self._backup)
