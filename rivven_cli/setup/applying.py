"""Applies a folder's job on its node. `install.sh` calls this as root, once /etc/rivven and the unit exist.

The order
---------
1. Refuse the folder of another node or cluster, and one that is older than the last one applied.
2. Check the result in a temporary directory, as the service's user. No file of the node has changed so far.
3. Prepare the backup: mark its folder, or stop the service and copy the folder into the bucket.
4. Write the `Progress`, the files, and then the configuration that names them. Each write is atomic.
5. Restore, if the job asks for it.
6. Reload or restart the service, delete obsolete files, and clear `Progress.owes_restart`.

Why an interruption is safe
---------------------------
Every step can be repeated, and the plan is made anew from the files. Only an owed restart cannot be seen in
them, so it is recorded before they change. A key and its certificate are two writes: a running broker keeps
its former pair until they match.

Why root is safe
----------------
The service's user owns /etc/rivven, and so chooses the paths and plug-ins that the configuration names.
So files are written with that owner's rights, and commands that load the configuration run as that user.
"""

from __future__ import annotations

import fcntl
import json
import os
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from rivven.app.storage import METADATA_JOURNAL, QUORUM_JOURNAL, RESTORING_NAME, stored_identity
from rivven.config.load import parse_yaml, validate
from rivven.config.models import Config
from rivven.core.private_files import write_for_service, write_private
from rivven.log.identity import DirectoryRefused
from rivven.remote.folder.objects import MARKER
from rivven_cli.data_directory import translating_config_errors
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.setup.job import Job, read_job
from rivven_cli.setup.node_changes import WRITE_ANEW, Change, plan_change
from rivven_cli.setup.node_files import CONFIG_NAME, PROGRESS_NAME, USERS_NAME
from rivven_cli.setup.service import Service
from rivven_cli.setup.unit_files import allow_writes_to
from rivven_cli.setup.yaml_edit import edit_yaml


class Progress(msgspec.Struct, frozen=True):
    written_ns: int = 0
    """When the last folder that was applied had been written."""
    owes_restart: bool = False


def apply_folder(folder: Path, service: Service) -> str:
    """Returns what the service does now. Raises CommandFailed and OSError."""
    job = read_job(folder)
    with _locked(service.etc):
        content = (service.etc / CONFIG_NAME).read_bytes()
        config = _load(content, service)
        progress = _read_progress(service.etc)
        has_data = _has_data(service.data_dir)
        _refuse_other_node(job, config, service)
        if job.is_new and has_data:
            return _start_existing_node(job, config, progress, service)
        if job.is_of_first_day and job.written_ns != progress.written_ns:
            _refuse_other_setup(folder, service.etc)
        if job.written_ns < progress.written_ns:
            hint = f"{WRITE_ANEW}. If a clock was wrong, delete {service.etc / PROGRESS_NAME}"
            raise CommandFailed("the folder is outdated: a later one has been installed", hint, Exit.REFUSED)

        change = plan_change(job, config, service.etc)
        new_content = edit_yaml(content, change.settings)
        new_config = _load(new_content, service)
        files = {**change.files, service.etc / CONFIG_NAME: new_content}
        files = {path: each for path, each in files.items() if _differs(path, each)}
        _require_writable(files, service)
        with _staged(new_content, change, service) as staged:
            _check_result(job, staged, service)
            _prepare_backup(job, change, staged, service)

        owes_restart = progress.owes_restart or (change.needs_restart and bool(files))
        _write_progress(service.etc, Progress(job.written_ns, owes_restart))
        _write_files(files, service)
        if job.is_new or (job.backup is not None and job.backup.is_on):
            allow_writes_to(_backup_folder(new_config), service)
        if job.keyrings is not None:
            _restore(job.keyrings, _backup_folder(new_config), service)
        if job.is_new:
            result = _start_new_node(new_config, service, restarts=owes_restart)
        else:
            result = _put_in_force(change, service, restarts=owes_restart)
        for path in change.obsolete:
            path.unlink(missing_ok=True)
        _write_progress(service.etc, Progress(job.written_ns))
        return result


@contextmanager
def _locked(etc: Path) -> Iterator[None]:
    descriptor = os.open(etc, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CommandFailed("another install.sh is running", "wait for its end", Exit.EXISTS) from None
        yield
    finally:
        os.close(descriptor)


def _load(content: bytes, service: Service) -> Config:
    where = str(service.etc / CONFIG_NAME)
    with translating_config_errors():
        return validate(parse_yaml(content, where) | {"data_dir": str(service.data_dir)}, where)


def _read_progress(etc: Path) -> Progress:
    try:
        return msgspec.json.decode((etc / PROGRESS_NAME).read_bytes(), type=Progress)
    except FileNotFoundError:
        return Progress()
    except msgspec.MsgspecError:
        raise CommandFailed(f"{etc / PROGRESS_NAME} is damaged", "delete it", Exit.CONFIG) from None


def _write_progress(etc: Path, progress: Progress) -> None:
    write_for_service(etc / PROGRESS_NAME, msgspec.json.encode(progress))


def _has_data(data_dir: Path) -> bool:
    """What a refused start or an interrupted restore has left does not count."""
    has_metadata = any((data_dir / name).exists() for name in (METADATA_JOURNAL, QUORUM_JOURNAL))
    return has_metadata and not (data_dir / RESTORING_NAME).exists()


def _refuse_other_node(job: Job, config: Config, service: Service) -> None:
    hosts = [listener.advertised_address.host for listener in config.listeners]
    if job.host.lower() not in map(str.lower, hosts) or job.node_id not in (None, config.node.id):
        wanted = job.host if job.node_id is None else f"node {job.node_id} on {job.host}"
        reason = f"the folder is for {wanted}, and this is node {config.node.id} on {hosts[0]}"
        raise CommandFailed(reason, "copy this node's folder here", Exit.REFUSED)
    own = _cluster_of(config, service.data_dir)
    if job.cluster_id is not None and own not in (None, job.cluster_id):
        reason = f"the folder is for cluster {job.cluster_id}, and this node belongs to {own}"
        raise CommandFailed(reason, "check --name of `rivven setup`", Exit.REFUSED)
    if job.cluster_id is not None and own is None and not job.is_new:
        hint = "mount its volume; if the data is lost, use `rivven setup --replace` or --restore"
        raise CommandFailed(f"{service.data_dir} holds no data", hint, Exit.DATA_DIRECTORY)


def _refuse_other_setup(folder: Path, etc: Path) -> None:
    """There is no cluster's id to compare yet, but each setup has its own password for the administrator."""
    if _differs(etc / USERS_NAME, (folder / "etc" / USERS_NAME).read_bytes()):
        hint = "to discard that node, see 'Start again' in docs/reference/setup.md"
        raise CommandFailed(f"{etc} is from another setup, so nothing was changed", hint, Exit.EXISTS)


def _cluster_of(config: Config, data_dir: Path) -> str | None:
    try:
        identity = stored_identity(data_dir)
    except DirectoryRefused as error:
        raise CommandFailed(str(error), error.hint, Exit.DATA_DIRECTORY) from None
    if identity is not None:
        return identity.cluster_id
    record = config.node.cluster_id_file
    return record.read_text(errors="replace").strip() if record is not None and record.exists() else None


@contextmanager
def _staged(content: bytes, change: Change, service: Service) -> Iterator[Path]:
    """Yields a configuration that equals the new one, but names temporary copies of the new files."""
    with tempfile.TemporaryDirectory(prefix="rivven-setup-", dir=service.scratch) as name:
        directory = Path(name)
        copies: dict[str, str] = {}
        for path, file_content in change.files.items():
            copy = directory / f"{len(copies)}-{path.name}"
            write_private(copy, file_content)
            copies |= {str(path): str(copy), f"file:{path}": f"file:{copy}"}
        values = _with_copies(parse_yaml(content, CONFIG_NAME), copies) | {"data_dir": str(service.data_dir)}
        write_private(directory / CONFIG_NAME, json.dumps(values).encode())
        service.hand_over(directory)
        yield directory / CONFIG_NAME


def _with_copies(value: Any, copies: dict[str, str]) -> Any:
    if isinstance(value, dict):
        return {key: _with_copies(inner, copies) for key, inner in value.items()}
    if isinstance(value, list):
        return [_with_copies(inner, copies) for inner in value]
    return copies.get(value, value)


def _check_result(job: Job, staged: Path, service: Service) -> None:
    # Before its restore, a node rightly fails the checks of its data.
    depth = [] if job.keyrings is None else ["--keys-only"]
    service.rivven("config", "check", staged, *depth, capture=True)


def _prepare_backup(job: Job, change: Change, staged: Path, service: Service) -> None:
    backup = job.backup
    if backup is None or job.keyrings is not None:
        return
    if backup.folder is not None:
        _mark_folder(backup.folder, service, same_disk=backup.same_disk)
    elif change.folder_to_import is not None:
        _import_folder(change.folder_to_import, staged, service)
    elif backup.bucket is not None:
        status = service.rivven("remote", "status", "--config", staged, "-o", "json", capture=True)
        owner = json.loads(status)["cluster_id"]
        if owner and owner != job.cluster_id:
            reason = f"s3://{backup.bucket}/{backup.prefix} has the backup of another cluster, {owner}"
            raise CommandFailed(reason, "name an empty prefix with --backup", Exit.REFUSED)
        if not owner and change.changes_endpoint:
            reason = (
                f"{backup.endpoint} lacks this cluster's objects, which may be the only copy of old records"
            )
            raise CommandFailed(reason, "leave out the endpoint, or copy the prefix there", Exit.REFUSED)


def _mark_folder(folder: str, service: Service, *, same_disk: bool) -> None:
    options = ["--same-disk"] if same_disk else []
    # Root is needed only to give the folder, or the files of an earlier backup, to the service's user.
    as_root = _root_reads_backup(Path(folder)) or not service.can_prepare(Path(folder))
    try:
        service.rivven("remote", "init-folder", folder, *options, as_root=as_root, capture=True)
    except CommandFailed as failure:
        hint = f"{failure.hint}. Another path, or --same-disk, goes to `rivven setup`"
        raise CommandFailed(failure.reason, hint, failure.code) from None


def _root_reads_backup(folder: Path) -> bool:
    """False without a backup there, and on NFS with `root_squash`, which treats root as nobody."""
    return os.access(folder / MARKER, os.R_OK)


def _import_folder(folder: Path, staged: Path, service: Service) -> None:
    service.control("stop")
    try:
        service.rivven("remote", "import-folder", folder, "--config", staged)
    except CommandFailed, KeyboardInterrupt:
        service.control("--no-block", "start")  # Its files have not changed, so it goes on with the folder.
        raise


def _differs(path: Path, content: bytes) -> bool:
    return not path.exists() or path.read_bytes() != content


def _require_writable(paths: Iterable[Path], service: Service) -> None:
    for path in paths:
        folder = next(each for each in path.resolve().parents if each.exists())
        with service.as_owner_of_etc():
            is_writable = os.access(folder, os.W_OK | os.X_OK, effective_ids=True)
        if not is_writable:
            reason = f"{path} is not replaced, because the owner of {service.etc} cannot write to {folder}"
            raise CommandFailed(
                reason, f"keep the file in a folder of that user in {service.etc}", Exit.REFUSED
            )


def _write_files(files: dict[Path, bytes], service: Service) -> None:
    with service.as_owner_of_etc():
        for path, content in files.items():
            if not path.parent.exists():
                path.parent.mkdir(0o700)
            if path.parent.parent == service.etc and not any(path.parent.iterdir()):
                service.hand_over(path.parent)
            # Others may read a certificate, or the configuration, only if they could before.
            is_public = path.exists() and path.stat().st_mode & 0o004 and b"PRIVATE KEY" not in content
            write_for_service(path, content, public=bool(is_public))


def _backup_folder(config: Config) -> Path | None:
    return None if config.storage.remote is None else config.storage.remote.folder


def _restore(keyrings: list[bytes], folder: Path | None, service: Service) -> None:
    """It runs as the service's user, so an interruption leaves no file that the service cannot open."""
    if folder is not None and _root_reads_backup(folder):
        # Its files may still belong to the user id that the lost machine had.
        service.rivven("remote", "init-folder", folder, as_root=True, capture=True)
    with tempfile.TemporaryDirectory(prefix="rivven-setup-", dir=service.scratch) as directory:
        words: list[str | Path] = ["--config", service.etc / CONFIG_NAME, "--data-dir", service.data_dir]
        for number, content in enumerate(keyrings, start=1):
            write_private(Path(directory, f"keyring-{number}"), content)
            words += ["--keyring", Path(directory, f"keyring-{number}")]
        service.hand_over(Path(directory))
        service.rivven("cluster", "restore", *words, with_variables=True)  # For its keys or its bucket.


def _start_existing_node(job: Job, config: Config, progress: Progress, service: Service) -> str:
    """Finishes an earlier run of a new node's folder. It changes none of the files of a node with data."""
    if progress.written_ns != job.written_ns:
        hint = "the folder is for empty disks; if this data is to be given up, move it and the key store away"
        raise CommandFailed(f"{service.data_dir} holds data, so nothing was changed", hint, Exit.REFUSED)
    allow_writes_to(_backup_folder(config), service)
    result = _start_new_node(config, service, restarts=False)
    _write_progress(service.etc, Progress(job.written_ns))
    return result


def _start_new_node(config: Config, service: Service, *, restarts: bool) -> str:
    service.control("--quiet", "enable")
    verb = "restart" if restarts else "start"
    if config.cluster is None:
        service.control(verb)
        return "The service rivven is installed and running."
    service.control("--no-block", verb)  # It waits for the others, which may not be installed yet.
    return "The service rivven is installed. It serves clients once it has joined the cluster."


def _put_in_force(change: Change, service: Service, *, restarts: bool) -> str:
    if restarts:
        service.control("restart")
        return "The change is installed, and the service rivven has restarted."
    if change.needs_restart:
        service.control("start")
        return "The change was installed before, and the service rivven is running."
    state = service.state()
    if state == "active":
        service.control("reload")
        return "The change is installed, and the service rivven has reloaded its files."
    if state == "inactive":
        return "The change is installed. The service rivven is stopped, and uses it at its next start."
    # It may have failed for what is mended now. It may also have to wait for the other nodes.
    service.control("--no-block", "restart")
    return "The change is installed, and the service rivven is starting."
