"""Copies a backup folder into a bucket, for `rivven remote import-folder`.

The objects are copied as they are, `fence` too, so the broker goes on in the bucket as after a restart. The
bucket's object `owner` says how far an import has come:

| the bucket's `owner`        | what an import does                                                    |
|-----------------------------|------------------------------------------------------------------------|
| is missing                  | It needs an empty prefix, and marks it as unfinished.                  |
| names an unfinished import  | It makes the prefix equal to the folder, and then copies `owner`.      |
| is the folder's             | The same again, unless the broker has used the bucket since an import. |
| names anything else         | It refuses.                                                            |

No broker and no restore accepts the owner of an unfinished import, so half a copy is never used. A prefix
that the broker has used is never written, because that would bring back erased records. The broker replaces
`fence` at its start, and the folder's object `imported` remembers which one the last import has copied.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import json

from rivven.clock import SystemClock
from rivven.config.models import Config
from rivven.config.storage import RemoteConfig
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.errors import RivvenError
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.restore_preparation import writing_nodes
from rivven.log.files import OsFiles
from rivven.log.identity import IDENTITY_NAME, DirectoryLocked, lock_directory, read_identity
from rivven.remote import probe
from rivven.remote.bucket import Altered, Bucket, Denied, Missing, WrongRegion
from rivven.remote.faults import BucketFaults, remedy_for
from rivven.remote.folder.errors import FolderFull
from rivven.remote.opening import open_remote
from rivven.remote.store import FENCE_KEY, OWNER_KEY, OwnerMark, read_owner

IMPORTED_KEY: Final = "imported"
COPIES_AT_ONCE: Final = 3


class Imported(NamedTuple):
    objects: int
    bytes: int
    in_use: bool = False
    """Whether the broker has gone on in the bucket since an earlier import, so that nothing was copied."""


def import_folder(folder: Path, config: Config) -> Imported:
    """Makes the configuration's bucket a verified copy of the folder. Raises StartFailed."""
    remote = config.storage.remote
    if remote is None or remote.bucket is None:
        reason = "the configuration names no bucket to import into"
        raise StartFailed(reason, "replace storage.remote.folder by storage.remote.bucket", ExitCode.CONFIG)
    _check_region(config, remote)
    with _as_start_failures():
        return asyncio.run(_import(RemoteConfig(folder=folder.absolute()), remote, config.data_dir))


@contextmanager
def _as_start_failures() -> Iterator[None]:
    try:
        yield
    except (RivvenError, OSError) as error:
        hint = remedy_for(error, "fix that and run the command again")
        raise StartFailed(f"the folder was not imported: {error}", hint, ExitCode.STORAGE) from None


@contextmanager
def _admitting_copy(target: RemoteConfig) -> Iterator[None]:
    """Says of a failure that it leaves records in the bucket, while the broker may go on in the folder."""
    try:
        with _as_start_failures():
            yield
    except StartFailed as failure:
        hint = (
            f"{failure.hint}; until an import finishes, erasures do not reach {target.location},"
            " so empty that prefix if you give up"
        )
        raise StartFailed(failure.reason, hint, failure.exit_code) from None


def _check_region(config: Config, remote: RemoteConfig) -> None:
    """Tenants' regions are in the encrypted metadata. Only the node's own region is sure to satisfy them."""
    own = config.region_settings.region
    if own is not None and (remote.region or "").lower() != own:
        raise StartFailed(
            f"the bucket must lie in this node's region {own}, because tenants' data may be bound to it",
            "take a bucket there, and name that in storage.remote.region",
            ExitCode.CONFIG,
        )


async def _import(source: RemoteConfig, target: RemoteConfig, data_dir: Path) -> Imported:
    async with AsyncExitStack() as stack:
        folder = open_remote(source)
        stack.push_async_callback(folder.close)
        bucket = open_remote(target)
        stack.push_async_callback(bucket.close)

        owner, _ = await read_owner(folder)
        if owner is None:
            if await _keys(folder):
                raise Missing(f"it has no object {OWNER_KEY}, so it is no cluster's")
            return Imported(0, 0)
        fence = await _content(folder, FENCE_KEY)
        if await _is_in_use(folder, bucket, target, owner, fence):
            return Imported(0, 0, in_use=True)
        await _require_stopped(folder, owner, data_dir, stack)
        await _probe(bucket, target)

        unfinished = await _mark_unfinished(bucket, target, owner)
        with _admitting_copy(target):
            imported = await _copy(folder, bucket)
            if await _content(folder, FENCE_KEY) != fence:
                raise _still_running("the folder has changed during the import")
            # Without the note, only a repetition after the broker's start is refused.
            with suppress(Denied, FolderFull):
                await folder.put(IMPORTED_KEY, _note(target, fence))
            await bucket.put(OWNER_KEY, json.encode(owner), if_match=unfinished)
        return imported


def _note(target: RemoteConfig, fence: bytes | None) -> bytes:
    return target.location.encode() + b"\n" + (fence or b"")


async def _is_in_use(
    folder: Bucket, bucket: Bucket, target: RemoteConfig, owner: OwnerMark, fence: bytes | None
) -> bool:
    """Whether the folder was imported as it is now, and the broker has gone on in the bucket. Raises
    StartFailed if the broker has used the bucket without that.
    """
    if (await read_owner(bucket))[0] != owner:
        return False
    note = await _content(folder, IMPORTED_KEY)
    in_bucket = await _content(bucket, FENCE_KEY)
    if in_bucket == fence or note == _note(target, in_bucket):
        return False
    if note == _note(target, fence):
        return True
    raise _not_empty(target, "this cluster has used it apart from the folder")


async def _require_stopped(folder: Bucket, owner: OwnerMark, data_dir: Path, stack: AsyncExitStack) -> None:
    """Holds the data directory's lock until `stack` ends. Without that directory, heartbeats must tell."""
    files = OsFiles()
    identity = read_identity(files, str(data_dir / IDENTITY_NAME))
    if identity is None:
        if await writing_nodes(folder, await object_format.read_contents(folder)):
            raise _still_running("the folder is still being written")
        return
    if identity.cluster_id != owner.cluster_id:
        reason = f"the folder belongs to the cluster {owner.cluster_id[:64]!r}, and {data_dir} to another"
        raise StartFailed(reason, "name this broker's folder", ExitCode.CLUSTER)
    try:
        stack.callback(lock_directory(files, str(data_dir)).release)
    except DirectoryLocked:
        raise _still_running(f"a broker runs on {data_dir}") from None


async def _probe(bucket: Bucket, target: RemoteConfig) -> None:
    def check_location(location: str) -> None:
        if target.region is not None and location != target.region.lower():
            raise WrongRegion(f"the bucket says that it lies in {location[:64]}, not in {target.region}")

    test = probe.BucketProbe(bucket, target.location, BucketFaults(), SystemClock(), os.urandom)
    test.check_location = check_location
    await test.test_once()


async def _mark_unfinished(bucket: Bucket, target: RemoteConfig, owner: OwnerMark) -> str:
    """Keeps brokers and restores out of the bucket's prefix, and returns the ETag of that mark."""
    unfinished = OwnerMark(f"unfinished import of {owner.cluster_id}", owner.generation)
    found, etag = await read_owner(bucket)
    if found is None:
        if keys := await _keys(bucket):
            raise _not_empty(target, f"it holds {keys[0]}")
    elif found not in (owner, unfinished):
        raise _not_empty(target, f"it belongs to {found.cluster_id[:64]!r}, generation {found.generation}")
    return await bucket.put(OWNER_KEY, json.encode(unfinished), if_match=etag, if_absent=etag is None)


async def _copy(folder: Bucket, bucket: Bucket) -> Imported:
    """Makes the bucket's objects equal to the folder's, and reads each one back."""
    keys = await _keys(folder)
    await bucket.delete(sorted(set(await _keys(bucket)) - set(keys)))
    sizes: list[int] = []

    async def copy_each(waiting: Iterator[str]) -> None:
        for key in waiting:
            content = (await folder.get(key)).data
            if await _content(bucket, key) != content:
                await bucket.put(key, content)
                if await _content(bucket, key) != content:
                    raise Altered(f"the bucket does not return {key} as it was written")
            sizes.append(len(content))

    waiting = iter(keys)
    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(COPIES_AT_ONCE):
                group.create_task(copy_each(waiting))
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from None
    if await _keys(bucket) != await _keys(folder):
        raise Altered("the bucket does not list the same objects as the folder")
    return Imported(len(sizes), sum(sizes))


async def _keys(bucket: Bucket) -> list[str]:
    """Returns the keys of the objects that an import copies."""
    keys = [each.key for each in await bucket.list("")]
    return [key for key in keys if key not in (OWNER_KEY, IMPORTED_KEY) and not key.startswith(probe.FOLDER)]


async def _content(bucket: Bucket, key: str) -> bytes | None:
    try:
        return (await bucket.get(key)).data
    except Missing:
        return None


def _not_empty(target: RemoteConfig, why: str) -> StartFailed:
    reason = f"nothing is imported into {target.location}, because {why}"
    return StartFailed(reason, "name an empty prefix in storage.remote.prefix", ExitCode.CLUSTER)


def _still_running(reason: str) -> StartFailed:
    return StartFailed(reason, "stop the broker, and run the command again", ExitCode.CLUSTER)
