"""Gives the files that root writes into a service's directories to the user who owns those directories.

The command does not become that user, because its own code and the files that it was given may be root's.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import click

from rivven_cli.output import warn


def restore_ownership_at_exit(data: Path, *others: Path) -> None:
    """Arranges that files which root creates below these paths go to each path's owner when the command ends.

    Call it before writing. Paths in `others` that do not exist yet go to the owner of `data`.
    """
    context = click.get_current_context(silent=True)
    if os.geteuid() != 0 or context is None:
        return
    of_data: tuple[int, int] | None = None
    for directory in (data, *others):
        top = Path(os.path.realpath(directory))
        while not os.path.exists(top.parent):
            top = top.parent
        try:
            found = (top if top.exists() else top.parent).stat()
        except OSError:  # The command reports that itself.
            continue
        owner = (found.st_uid, found.st_gid) if found.st_uid else None if top.exists() else of_data
        of_data = owner if directory is data else of_data
        if owner is not None:
            before = {path for path, _, _ in _root_owned_files(top)}
            context.call_on_close(partial(_chown_new_files, top, before, owner))


def _chown_new_files(top: Path, before: set[str], owner: tuple[int, int]) -> None:
    for path, folder, name in _root_owned_files(top):
        if path in before:
            continue
        try:
            # The owner of the directory can swap its entries for links, so only an open file is trusted.
            descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder)
            try:
                found = os.fstat(descriptor)
                alone = stat.S_ISREG(found.st_mode) and found.st_nlink == 1
                if found.st_uid == 0 and (alone or stat.S_ISDIR(found.st_mode)):
                    os.fchown(descriptor, *owner)
            finally:
                os.close(descriptor)
        except OSError as error:
            warn(f"{path} stays root's ({error.strerror}): give it to the user {owner[0]} with chown")


def _root_owned_files(top: Path) -> Iterator[tuple[str, int | None, str]]:
    """Yields the files and folders from `top` down that root owns: path, folder descriptor, and name in
    it.
    """
    if os.path.isfile(top) and top.stat().st_uid == 0:
        yield str(top), None, str(top)
    if os.path.isdir(top):
        for path, _, files, folder in os.fwalk(top):
            for name in (".", *files):
                with suppress(FileNotFoundError):
                    found = os.stat(name, dir_fd=folder, follow_symlinks=False)
                    if found.st_uid == 0 and not stat.S_ISLNK(found.st_mode):
                        yield os.path.normpath(f"{path}/{name}"), folder, name
