"""Runs pytest on somebody else's project that uses `rivven.testing`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

WITHOUT_OUR_PLUGINS = [
    f"-pno:{plugin}" for plugin in ("cacheprovider", "hypothesispytest", "benchmark", "pytest_cov")
]
"""Options that leave out the plugins which only this project's tests use. Their imports take seconds."""


def run_tests(
    tmp_path: Path,
    files: dict[str, str],
    workers: str,
    python: str = sys.executable,
    variables: dict[str, str] | None = None,
) -> None:
    """These tests as a project's own, and nothing of the brokers is left."""
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "tmp").mkdir()
    done = subprocess.run(
        [python, "-m", "pytest", "-q", "-n", workers, *WITHOUT_OUR_PLUGINS, "."],
        cwd=tmp_path,
        env={"PATH": "/usr/bin:/bin", "TMPDIR": str(tmp_path / "tmp"), **(variables or {})},
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert " passed" in done.stdout
    assert not list((tmp_path / "tmp").glob("rivven-*"))
