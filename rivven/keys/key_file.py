"""Key files on the file system as the log has it; how they are written is in `rivven_keys.key_file`."""

from __future__ import annotations

from rivven.log.files import File, Lock, OpenMode, OsFile, OsFiles
from rivven_keys.files import check_directory_of, open_private
from rivven_keys.key_file import *  # noqa: F403


class PrivateFiles(OsFiles):
    """The real file system, for keys: a file that other users can read or write is not opened, and nothing
    is locked, and so nothing changed, in a directory where they could put files of their own."""

    def lock(self, path: str) -> Lock | None:
        check_directory_of(path)
        return super().lock(path)

    def open(self, path: str, mode: OpenMode) -> File:
        return OsFile(open_private(path, mode))
