"""Small file systems of their own, which a test fills to the last byte without harm to anybody.

Mounting takes root on Linux; elsewhere the test is skipped and says so.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

_CHUNK_BYTES = 1 << 16

# A patch for a broker. Each sync waits for as many seconds as the file `delay` says, or until it is gone.
SLOW_SYNCS = """
import os, time
from contextlib import suppress
from pathlib import Path
from rivven.log.files import OsFiles

def slowed(sync):
    def call(*arguments):
        began = time.monotonic()
        with suppress(FileNotFoundError, ValueError):
            while time.monotonic() < began + float(Path("delay").read_text()):
                time.sleep(0.05)
        return sync(*arguments)
    return call

os.fsync, os.fdatasync, OsFiles.sync_all = map(slowed, (os.fsync, os.fdatasync, OsFiles.sync_all))
"""


@contextmanager
def small_ext4(target: Path, mebibytes: int, image: Path | None = None) -> Iterator[Path]:
    """An ext4 of this size at `target`, none of it kept back for root."""
    image = image or target.with_name(f"{target.name}.img")
    with image.open("wb") as file:
        file.truncate(mebibytes << 20)
    _run("mkfs.ext4", "-q", "-F", "-m", "0", str(image))
    with _mounted(target, "-o", "loop", str(image)):
        shutil.rmtree(target / "lost+found")
        yield target


@contextmanager
def failing_ext4(target: Path, mebibytes: int) -> Iterator[Path]:
    """An ext4 at `target` whose device can store only half of what it says: then writing back fails."""
    place = target.with_name(f"{target.name}-place")
    with (
        _mounted(place, "-t", "tmpfs", "-o", f"size={mebibytes // 2}m", "tmpfs"),
        small_ext4(target, mebibytes, place / "image"),
    ):
        yield target


@contextmanager
def overlay(target: Path) -> Iterator[Path]:
    """An overlay at `target`, as the root directory of a container is one."""
    layers = [target.with_name(f"{target.name}-{name}") for name in ("lower", "upper", "work")]
    for layer in layers:
        layer.mkdir()
    lower, upper, work = layers
    options = f"lowerdir={lower},upperdir={upper},workdir={work}"
    with _mounted(target, "-t", "overlay", "-o", options, "overlay"):
        yield target


@contextmanager
def off_overlay(directory: Path, mebibytes: int) -> Iterator[Path]:
    """`directory`, or an ext4 inside it if it is on an overlay, as a container's `/tmp` is.

    An overlay does not tell which pages are cached, and cannot hold the layers of another overlay.
    """
    if not _is_on_overlay(directory):
        yield directory
        return
    with small_ext4(directory / "disk", mebibytes) as disk:
        yield disk


def fill(path: Path) -> None:
    """Write a file until not one byte more fits, in large steps and then in single bytes."""
    size = _CHUNK_BYTES
    with path.open("ab", buffering=0) as file:
        while size:
            try:
                file.write(bytes(size))
            except OSError:
                size //= 2


def _is_on_overlay(path: Path) -> bool:
    if sys.platform != "linux":
        return False
    return subprocess.check_output(["stat", "--file-system", "--format=%T", path], text=True) == "overlayfs\n"


@contextmanager
def _mounted(target: Path, *arguments: str) -> Iterator[None]:
    target.mkdir(mode=0o700, parents=True, exist_ok=True)
    _run("mount", *arguments, str(target))
    try:
        target.chmod(0o700)
        yield
    finally:
        # A process that a failed test left behind must not keep the mount for ever.
        with suppress(OSError):
            subprocess.run(["umount", "--lazy", str(target)], check=False, timeout=30)


def _run(*command: str) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can mount a file system")
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    except FileNotFoundError:
        pytest.skip(f"{command[0]} is not installed")
    if done.returncode:
        pytest.skip(f"{command[0]} is not possible here: {done.stderr.strip()}")
