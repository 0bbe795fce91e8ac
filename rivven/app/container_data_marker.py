"""The mark by which the container profile knows the data that only it has served.

The profile makes the mark before any data. Every other broker removes it once it has started on that data.
The folder `dev` alone proves nothing: it stays when a development broker is given a configuration.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from rivven.identity.dev_profile import DEV_DIRECTORY

MARK_NAME = "container-profile"


def container_marker_path(data_dir: Path) -> Path:
    """Returns the mark's path. The nodes of a cluster share one, beside their data directories."""
    root = data_dir.parent if data_dir.match("node-[0-9]*") else data_dir
    return root / DEV_DIRECTORY / MARK_NAME


def remove_container_marker(data_dir: Path) -> None:
    # Most brokers have no mark, and a folder `dev` that is not theirs to change must not stop them.
    with suppress(OSError):
        container_marker_path(data_dir).unlink()
