"""The folders `node-N` that `rivven setup` writes. A later job replaces an earlier folder as a whole."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from rivven_cli.commands.config import UNIT_FILE, read_bundled_file
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import report_done, warn
from rivven_cli.setup.job import JOB_FILE, Job, encode_job, read_job
from rivven_cli.setup.node_files import INSTALL_SCRIPT, install_script, write_files
from rivven_shared.file_owners import why_failed
from rivven_shared.gitignore import make_ignored_directory


class Folder(NamedTuple):
    number: int
    job: Job | None
    """None for a plain node of the first day."""
    etc: Mapping[str, bytes] = {}
    """For a new node, the files of /etc/rivven by their paths in it."""


class Outcome(NamedTuple):
    """What a job has to write, and to tell the operator afterwards."""

    folders: Sequence[Folder]
    lines: Sequence[str]


INSTALL_LINE = f"copy each folder to its host, and run there as root: sh node-N/{INSTALL_SCRIPT}"


def earlier_jobs(out: Path, cluster_id: str) -> list[Job]:
    """Returns the jobs of the cluster's folders in `out`, which a repeated command must agree with."""
    jobs = []
    for folder in sorted(out.glob("node-*")):
        with suppress(CommandFailed, FileNotFoundError, NotADirectoryError):
            jobs.append(read_job(folder))
    return [job for job in jobs if job.cluster_id == cluster_id]


def write_folders(out: Path, folders: Sequence[Folder]) -> None:
    """Raises CommandFailed."""
    targets = [out / f"node-{folder.number}" for folder in folders]
    for target in targets:
        if os.path.lexists(target) and not (target / INSTALL_SCRIPT).is_file():
            hint = "move it away, or name another folder with --out"
            raise CommandFailed(f"{target} exists, and is not from `rivven setup`", hint, Exit.EXISTS)
    if not folders:
        return
    try:
        make_ignored_directory(out)
        with tempfile.TemporaryDirectory(prefix=".draft-", dir=out) as hidden:
            for folder, target in zip(folders, targets, strict=True):
                write_files(Path(hidden, target.name), files_of(folder))
            for folder, target in zip(folders, targets, strict=True):
                if os.path.lexists(target):
                    _warn_of_other_job(target, folder.job)
                    target.rename(Path(hidden, f"former-{target.name}"))
                Path(hidden, target.name).rename(target)
    except OSError as error:
        raise CommandFailed(f"{out} cannot be written: {why_failed(error)}") from None


def _warn_of_other_job(target: Path, job: Job | None) -> None:
    with suppress(CommandFailed, FileNotFoundError):
        former = read_job(target).purpose
        if job is not None and former != job.purpose:
            warn(
                f"warning: {target} was for {former}. If that is still to be installed, write it again later."
            )


def files_of(folder: Folder) -> dict[str, bytes]:
    files = {INSTALL_SCRIPT: install_script(folder.job)}
    if folder.job is not None:
        files[JOB_FILE] = encode_job(folder.job)
    if folder.etc:
        files["rivven.service"] = read_bundled_file(UNIT_FILE).encode()
        files |= {f"etc/{name}": content for name, content in folder.etc.items()}
    return files


def report_outcome(output: str, out: Path, outcome: Outcome) -> None:
    nodes = [
        {"id": job.node_id, "host": job.host, "folder": str(out / f"node-{number}")}
        for number, job, _ in outcome.folders
        if job is not None
    ]
    lines = [f"Wrote {node['folder']} for {node['host']}." for node in nodes]
    report_done(output, [*lines, *outcome.lines], {"nodes": nodes, "next": list(outcome.lines)})
