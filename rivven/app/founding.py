"""Decides whether a node may found a cluster, and keeps the record by which it does so only once.

A node with a single node's data founds a cluster from it if it `is_founder`. For an empty data directory
the rule is `when_empty`. The record is the file `node.cluster_id_file`, which outlives the data's disk:

| record          | data directory  | the node                                                          |
|-----------------|-----------------|-------------------------------------------------------------------|
| none            | any             | starts as without the key, and writes the record                  |
| a cluster's id  | of that cluster | starts                                                            |
| a cluster's id  | empty           | joins only that cluster, or waits; with nobody to ask, it refuses |
| a cluster's id  | of another      | refuses                                                           |
| damaged         | any             | refuses; the file is never replaced, as it may be another one     |

Why a crash is safe
-------------------
The record is written atomically, after the metadata is durable, and before a client is served or another
node admitted. A crash before it leaves data that the next start records. If that data is lost too, nobody
has used its cluster.
"""

from __future__ import annotations

import os
import re
from enum import Enum, auto
from pathlib import Path

from rivven.app.storage import METADATA_JOURNAL, file_exists, stored_identity
from rivven.config.cluster import ClusterConfig
from rivven.config.models import Config
from rivven.config.value_types import parse_address
from rivven.core.private_files import PrivateFileError, read_bounded, write_for_service
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.log.identity import DirectoryRefused
from rivven_shared.file_owners import why_failed

_CLUSTER_ID = re.compile(rb"[A-Za-z0-9_-]{22}")


class Founds(Enum):
    """When a node with an empty data directory founds a cluster."""

    AT_ONCE = auto()
    IF_ALL_ARE_EMPTY = auto()
    """Once every other node of `cluster.join` has said that it has no cluster either."""
    NEVER = auto()


def is_founder(cluster: ClusterConfig | None) -> bool:
    """Whether a single node's data, or a restored backup, may become a cluster with these settings."""
    if cluster is None or not cluster.join:
        return True
    own = cluster.listener.advertised or cluster.listener.bind
    return parse_address(cluster.join[0]) == parse_address(own)


def when_empty(config: Config) -> Founds:
    """Raises StartFailed if the record cannot be read."""
    cluster = config.cluster
    if recorded_cluster(config) is not None:
        return Founds.NEVER
    if cluster is None or not cluster.join:
        return Founds.AT_ONCE
    if cluster.found and is_founder(cluster):
        return Founds.IF_ALL_ARE_EMPTY
    return Founds.NEVER


def recorded_cluster(config: Config) -> str | None:
    """Returns the id of the cluster that this node has belonged to, if any. Raises StartFailed."""
    path = config.node.cluster_id_file
    if path is None:
        return None
    try:
        content = read_bounded(path)
    except PrivateFileError as error:
        raise _file_failure(str(error), "name a file that the broker's user can read") from None
    if content is None:
        if path.is_symlink():
            raise _file_failure(f"{path} is a link to a missing file", "mount its volume, or delete the link")
        return None
    if not _CLUSTER_ID.fullmatch(content.strip()):
        raise _file_failure(
            f"{path} does not hold a cluster's id",
            "check the path, or write the `cluster_id` of `rivven cluster status` into the file."
            " If the data directory is intact, you can delete the file, and the next start writes it",
        )
    return content.strip().decode()


def record_cluster(config: Config, cluster_id: str) -> None:
    """Writes the record durably, unless it exists. Raises StartFailed."""
    path = config.node.cluster_id_file
    if path is None:
        return
    if recorded_cluster(config) is not None:
        require_own_cluster(config, cluster_id, f"the data directory {config.data_dir}")
        return
    try:
        write_for_service(path, f"{cluster_id}\n".encode())
    except OSError as error:
        raise _unwritable_failure(path, why_failed(error)) from None


def check_record(config: Config) -> None:
    """Raises StartFailed if a start must refuse because of the record. It changes nothing."""
    path = config.node.cluster_id_file
    if path is None:
        return
    if Path(os.path.realpath(path)).is_relative_to(os.path.realpath(config.data_dir)):
        raise _file_failure(
            f"{path} would be lost with the data directory", "put it beside the configuration file"
        )
    if recorded_cluster(config) is None:
        _require_writable(path)
        return
    try:
        identity = stored_identity(config.data_dir)
    except OSError, DirectoryRefused:
        return  # Opening the directory says why it cannot be read.
    if identity is not None:
        require_own_cluster(config, identity.cluster_id, f"the data directory {config.data_dir}")
    if not _has_others_to_ask(config.cluster):
        refuse_to_found_again(config)


def require_own_cluster(config: Config, cluster_id: str, what: str) -> None:
    """Raises StartFailed if the record names another cluster than `cluster_id`, to which `what` belongs."""
    recorded, path = recorded_cluster(config), config.node.cluster_id_file
    if recorded not in (None, cluster_id):
        raise StartFailed(
            f"{what} belongs to cluster {cluster_id}, but {path} says that this node belongs to {recorded}",
            f"check that this is the right data; only if the node should change its cluster, delete {path}",
            ExitCode.DATA_DIRECTORY,
        )


def refuse_to_found_again(config: Config) -> None:
    """Raises StartFailed if there is a record, and the data directory has no metadata to go with it."""
    recorded, path = recorded_cluster(config), config.node.cluster_id_file
    if recorded is None or _has_metadata(config.data_dir):
        return
    way = "restore a backup: `rivven cluster restore`, or `rivven setup --restore`"
    if config.cluster is not None:
        way = (
            f"run `rivven cluster replace {config.node.id}`, name the other nodes in cluster.join, and start"
            f" this one; if no node has data, {way}"
        )
    raise StartFailed(
        f"the data directory {config.data_dir} holds no metadata, but {path} says that this node belongs to"
        f" cluster {recorded}",
        f"check that the data's volume is mounted; nothing was changed. If the data is really gone, {way}."
        f" To begin a new, empty cluster instead, delete {path}",
        ExitCode.DATA_DIRECTORY,
    )


def _has_metadata(data_dir: Path) -> bool:
    """A member counts even without its journal: it founds nothing, and gets the metadata from the others."""
    try:
        identity = stored_identity(data_dir)
    except OSError, DirectoryRefused:
        return True  # Opening the directory says why it cannot be read.
    return identity is not None and (identity.member or file_exists(data_dir / METADATA_JOURNAL))


def _has_others_to_ask(cluster: ClusterConfig | None) -> bool:
    if cluster is None:
        return False
    own = parse_address(cluster.listener.advertised or cluster.listener.bind)
    return any(parse_address(address) != own for address in cluster.join)


def _require_writable(path: Path) -> None:
    if not path.parent.is_dir():
        raise _unwritable_failure(path, "its folder does not exist")
    if not os.access(path.parent, os.W_OK | os.X_OK):
        raise _unwritable_failure(path, "its folder is read-only for this user")


def _unwritable_failure(path: Path, why: str) -> StartFailed:
    return _file_failure(
        f"{path} cannot be written: {why}",
        "let the broker's user write to that folder, or write the cluster's id into the file yourself",
    )


def _file_failure(reason: str, hint: str) -> StartFailed:
    return StartFailed(f"node.cluster_id_file: {reason}", hint, ExitCode.CONFIG)
