"""What a rehearsal has in its data directory beyond a restored node: its mark, and copies of the manifests.

A real restore takes the manifests in the bucket over, so that they end where its logs begin. Production goes
on changing them beside a rehearsal, which therefore keeps their heads and pages as they were. Pieces never
change, and stay in the bucket.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final, Literal

import msgspec
from msgspec import Struct

from rivven.config.rehearsal import MARK_NAME
from rivven.core.private_files import write_private
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.remote.manifest import HEAD_NAME

MANIFESTS_NAME: Final = "rehearsal-manifests"


class Mark(Struct, frozen=True):
    """The content of the file that marks a rehearsal."""

    made_ms: int
    complete_ms: int | None
    """The time up to which the backup was complete, or None if it never was."""
    version: Literal[1] = 1


def is_manifest(key: str) -> bool:
    return key.endswith((f"/{HEAD_NAME}", ".page"))


def manifest_path(data_dir: Path, key: str) -> Path:
    """Returns where the copy of a manifest's head or page lies."""
    return data_dir / MANIFESTS_NAME / key.replace("/", "_")


def write_mark(data_dir: Path, mark: Mark) -> None:
    """Blocks, and raises OSError."""
    write_private(data_dir / MARK_NAME, msgspec.json.encode(mark))


def read_mark(data_dir: Path) -> Mark:
    """Blocks, and raises StartFailed."""
    path = data_dir / MARK_NAME
    try:
        return msgspec.json.decode(path.read_bytes(), type=Mark)
    except (OSError, msgspec.DecodeError) as error:
        raise StartFailed(
            f"{path} cannot be read: {error}",
            "delete this rehearsal, and make a new one",
            ExitCode.DATA_DIRECTORY,
        ) from None
