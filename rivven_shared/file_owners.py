"""Keeps a file's owner when root replaces the file, and explains "Permission denied" errors by naming the
file's owner and the fix.
"""

from __future__ import annotations

import errno
import os
import re
import shlex
import stat
from contextlib import suppress
from pathlib import Path

_ACCESS_LIST = "system.posix_acl_access"
_CAUSES = 5
_RUNS_AS = ", and this process runs as "


def keep_owner(new: int, path: Path) -> os.stat_result | None:
    """Gives the open file `new`, which will replace `path`, the owner, group and access list of that file.

    Returns the old file's status, or None if there is none. The caller sets the mode afterwards. Raises
    OSError if the owner could not read the file any more.
    """
    try:
        old = path.stat()
    except FileNotFoundError:
        return None
    if old.st_uid != os.fstat(new).st_uid:
        # In a folder such as /tmp, anybody may have put a file there to be handed the new one.
        shared = path.parent.stat().st_mode & stat.S_IWOTH
        if not shared:
            with suppress(OSError):
                os.fchown(new, old.st_uid, -1)
        if old.st_uid not in (0, os.fstat(new).st_uid) and not old.st_mode & stat.S_IROTH:
            reason = "everybody may write to its folder" if shared else "only root can keep that"
            words = f"it belongs to {user_name(old.st_uid)}, and {reason}; replace it as that user"
            raise PermissionError(errno.EPERM, f"{words}, or chown it first", str(path))
    with suppress(OSError):  # The owner need not be a member of the file's group.
        os.fchown(new, -1, old.st_gid)
    if hasattr(os, "listxattr"):
        with suppress(OSError):
            os.setxattr(new, _ACCESS_LIST, os.getxattr(path, _ACCESS_LIST))
    return old


def why_failed(error: OSError) -> str:
    """Returns the system's message for an OSError. After "Permission denied", it adds who owns the file and
    how to fix the access.
    """
    words = error.strerror or str(error)
    if error.errno == errno.EACCES and (more := ownership_hint(error)):
        return f"{words}: {more}"
    return words


def ownership_hint(error: BaseException | None) -> str:
    """Returns a text that says who owns the file and how to fix the access, if the error or one of its causes
    is a "Permission denied" for a file. Otherwise returns "".
    """
    for _ in range(_CAUSES):
        if isinstance(error, OSError) and error.errno == errno.EACCES and isinstance(error.filename, str):
            return why_denied(error.filename)
        error = error and (error.__cause__ or error.__context__)
    return ""


def with_ownership_hint(reason: str, hint: str = "") -> tuple[str, str]:
    """Returns an error's (reason, hint). If the reason quotes a "Permission denied", the file's owner and the
    fix are added. A hint to restore a backup is then replaced, because the file is not damaged.
    """
    quoted = re.search(r"\[Errno 13\] Permission denied: '([^']+)'", reason)
    if quoted and (more := why_denied(quoted[1])):
        reason = f"{reason}: {more}"
    if _RUNS_AS in reason and hint.startswith("restore "):
        hint = "correct the owner or the mode; nothing was changed"
    return reason, hint


def why_denied(name: str) -> str:
    """Explains which owner or mode keeps this process from reading or writing a path, and how to fix it.
    Empty if no obstacle is found.
    """
    path = Path(os.path.realpath(name))
    needs = [(folder, os.X_OK) for folder in reversed(path.parents)]
    needs += [
        (path, os.R_OK | (os.X_OK if os.path.isdir(path) else 0)),
        (path, os.W_OK),
        (path.parent, os.W_OK),
    ]
    for entry, need in needs:
        with suppress(OSError):
            found = entry.stat()
            if not os.access(entry, need):
                return _describe_obstacle(entry, found, on_the_way=entry != path)
    return ""


def _describe_obstacle(entry: Path, found: os.stat_result, *, on_the_way: bool) -> str:
    me, quoted = user_name(os.geteuid()), shlex.quote(str(entry))
    if found.st_uid == os.geteuid():
        cure = f"run `chmod u+rwX {quoted}`"
    elif on_the_way and (len(entry.parts) <= 2 or str(entry.parent) in ("/home", "/usr", "/var")):
        cure = f"use a folder that belongs to {me}"  # Nobody should give away /root or /var/lib.
    elif on_the_way:
        cure = f"as root, run `chown {me} {quoted}` unless others need that folder"
    else:
        cure = f"as root, run `chown {'-R ' if stat.S_ISDIR(found.st_mode) else ''}{me} {quoted}`"
    owner = f"{user_name(found.st_uid)}:{_group_name(found.st_gid)}"
    mode = stat.S_IMODE(found.st_mode)
    return f"{entry} belongs to {owner} with mode {mode:o}{_RUNS_AS}{me}; {cure}"


def user_name(number: int) -> str:
    import pwd

    with suppress(KeyError):
        return pwd.getpwuid(number).pw_name
    return str(number)


def _group_name(number: int) -> str:
    import grp

    with suppress(KeyError):
        return grp.getgrgid(number).gr_name
    return str(number)
