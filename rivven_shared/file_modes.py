"""Decides whether the mode of a file or directory lets other users in.

Kubernetes sets modes that look open and are not, and sets them again at each mount. With `fsGroup`, all that
is in a volume belongs to a group of the pod, which may read and write it, and directories are setgid. The
files of a Secret belong to root, and have mode 0644 by default. Nobody outside the pod reaches either.
"""

from __future__ import annotations

import functools
import os
import stat
from contextlib import suppress
from pathlib import Path

READ_OR_WRITE, WRITE = 0o077, 0o022


def open_to_others(path: str | Path, found: os.stat_result, bits: int = READ_OR_WRITE) -> bool:
    """Whether other users have one of `bits` on `path`, whose status is `found`. Raises OSError."""
    given = found.st_mode & bits
    if not given:
        return False
    real = Path(os.path.realpath(path))
    only_root_writes = found.st_uid == 0 and not given & WRITE
    if only_root_writes and is_in_mounted_secret(real):
        return False
    if given & stat.S_IRWXO or _has_access_list(real) or not _is_own_group(found.st_gid):
        return True
    if only_root_writes and os.geteuid() != 0:  # Root has given us the file through our group.
        return False
    directory = found if stat.S_ISDIR(found.st_mode) else real.parent.stat()
    return not (directory.st_mode & stat.S_ISGID and directory.st_gid == found.st_gid)


def is_in_mounted_secret(real: Path) -> bool:
    """Whether a path is in a Kubernetes Secret.

    The kubelet keeps each version in a directory `..TIME`, beside the link `..data`.
    """
    return any(
        folder.name.startswith("..") and os.path.lexists(folder.with_name("..data"))
        for folder in real.parents
    )


def _has_access_list(path: Path) -> bool:
    """Whether the path has an access control list. The group's bits then also cover the users in the list."""
    with suppress(OSError):
        return hasattr(os, "listxattr") and "system.posix_acl_access" in os.listxattr(path)
    return False


def _is_own_group(group: int) -> bool:
    if group != os.getegid() and group not in os.getgroups():
        return False
    # In a pod, the other accounts that the image lists do not run.
    return "KUBERNETES_SERVICE_HOST" in os.environ or _group_members(group) <= {0, os.geteuid()}


@functools.cache
def _group_members(group: int) -> frozenset[int]:
    import grp
    import pwd

    members = {user.pw_uid for user in pwd.getpwall() if user.pw_gid == group}
    with suppress(KeyError):
        for name in grp.getgrgid(group).gr_mem:
            with suppress(KeyError):
                members.add(pwd.getpwnam(name).pw_uid)
    return frozenset(members)
