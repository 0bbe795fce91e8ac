"""Checks for the compiled Raft engine, which only clusters need."""

from __future__ import annotations

from importlib.util import find_spec

from rivven.core.failures import ExitCode, StartFailed


def require_engine() -> None:
    """Raises StartFailed. Call this before importing `app.cluster`."""
    if find_spec("rivven_raft") is None:
        raise StartFailed(
            "cluster: needs the package rivven-raft, which is not installed",
            "install its wheel, or run `pip install ./native` in the source folder (it needs Rust)",
            ExitCode.CONFIG,
        )
