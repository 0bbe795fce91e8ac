"""Refuses a copy of a broker's disks that would reach production, or cannot run, as a rehearsal."""

from __future__ import annotations

import os
from pathlib import Path

from rivven.app.storage import stored_identity
from rivven.config.processes import PROCESSES_NAME
from rivven.config.rehearsal import key_store_of
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.log.identity import DirectoryRefused


def check_rehearsed_copy(data_dir: Path) -> None:
    """Raises StartFailed for what was unpacked into a rehearsal's directories, before anything is opened."""
    if _is_of_member(data_dir):
        raise copy_of_member_failure()
    own = Path(os.path.realpath(data_dir)), key_store_of(data_dir)
    for link in (path for folder in own for path in folder.rglob("*") if path.is_symlink()):
        target = Path(os.path.realpath(link))
        if not any(map(target.is_relative_to, own)):
            raise StartFailed(
                f"{link} is a link to {target}, which may be production's, and a rehearsal would change it",
                "put a copy in the link's place",
                ExitCode.DATA_DIRECTORY,
            )


def _is_of_member(data_dir: Path) -> bool:
    try:
        identity = stored_identity(data_dir)
    except OSError, DirectoryRefused:
        identity = None  # Opening the directory says why it cannot be read.
    return (identity is not None and identity.member) or os.path.lexists(data_dir / PROCESSES_NAME)


def copy_of_member_failure() -> StartFailed:
    return StartFailed(
        "the disks of a cluster's node, or of a broker with several processes, cannot be rehearsed: they"
        " start only with the other nodes, and hold only a part of the records",
        "check the copy with `rivven log verify DIR`, and start no broker on it; a backup with"
        " storage.remote.backup can be rehearsed",
        ExitCode.CLUSTER,
    )
