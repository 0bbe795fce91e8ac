"""The identity of a data directory: `identity.json`, its format version, and the lock on it.

The file names the cluster and the node that the directory belongs to. A start compares it with the
configuration, so that a wrong volume is refused before anything is changed. The lock keeps a second broker,
or an offline tool, from using the directory at the same time.

The functions block. Each refusal (`DirectoryRefused`) is one line with a hint, printed before exit.
"""

from __future__ import annotations

import errno
import json
from base64 import urlsafe_b64encode
from collections.abc import Callable
from dataclasses import dataclass, replace
from uuid import UUID

from rivven.errors import StorageFailed
from rivven.log import framed_file
from rivven.log.files import NO_SPACE, Files, Lock
from rivven_shared.file_owners import why_failed

IDENTITY_NAME = "identity.json"
LOCK_NAME = "lock"
SINGLE_FORMAT = 1
FORMAT = 2
"""The format version of the data directory. Raise it when older versions must not open the directory.
Only members of a cluster have format 2."""
IDENTITY_BYTES_MAX = 65536
"""The size limit of the identity file, which holds five short values."""
READ_ONLY_HINT = (
    "if a disk error made it read-only (see dmesg), check the disk, repair the file system and mount it"
    " again; otherwise mount the volume writable"
)


class DirectoryRefused(StorageFailed):
    """The data directory cannot be used. `hint` says what to do."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.hint = hint


class DirectoryLocked(DirectoryRefused):
    """Another process holds the lock."""


class DirectoryNotPermitted(DirectoryRefused):
    """This user may not read or write the directory."""


class DirectoryTooNew(DirectoryRefused):
    """A later version of this program wrote the directory."""


class DirectoryOfAnother(DirectoryRefused):
    """The directory belongs to another node or cluster."""


@dataclass(frozen=True, slots=True)
class DirectoryIdentity:
    """The content of `identity.json`."""

    cluster_id: str
    node_id: int
    directory_id: UUID
    member: bool = False
    """Whether the directory belongs to a member of a cluster, and not to a single node."""


def lock_directory(files: Files, path: str) -> Lock:
    """Create the directory if needed and take its lock. Raises DirectoryRefused."""
    try:
        if not files.exists(path):
            _make_with_parents(files, path)
        lock = files.lock(f"{path}/{LOCK_NAME}")
    except OSError as error:
        raise refusal(path, error) from error
    if lock is None:
        raise DirectoryLocked(
            f"data directory {path} is in use by another process",
            "stop that broker, or give this one another data_dir",
        )
    return lock


def load_or_create(
    files: Files, path: str, node_id: int, cluster_id: str | None, entropy: Callable[[int], bytes]
) -> DirectoryIdentity:
    """Read the identity, or write it at the first start. `cluster_id` None means the stored or a new id.

    Raises DirectoryRefused.
    """
    name = f"{path}/{IDENTITY_NAME}"
    try:
        found = read_identity(files, name)
        if found is None:
            new = DirectoryIdentity(
                cluster_id or _new_cluster_id(entropy), node_id, UUID(bytes=entropy(16), version=4)
            )
            _write(files, name, new)
            return new
    except OSError as error:
        raise refusal(path, error) from error
    check_owner(path, found, node_id, cluster_id)
    return found


def check_owner(path: str, found: DirectoryIdentity, node_id: int, cluster_id: str | None) -> None:
    """Raises DirectoryOfAnother unless the directory belongs to this node, and to this cluster if given."""
    if found.node_id != node_id:
        raise DirectoryOfAnother(
            f"data directory {path} belongs to node {found.node_id}, this is node {node_id}",
            "set node.id to what it was, or give this node another data_dir",
        )
    if cluster_id is not None and found.cluster_id != cluster_id:
        raise DirectoryOfAnother(
            f"data directory {path} belongs to cluster {found.cluster_id}, not {cluster_id}",
            "give this node another data_dir",
        )


def mark_as_cluster_member(files: Files, path: str, identity: DirectoryIdentity) -> DirectoryIdentity:
    """Note durably that the directory belongs to a cluster from now on. Raises OSError."""
    identity = replace(identity, member=True)
    _write(files, f"{path}/{IDENTITY_NAME}", identity)
    return identity


def refusal(path: str, error: OSError) -> DirectoryRefused:
    """Translate an operating system error at start-up into a refusal with a hint."""
    reason, hint = why_failed(error), hint_for(error)
    if error.filename not in (None, path):
        reason = f"{error.filename}: {reason}"
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
        return DirectoryNotPermitted(f"data directory {path} is not readable and writable: {reason}", hint)
    return DirectoryRefused(f"data directory {path} cannot be used: {reason}", hint)


def hint_for(error: OSError) -> str:
    """What the operator should do about a file or folder that a start cannot use."""
    if error.errno in (errno.EACCES, errno.EPERM):
        return "give the directory to the user that runs the broker (chown -R, chmod 700)"
    if error.errno == errno.EROFS:
        return READ_ONLY_HINT
    if error.errno in NO_SPACE:
        return "make a few MiB of room on its disk; once started, the broker keeps enough to delete topics"
    return "check the path and the disk, and that every volume is mounted"


def _make_with_parents(files: Files, path: str) -> None:
    parent = path.rstrip("/").rpartition("/")[0]
    if parent and not files.exists(parent):
        _make_with_parents(files, parent)
    files.make_directory(path)
    files.sync_directory(parent or ("/" if path.startswith("/") else "."))


def read_identity(files: Files, name: str) -> DirectoryIdentity | None:
    """Reads a data directory's identity from the file `name`, or returns None if there is none. Raises
    DirectoryRefused and OSError.
    """
    if not files.exists(name):
        return None
    content = files.open(name, "read").read(IDENTITY_BYTES_MAX, 0)
    try:
        fields = json.loads(content)
        version = fields["format"]
        if not isinstance(version, int):
            raise TypeError("the field `format` is not a number")
        if version > FORMAT:
            raise DirectoryTooNew(
                f"{name} has format {version}, newer than {FORMAT}, the newest this version reads",
                "start the version of the broker that wrote it, or a later one",
            )
        return DirectoryIdentity(
            str(fields["cluster_id"]),
            int(fields["node_id"]),
            UUID(fields["directory_id"]),
            member=version > SINGLE_FORMAT,
        )
    except (ValueError, KeyError, TypeError) as error:
        raise DirectoryRefused(
            f"{name} is damaged: {error!r}",
            "restore it from the newest backup; the data beside it is untouched",
        ) from None


def _write(files: Files, name: str, identity: DirectoryIdentity) -> None:
    fields = {
        "format": FORMAT if identity.member else SINGLE_FORMAT,
        "cluster_id": identity.cluster_id,
        "node_id": identity.node_id,
        "directory_id": str(identity.directory_id),
    }
    framed_file.replace(files, name, json.dumps(fields, indent=2).encode() + b"\n")


def _new_cluster_id(entropy: Callable[[int], bytes]) -> str:
    """Sixteen random bytes in URL-safe base64 without padding, as Kafka writes cluster ids."""
    text = urlsafe_b64encode(UUID(bytes=entropy(16), version=4).bytes).decode().rstrip("=")
    return "A" + text[1:] if text.startswith("-") else text  # Kafka's tools would take "-" for an option
