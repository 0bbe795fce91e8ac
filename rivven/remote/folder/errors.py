"""The faults of a backup folder. Each has its own remedy, which `remote.faults` names."""

from __future__ import annotations

import errno

from rivven.remote.bucket import BucketError, Denied, NoVerdict


class NoFolder(Denied):
    """The folder or its marker is not there, as when its volume is not mounted."""

    reason = "no_folder"


class OtherFolder(Denied):
    """Another backup folder has taken the place of the one that this process began with."""

    reason = "other_folder"


class FolderDenied(Denied):
    """A file may not be used: it is another user's, a symbolic link, or in the wrong place."""

    reason = "folder_denied"


class FolderReadOnly(Denied):
    """The folder's file system takes no writes."""

    reason = "folder_read_only"


class FolderFull(NoVerdict):
    """There is no room. It is no `Denied`, which would also stop the deletions that make room."""

    reason = "folder_full"


_KINDS: dict[int | None, type[BucketError]] = {
    errno.ENOSPC: FolderFull,
    errno.EDQUOT: FolderFull,
    errno.EROFS: FolderReadOnly,
    errno.EACCES: FolderDenied,
    errno.EPERM: FolderDenied,
    errno.ELOOP: FolderDenied,
    errno.ENOTDIR: FolderDenied,
    errno.EISDIR: FolderDenied,
    errno.ESTALE: NoFolder,
    errno.ENOTCONN: NoFolder,
    errno.ENODEV: NoFolder,
}

BY_NAME = {kind.__name__: kind for kind in (*_KINDS.values(), OtherFolder)}


def fault_of(error: OSError) -> BucketError:
    """Returns the fault that an error of the file system stands for. It is never `Missing`."""
    subject = f"{error.filename}: " if error.filename else ""
    return _KINDS.get(error.errno, NoVerdict)(f"{subject}{error.strerror or error}")
