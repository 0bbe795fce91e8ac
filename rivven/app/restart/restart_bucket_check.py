"""The bucket's part of the check whether a broker would start again.

A start needs no bucket, but the records of a tiered or restored partition may exist nowhere else. So if the
configuration reaches the bucket differently than the running broker does, the new way must lead to them.
While it is unchanged nothing is asked, because a restart then changes nothing about them.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from rivven.app.restart.restart_check import RestartProblem
from rivven.app.subprocess_call import MEMORY_BYTES, require_free_memory
from rivven.config.storage import RemoteConfig
from rivven.core.start_failures import StartFailed
from rivven.remote.bucket import BucketError
from rivven.remote.manifest import topic_folder
from rivven.remote.opening import open_remote

if TYPE_CHECKING:
    from rivven.app.services import Services

SAMPLE_PARTITIONS: Final = 32
"""How many partitions' folders are looked for. A wrong bucket, prefix or credential fails for all."""

ANSWER_SECONDS: Final = 30.0

_NOT_THE_WAY: Final = {"cache_bytes", "backup", "backup_interval", "timeout_secs"}
_HINTS: Final = {
    "bucket": "set storage.remote back; to move to another bucket, copy the prefix while all nodes are"
    " stopped",
    "folder": "set storage.remote back; to move, stop the broker, and copy the folder or run"
    " `rivven remote import-folder`",
}


async def bucket_problems(
    s: Services, running: RemoteConfig, wanted: RemoteConfig | None
) -> list[RestartProblem]:
    """Returns why records that are only in the bucket would be out of reach. Raises NotChecked."""
    if wanted is not None and wanted.model_dump(exclude=_NOT_THE_WAY) == running.model_dump(
        exclude=_NOT_THE_WAY
    ):
        return []
    folders = [
        f"{topic_folder(partition.topic_id, part.era)}{partition.log.partition}/"
        for partition in s.replicas.with_remote
        if (part := partition.remote) is not None and part.start < partition.log.log_start_offset
    ]
    if not folders:
        return []
    if wanted is None:
        why = "the configuration has no storage.remote"
    else:
        require_free_memory(MEMORY_BYTES * s.machine_processes)  # A worker process calls the bucket.
        why = await _why_not_found(wanted, folders[:SAMPLE_PARTITIONS])
    reason = f"after a restart the records that are only in the {running.kind} would be out of reach: {why}"
    return [RestartProblem(reason, _HINTS[running.kind])] if why else []


async def _why_not_found(settings: RemoteConfig, folders: list[str]) -> str:
    """Returns an empty text if the bucket has objects in all these folders. It only lists."""
    where = settings.location
    try:
        bucket = open_remote(settings)
    except StartFailed as failure:
        return failure.reason
    try:
        async with asyncio.timeout(ANSWER_SECONDS):
            for folder in folders:
                if not await bucket.holds(folder):
                    return f"{where} does not have them"
    except BucketError as error:
        return f"{where} cannot be read with the changed storage.remote: {error}"
    except TimeoutError:
        return f"{where} does not answer with the changed storage.remote"
    finally:
        await bucket.close()
    return ""
