"""The files that git knows."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from tests.architecture.source import ROOT


def tracked() -> list[str]:
    """Paths git knows, without those deleted in the working tree."""
    if shutil.which("git") is None:
        pytest.skip("git is not installed")
    done = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        pytest.skip("not a git checkout: nothing to compare with")
    return [name for name in done.stdout.split("\0") if name and (ROOT / name).is_file()]


def text_of(name: str) -> str:
    return (ROOT / name).read_bytes().decode("utf-8", errors="replace")
