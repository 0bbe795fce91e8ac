"""The little that `rivven cluster restore --rehearse` does differently from a real restore.

The restore's own code runs, with a rehearsal's configuration and with `HeldWrites` as its bucket. So it
fences the old cluster as ever, but only in memory, and each partition's end is final from then on. The mark
is written right after the restore's own, and completed at the end. So the directory never passes for a real
restore, not even an interrupted one.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from rivven.app.storage import RESTORING_NAME
from rivven.clock import SystemClock
from rivven.config.models import Config
from rivven.config.rehearsal import is_rehearsal, key_store_of
from rivven.core.private_files import write_private
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.features.tiered_storage.backup.bucket_check import run_concurrently
from rivven.features.tiered_storage.rehearsal.directory import (
    MANIFESTS_NAME,
    Mark,
    is_manifest,
    manifest_path,
    write_mark,
)
from rivven.log.identity import IDENTITY_NAME
from rivven.remote.bucket import Body, Bucket, Got
from rivven.remote.manifest import HEAD_NAME, MANIFEST_BYTES_MAX, decode_head, decode_page
from rivven.remote.read_only import ReadOnlyBucket
from rivven.remote.sealing import strip_signature


class HeldWrites(ReadOnlyBucket):
    """A bucket that keeps what is written to it in memory, and answers later reads from there."""

    def __init__(self, bucket: Bucket) -> None:
        super().__init__(bucket)
        self._held: dict[str, bytes] = {}

    async def put(
        self, key: str, body: Body | Sequence[Body], *, if_match: str | None = None, if_absent: bool = False
    ) -> str:
        """No condition can fail, because nobody else writes here."""
        self._held[key] = bytes(body) if isinstance(body, bytes | bytearray | memoryview) else b"".join(body)
        return ""

    async def get(self, key: str, start: int = 0, length: int | None = None) -> Got:
        if key in self._held:
            return Got(self._held[key][start:][:length], "")
        return await super().get(key, start, length)

    async def finish_rehearsal(self, data_dir: Path, complete_ms: int) -> None:
        """Stores the manifests that the restore has taken over, and the mark. Raises BucketError, OSError."""

        async def store(key: str, content: bytes) -> None:
            await asyncio.to_thread(write_private, manifest_path(data_dir, key), content)

        async def store_manifest(key: str) -> None:
            folder = key.removesuffix(HEAD_NAME)
            # Production replaces a whole page when one of its pieces expires.
            for page in decode_head(folder, strip_signature(self._held[key])).pages:
                content = (await self.get(folder + page.name, 0, MANIFEST_BYTES_MAX)).data
                decode_page(folder, page, content)
                await store(folder + page.name, content)
            await store(key, self._held[key])

        (data_dir / MANIFESTS_NAME).mkdir(mode=0o700)
        await run_concurrently(filter(is_manifest, self._held), store_manifest)
        await asyncio.to_thread(write_mark, data_dir, Mark(SystemClock().now_ms(), complete_ms or None))


def check_rehearsal(config: Config, production: Config | None) -> bool:
    """Returns whether a restore is a rehearsal of `production`. Raises StartFailed for a wrong directory."""
    if production is not None:
        assert config.rehearsal
        _check_place(config.data_dir, production)
        _check_owners(config.data_dir, production)
    elif config.rehearsal:
        raise StartFailed(
            f"{config.data_dir} holds a rehearsal, which cannot become the cluster",
            f"restore into an empty data directory, or delete this one and {key_store_of(config.data_dir)}",
            ExitCode.DATA_DIRECTORY,
        )
    return config.rehearsal


def _check_place(data_dir: Path, production: Config) -> None:
    """Raises StartFailed if a rehearsal in `data_dir` would be or lie in another node's data directory, or
    share a folder with production's key store or keyring.
    """
    settings = production.storage.encryption
    paths = settings.key_directory_of(production.data_dir), settings.file.path
    # A file that names an earlier rehearsal's directory shows no key store of production.
    production_keys = [] if production.rehearsal else list(filter(None, paths))
    own = Path(os.path.realpath(data_dir)), Path(os.path.realpath(key_store_of(data_dir)))
    taken = [folder for folder in (own[0], *own[0].parents) if _is_another_nodes(folder)]
    for keys in (Path(os.path.realpath(path)) for path in production_keys):
        if any(folder.is_relative_to(keys) or keys.is_relative_to(folder) for folder in own):
            taken.append(keys)
    if taken:
        raise StartFailed(
            f"a rehearsal in {data_dir} would share its place with {taken[0]}, which is another node's",
            "name a directory elsewhere with --data-dir",
            ExitCode.DATA_DIRECTORY,
        )


def _check_owners(data_dir: Path, production: Config) -> None:
    """Raises StartFailed for a directory that a stranger has made in a place such as /var/tmp. What root
    writes goes to the directory's owner, who would thus get production's records and the keys to them.
    """
    trusted = {0, os.geteuid()}
    with suppress(OSError):  # A spare machine has no such directory.
        trusted.add(production.data_dir.stat().st_uid)
    for folder in filter(os.path.lexists, (data_dir, key_store_of(data_dir))):
        owner = folder.lstat().st_uid
        if owner not in trusted and folder.parent.stat().st_mode & stat.S_IWOTH:
            raise StartFailed(
                f"{folder} belongs to another user (uid {owner}), in a directory where anybody may write",
                "name a new directory with --data-dir, or run the command as that user",
                ExitCode.DATA_DIRECTORY,
            )


def _is_another_nodes(folder: Path) -> bool:
    """An interrupted restore may be begun again, and an earlier rehearsal is refused as not empty."""
    is_unclaimed = os.path.exists(folder / RESTORING_NAME) or is_rehearsal(folder)
    return os.path.exists(folder / IDENTITY_NAME) and not is_unclaimed
