"""Makes a directory a backup folder, for `rivven remote init-folder`. The broker never does.

The marker is written last, so an interrupted preparation leaves no backup folder, and can be repeated.

Root gives the folder to the service's user, so that user must not be able to lead it to another directory.
Root therefore follows only its own links, and then works on the one directory that it has opened.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from rivven.core.start_failures import ExitCode, StartFailed
from rivven.remote.folder.errors import NoFolder
from rivven.remote.folder.files import FolderFiles, OsFolderFiles, open_folder
from rivven.remote.folder.objects import LOST_AND_FOUND, MARKER, WORK, marker_content, read_marker

ROOT = Path("/")
_OF_FILE_SYSTEMS = {LOST_AND_FOUND, ".snapshot", ".snapshots", ".zfs"}
_OF_A_BACKUP = re.compile(r"owner|fence|backup|probe|imported|[0-9a-f-]{36}(\.[0-9]+)?")
_PASSING = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_NOFOLLOW
"""Opens a directory on the way to the folder. With O_PATH that needs no right to read it."""


def prepare_folder(folder: Path, data_dir: Path, key_store: Path, *, same_disk: bool) -> bool:
    """Creates the folder in an existing directory if need be, and gives it its marker. Returns False if it
    had one already. Raises StartFailed.
    """
    try:
        _check_apart(folder, (data_dir, key_store))
        real = _follow_links(folder.absolute())
        is_new = not os.path.lexists(real / MARKER)
        if is_new:
            _check_empty(folder)
            if not same_disk:
                _check_disk(folder, data_dir)
            _create(real)
        with _open_without_links(real) as top:
            files = OsFolderFiles(top)
            if not is_new:
                read_marker(files)
            _make_private(folder, top, data_dir)
            if is_new:
                write_marker(files, os.urandom(16).hex())
    except NoFolder as error:
        hint = "put the marker back from a copy of the folder, or use the version that wrote it"
        raise StartFailed(f"the folder {folder}: {error.message}", hint, ExitCode.STORAGE) from None
    except OSError as error:
        reason = f"{folder} cannot be prepared: {error.strerror}"
        hint = (
            "mount its volume for writing, and run this as root or as the directory's owner."
            " With NFS, give the directory to the broker's user id on the server"
        )
        raise StartFailed(reason, hint, ExitCode.STORAGE) from None
    return is_new


def write_marker(files: FolderFiles, folder_id: str) -> None:
    with suppress(FileExistsError):
        files.make_directory(WORK)
    draft = files.open(f"{WORK}/marker", "create")
    content = marker_content(folder_id)
    position = 0
    while position < len(content):
        position += draft.write([content[position:]], position)
    draft.truncate(len(content))
    draft.sync()
    # This also shows that the file system has locks, which every write needs.
    with files.locked(f"{WORK}/lock", wait=True):
        files.rename(f"{WORK}/marker", MARKER)
        files.sync_directory("")


def _follow_links(path: Path) -> Path:
    """Returns the real path. Raises StartFailed if root meets another user's link, and OSError."""
    real = Path(path.anchor)
    for name in path.parts[1:]:
        real = real.parent if name == ".." else real / name
        if not real.is_symlink():
            continue
        if os.geteuid() == 0 and real.lstat().st_uid != 0:
            reason = f"{real} is another user's link, which root does not follow"
            raise StartFailed(reason, "name the directory itself, or make the link as root", ExitCode.STORAGE)
        real.stat()  # This raises for a loop, and for a link that leads nowhere.
        real = _follow_links(real.parent / real.readlink())
    # The text of a link in /proc need not say where it leads. The marker would land beneath the volume.
    if not os.path.samestat(_nearest(path), _nearest(real)):
        reason = f"{path} leads into the mounts of another process"
        raise StartFailed(reason, "run this where the volume is mounted", ExitCode.STORAGE)
    return real


@contextmanager
def _open_without_links(real: Path) -> Iterator[int]:
    """Opens a directory by its real path, and fails if a link has been put into that path meanwhile."""
    with ExitStack() as stack:
        opened = None
        for name in real.parts:
            opened = os.open(name, _PASSING, dir_fd=opened)
            stack.callback(os.close, opened)
        top = os.open(".", os.O_RDONLY, dir_fd=opened)
        stack.callback(os.close, top)
        yield top


def _check_apart(folder: Path, others: Sequence[Path]) -> None:
    real = Path(os.path.realpath(folder))
    for other in others:
        own = Path(os.path.realpath(other))
        if real.is_relative_to(own) or own.is_relative_to(real):
            reason = f"the folder {folder} must be apart from {other}, which has the broker's data or keys"
            raise StartFailed(reason, "name a directory on another volume", ExitCode.CONFIG)


def _check_empty(folder: Path) -> None:
    if not folder.exists():
        if not folder.parent.is_dir():
            raise StartFailed(f"{folder.parent} does not exist", "mount the volume first", ExitCode.STORAGE)
    elif foreign := sorted(set(os.listdir(folder)) - _OF_FILE_SYSTEMS - {WORK}):
        if "owner" in foreign and all(map(_OF_A_BACKUP.fullmatch, foreign)):
            return  # It is a copy without the hidden marker, as by `cp -r DIR/*`.
        reason = f"{folder} is no backup folder, and is not empty: it holds {foreign[0]}"
        raise StartFailed(reason, f"name an empty directory, such as {folder / 'rivven'}", ExitCode.STORAGE)


def _check_disk(folder: Path, data_dir: Path) -> None:
    disk = _nearest(folder).st_dev
    for other, whose in ((ROOT, "the root"), (data_dir, f"the data directory {data_dir}")):
        if disk == _nearest(other).st_dev:
            raise StartFailed(
                f"{folder} is on the file system of {whose}, which the backup could fill, and be lost with",
                "mount another volume there, or accept that with --same-disk",
                ExitCode.STORAGE,
            )


def _nearest(path: Path) -> os.stat_result:
    """Describes `path`, or the closest directory above it that exists and can be seen."""
    path = path.absolute()
    return next(each for each in (path, *path.parents) if os.path.exists(each)).stat()


def _create(folder: Path) -> None:
    if not folder.exists():
        folder.mkdir(0o700)
        with open_folder(str(folder.parent)) as above:
            above.sync_directory("")


def _make_private(folder: Path, top: int, data_dir: Path) -> None:
    """Closes the folder to others. Root also gives it to the service's user, who owns the data directory."""
    service = _nearest(data_dir)
    if os.geteuid() == 0 and service.st_uid != 0:
        for _, directories, names, directory in os.fwalk(dir_fd=top):
            directories[:] = set(directories) - _OF_FILE_SYSTEMS
            for name in (".", *names):
                _give(name, directory, service)
    if os.fstat(top).st_mode & 0o077:
        os.fchmod(top, 0o700)
    if os.fstat(top).st_mode & 0o077:
        hint = "mount its volume so that only the service's user has access, as with dir_mode=0700"
        raise StartFailed(f"{folder} stays open to other users", hint, ExitCode.STORAGE)


def _give(name: str, directory: int, owner: os.stat_result) -> None:
    # The folder's owner can swap its entries for links, so only an open file is trusted.
    with suppress(FileNotFoundError):
        opened = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)
        try:
            found = os.fstat(opened)
            if found.st_uid != owner.st_uid and (stat.S_ISDIR(found.st_mode) or found.st_nlink == 1):
                os.fchown(opened, owner.st_uid, owner.st_gid)
        finally:
            os.close(opened)
