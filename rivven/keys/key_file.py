"""Accesses key files through the log's file system. `rivven_keys.key_file` defines how they are written."""

from __future__ import annotations

from rivven.log.files import File, Lock, OpenMode, OsFile, OsFiles
from rivven_keys.files import give_to_owner_of, lock_private, open_private
from rivven_keys.key_file import *  # noqa: F403


class PrivateOsFiles(OsFiles):
    """The real file system, for key files. It refuses to open a file that other users can read or write, and
    to lock (and so to change) a directory in which other users can create files.
    """

    def lock(self, path: str) -> Lock | None:
        return lock_private(path)

    def rename(self, source: str, target: str) -> None:
        give_to_owner_of(source, target)
        super().rename(source, target)

    def open(self, path: str, mode: OpenMode) -> File:
        return OsFile(open_private(path, mode))
