"""Refuses a used data directory that looks new, before anything is written or a cluster is asked.

It may be empty beside a used key store, most often because its volume is not mounted. Or its `identity.json`
is missing, or older than its membership. A start would write a new identity or found a new cluster, and a
node with `cluster.lost_disk: replace` would give up its old disk. `founding` judges `node.cluster_id_file`.
"""

from __future__ import annotations

import os
from pathlib import Path

from rivven.app.founding import check_record
from rivven.app.storage import (
    BOOTSTRAP_NAME,
    METADATA_JOURNAL,
    QUORUM_JOURNAL,
    RESTORING_NAME,
    SEALED_MARK,
    file_exists,
    stored_identity,
)
from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.log.directory import PARTITIONS_NAME
from rivven.log.identity import FORMAT, IDENTITY_NAME, DirectoryRefused


def require_data(config: Config, exit_code: ExitCode = ExitCode.KEYS) -> None:
    """Raises StartFailed if the data directory has been used, and its data or its identity is not there.

    `exit_code` is for missing data. systemd starts the broker again after the default code, so a volume that
    is mounted late is found.
    """
    _require_files(config, exit_code)
    _require_identity(config.data_dir)
    check_record(config)


def _require_identity(data_dir: Path) -> None:
    try:
        names = set(_list_directory(data_dir))
        if RESTORING_NAME in names or not names & {METADATA_JOURNAL, QUORUM_JOURNAL}:
            return
        identity = stored_identity(data_dir)
    except OSError, DirectoryRefused:
        return  # Opening the directory says why it cannot be read.
    if identity is None:
        raise StartFailed(
            f"{data_dir / IDENTITY_NAME}: the identity file is missing, and the directory has metadata",
            "restore it from the newest backup of this directory; nothing was changed. Without a backup, see"
            " docs/reference/restoring-files.md",
            ExitCode.DATA_DIRECTORY,
        )
    # A founder keeps its own journal until its identity says that it is a member.
    if not identity.member and METADATA_JOURNAL not in names:
        raise StartFailed(
            f"{data_dir / IDENTITY_NAME}: the identity file is from before this node became a member of its"
            " cluster",
            f'restore a newer one, or set "format" in it to {FORMAT}; nothing was changed',
            ExitCode.DATA_DIRECTORY,
        )


def _require_files(config: Config, exit_code: ExitCode) -> None:
    data_dir = config.data_dir
    store = config.storage.encryption.key_directory_of(data_dir)
    if not _is_empty(data_dir) or not file_exists(store / SEALED_MARK, exit_code):
        return
    if config.cluster is None:
        way = (
            "restore a backup, or begin without data by moving the key store's files elsewhere"
            " (keep them, because backups need them)"
        )
    else:
        way = (
            f"move the key store's files elsewhere, run `rivven cluster replace {config.node.id}` and join"
            " again; if no node has data, leave the files and restore a backup"
        )
    state = "holds no data" if os.path.exists(data_dir) else "does not exist"
    raise StartFailed(
        f"the data directory {data_dir} {state}, but its key store {store} has been used:"
        " the data's volume may not be mounted",
        "check that the volume is mounted, and that data_dir and storage.encryption.key_directory are right;"
        f" nothing was changed. If the data is really gone, {way}",
        exit_code,
    )


def _is_empty(data_dir: Path) -> bool:
    """Whether a data directory holds no data.

    Leftovers of a refused start, such as an identity, do not count.
    """
    try:
        names = set(_list_directory(data_dir))
        return not (
            names & {METADATA_JOURNAL, QUORUM_JOURNAL, RESTORING_NAME}
            or names >= {IDENTITY_NAME, BOOTSTRAP_NAME}  # A replaced member has no journal for a moment.
            or _list_directory(data_dir / PARTITIONS_NAME)
        )
    except OSError:
        return False  # Opening the directory says why it cannot be read.


def _list_directory(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []
