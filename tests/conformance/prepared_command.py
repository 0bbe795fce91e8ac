"""A `rivven` command that first changes something in its own process."""

from __future__ import annotations

import sys
from pathlib import Path

from tests.shipped.broker import RIVVEN


def program(directory: Path, *steps: str) -> Path:
    """`rivven`, after these steps in its process."""
    path = directory / "rivven-started"
    lines = [f"#!{sys.executable}", "import fcntl, os, signal, sys, termios", *steps]
    path.write_text("\n".join([*lines, f"os.execv({str(RIVVEN)!r}, ['rivven', *sys.argv[1:]])"]) + "\n")
    path.chmod(0o700)
    return path
