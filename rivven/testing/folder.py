"""A backup folder on the file system that loses unsynced pages. Its calls run in the caller's thread."""

from __future__ import annotations

import posixpath
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from rivven.log.files import File, OpenMode
from rivven.remote.bucket import Body, Got, Listed
from rivven.remote.folder.files import Entry, Space
from rivven.remote.folder.objects import FolderObjects
from rivven.remote.folder.preparation import write_marker
from rivven.testing.files import CrashFiles


class CrashFolderFiles:
    """Implements `FolderFiles` on the directory `top` of `CrashFiles`."""

    def __init__(self, files: CrashFiles, top: str) -> None:
        self._files = files
        self._top = top

    def open(self, path: str, mode: OpenMode) -> File:
        return self._files.open(self._whole(path), mode)

    def list(self, directory: str) -> list[str]:
        return self._files.list(self._whole(directory))

    def describe(self, path: str) -> Entry:
        whole = self._whole(path)
        try:
            return Entry(False, self._files.size(whole), self._files.modified_ms(whole))
        except FileNotFoundError:
            self._files.watch(whole)  # It raises unless that is a directory.
            return Entry(True, 0, 0)

    def make_directory(self, path: str) -> None:
        self._files.make_directory(self._whole(path))

    def rename(self, source: str, target: str) -> None:
        self._files.rename(self._whole(source), self._whole(target))

    def remove(self, path: str) -> None:
        self._files.remove(self._whole(path))

    def remove_directory(self, path: str) -> None:
        self._files.remove_directory(self._whole(path))

    def sync_directory(self, path: str) -> None:
        self._files.sync_directory(self._whole(path))

    @contextmanager
    def locked(self, path: str, *, wait: bool) -> Iterator[bool]:
        lock = self._files.lock(self._whole(path))
        assert lock is not None or not wait, f"the only thread would wait for {path} for ever"
        try:
            yield lock is not None
        finally:
            if lock is not None:
                lock.release()

    def space(self) -> Space:
        return Space(self._files.free_bytes(self._top), self._files.capacity_bytes)

    def _whole(self, path: str) -> str:
        return posixpath.join(self._top, path)


def prepare_crash_folder(files: CrashFiles, top: str = "/backup", folder_id: str = "first") -> None:
    """Creates a backup folder, durably."""
    files.make_directory(top)
    files.sync_directory(posixpath.dirname(top))
    write_marker(CrashFolderFiles(files, top), folder_id)


class CrashFolderBucket:
    """Implements `Bucket` with the broker's own `FolderObjects`. A call may raise `PowerCut`."""

    def __init__(self, files: CrashFiles, top: str = "/backup", seed: int = 0) -> None:
        @contextmanager
        def open_folder() -> Iterator[CrashFolderFiles]:
            files.watch(top)
            yield CrashFolderFiles(files, top)

        self._objects = FolderObjects(open_folder, entropy=random.Random(seed).randbytes)  # noqa: S311

    def pulse(self) -> None:
        """Is called between the steps of a call. A test replaces it to act there."""

    async def put(
        self, key: str, body: Body | Sequence[Body], *, if_match: str | None = None, if_absent: bool = False
    ) -> str:
        parts = [body] if isinstance(body, bytes | bytearray | memoryview) else body
        return self._objects.put(self.pulse, key, parts, if_match, if_absent)

    async def get(self, key: str, start: int = 0, length: int | None = None) -> Got:
        return self._objects.get(self.pulse, key, start, length)

    async def read_into(self, key: str, start: int, buffer: memoryview) -> int:
        data = bytearray()
        self._objects.read(self.pulse, key, start, len(buffer), data.extend)
        buffer[: len(data)] = data
        return len(data)

    async def list(self, prefix: str, *, shallow: bool = False) -> Sequence[Listed]:
        return self._objects.list(self.pulse, prefix, shallow)

    async def folders(self, prefix: str) -> Sequence[str]:
        return self._objects.folders(self.pulse, prefix)

    async def holds(self, prefix: str) -> bool:
        return self._objects.holds(self.pulse, prefix)

    async def delete(self, keys: Sequence[str]) -> None:
        self._objects.delete(self.pulse, keys)

    async def location(self) -> str | None:
        return None
