"""Checks beside a running broker that the next start would find its data directory, and could use it.

The checks block, and only read. Each is one that a start makes, or shows that a start would lack data.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from rivven.app.founding import is_founder
from rivven.app.keys.secrets import check_secrets
from rivven.app.metadata_journal import unmounted_volume_failure
from rivven.app.missing_data_check import require_data
from rivven.app.reused_user_names import FILE_NAMES
from rivven.app.services import Services
from rivven.app.storage import (
    member_alone_failure,
    refuse_unfinished_restore,
    refusing_file_errors,
    single_joining_failure,
    stored_identity,
)
from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartCheck, StartFailed
from rivven.identity.removed_principal_cleanup import stored_file_names
from rivven.log.directory import PARTITIONS_NAME, check_ends
from rivven.log.identity import IDENTITY_NAME, LOCK_NAME, DirectoryIdentity, DirectoryRefused, check_owner


def data_directory_checks(s: Services, config: Config) -> Iterator[StartCheck]:
    """Yields the checks for the next start. Call it on the loop, and them on a thread."""
    yield from data_checks(s, config)
    if config.audit.enabled and (trail := config.audit.file_path(config.data_dir)):
        is_required = any(output.type == "file" and output.is_required for output in config.audit.outputs)
        if is_required:
            yield partial(_check_audit_file, trail)


def data_checks(s: Services, config: Config) -> Iterator[StartCheck]:
    """Yields those of `data_directory_checks` that concern the broker's data."""
    directory = s.replicas.directory
    yield partial(_check_data_directory, s, config, directory.identity)
    if s.cluster is None and directory.partitions_on_disk():
        yield partial(_check_partitions, s, config.data_dir / PARTITIONS_NAME)


def _check_data_directory(s: Services, config: Config, identity: DirectoryIdentity) -> None:
    path = config.data_dir
    require_data(config)
    refuse_unfinished_restore(path)
    with refusing_file_errors():
        try:
            _require_own_directory(s.config.data_dir, path, identity)
            check_owner(str(path), identity, config.node.id, None)
            check_ends(s.storage.files, str(path))
        except DirectoryRefused as error:
            raise StartFailed(error.message, error.hint, ExitCode.DATA_DIRECTORY) from None
        for each in (path, path / LOCK_NAME, path / PARTITIONS_NAME):
            _require_writable(each)
        _check_journal(Path(s.storage.journal.path))
    if identity.member and config.cluster is None:
        raise member_alone_failure(path)
    if not identity.member and not is_founder(config.cluster):
        raise single_joining_failure(path)
    check_secrets(s.storage.secrets)
    stored_file_names(path / FILE_NAMES, s.storage.secrets)


def _require_own_directory(in_use: Path, named: Path, identity: DirectoryIdentity) -> None:
    """Refuses any directory but the one in use. A start might accept it, and would then lack records."""
    if named != in_use and not (named.exists() and in_use.exists() and named.samefile(in_use)):
        raise StartFailed(
            f"data_dir is {named}, but this broker's data is in {in_use}",
            "set data_dir back, or move the data there while the broker is stopped",
            ExitCode.DATA_DIRECTORY,
        )
    if stored_identity(named) != identity:
        raise StartFailed(
            f"{named / IDENTITY_NAME} is missing, or is not the one with which this broker has started",
            "put the data directory back, or mount its volume again",
            ExitCode.DATA_DIRECTORY,
        )


def _check_journal(path: Path) -> None:
    if not path.exists():
        raise StartFailed(
            f"{path}: the metadata journal is missing",
            "put it back; on Linux the running broker still has it open, below /proc/PID/fd",
            ExitCode.STORAGE,
        )
    _require_writable(path)


def _check_partitions(s: Services, folder: Path) -> None:
    with refusing_file_errors():
        names = set(os.listdir(folder) if folder.exists() else ()) - {"lost+found"}
    # The broker is asked again, because its last topic may have been deleted meanwhile.
    if not names and folder.parent == s.config.data_dir and s.replicas.directory.has_directories:
        raise unmounted_volume_failure(str(folder))


def _check_audit_file(path: Path) -> None:
    """A start opens the file, or creates it and at most one folder."""
    try:
        existing = next((each for each in (path, path.parent) if each.exists()), path.parent.parent)
        os.stat(existing)
        if path.is_dir():
            raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
        if existing != path and not existing.is_dir():
            raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
        _require_writable(existing)
    except OSError as error:
        raise StartFailed(
            f"a required audit output cannot be opened: {path}: {error.strerror}",
            "check audit.log_path and audit.output",
            ExitCode.DATA_DIRECTORY,
        ) from None


def _require_writable(path: Path) -> None:
    """Raises OSError if a file or folder exists, and the broker's user cannot change it."""
    if path.exists() and not os.access(path, os.R_OK | os.W_OK):
        code = errno.EROFS if os.statvfs(path).f_flag & os.ST_RDONLY else errno.EACCES
        raise OSError(code, os.strerror(code), str(path))
