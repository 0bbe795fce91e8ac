"""The file system as the jobs of a worker process use it."""

from __future__ import annotations

from rivven.log.files import Files, SyncGuardedFiles
from rivven.workers.jobs import failed_syncs


def watched(files: Files) -> Files:
    """Wrap the file system of a job that writes, so that its failed syncs reach the broker."""

    def failed(path: str, error: OSError) -> None:
        failed_syncs.append(OSError(error.errno or 0, error.strerror or str(error), path))

    return SyncGuardedFiles(files, failed)
