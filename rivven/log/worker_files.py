"""The file system as the jobs of a worker process use it: a failed sync is reported to the broker.

The kernel reports a lost write only once, and after a failed sync the disk can no longer be trusted. So the
broker must learn of one even if the job catches the error. The jobs of compaction, re-encryption and erasure
wrap their files with `report_sync_failures`. The worker process then answers with the first entry of
`failed_syncs`, whatever the job itself has returned or raised.
"""

from __future__ import annotations

from rivven.log.files import Files, SyncGuardedFiles
from rivven.workers.jobs import failed_syncs


def report_sync_failures(files: Files) -> Files:
    """Wrap the file system of a job that writes, so that its failed syncs reach the broker."""

    def failed(path: str, error: OSError) -> None:
        failed_syncs.append(OSError(error.errno or 0, error.strerror or str(error), path))

    return SyncGuardedFiles(files, failed)
