"""What `features.tiered_storage.runtime` builds, for the features that start after it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rivven.features.tiered_storage.backup.writer import BackupWriter
    from rivven.features.tiered_storage.service import Tiering
    from rivven.remote.store import RemoteStore


@dataclass(slots=True)
class Remote:
    """`Services.remote`."""

    store: RemoteStore
    tiering: Tiering
    backup: BackupWriter | None = None
