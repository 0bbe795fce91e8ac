"""Prepares the directories in which a copy of a broker's disks is rehearsed.

They are marked while they are empty, and the operator unpacks the copy into them afterwards. So the command
cannot mark production's directory, and the copy is never there without the mark.
"""

from __future__ import annotations

import os

from rivven.app.rehearsed_copy import copy_of_member_failure
from rivven.app.storage import refusing_file_errors
from rivven.clock import SystemClock
from rivven.config.models import Config
from rivven.config.rehearsal import key_store_of
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.features.tiered_storage.rehearsal.directory import Mark, write_mark
from rivven.features.tiered_storage.rehearsal.preparation import check_rehearsal


def prepare_for_disk_copy(config: Config, production: Config, *, dry_run: bool) -> None:
    """Creates the empty directories of the rehearsal `config`, with the mark. Raises StartFailed."""
    if production.cluster is not None or (production.processes.count or 1) > 1:
        raise copy_of_member_failure()
    check_rehearsal(config, production)
    folders = config.data_dir, key_store_of(config.data_dir)
    with refusing_file_errors():
        for folder in filter(os.path.exists, folders):
            if held := sorted(set(os.listdir(folder)) - {"lost+found"}):
                raise StartFailed(
                    f"{folder} is not empty: it holds {held[0]}",
                    "name an empty directory with --data-dir, and unpack the copy into it afterwards",
                    ExitCode.DATA_DIRECTORY,
                )
        if dry_run:
            return
        for folder in folders:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_mark(config.data_dir, Mark(SystemClock().now_ms(), None))
