"""Keeps the folders that commands create for credentials out of the user's Git repository."""

from __future__ import annotations

import os
from pathlib import Path


def make_ignored_directory(path: Path) -> None:
    """Creates `path` with mode 0700 and a `.gitignore` that hides all of it. Raises OSError.

    An existing folder is left alone, because it may hold files that the user wants to commit.
    """
    if not os.path.lexists(path):
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        (path / ".gitignore").touch(mode=0o600)
        (path / ".gitignore").write_text("*\n", encoding="utf-8")
