"""Checks for the compiled Raft engine, which only clusters need."""

from __future__ import annotations

import json
import os
import platform
import shlex
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from rivven.core.start_failures import ExitCode, StartFailed
from rivven_shared.extras import installer

ENGINE_VERSION = "0.1.0"
"""The required version of the Raft engine, as in native/pyproject.toml."""
_PACKAGE = Path(__file__).parents[1]
_CARRIED_SOURCE = "engine-source.zip"
"""The folder native/, which tools/native.py packs into every wheel."""


def require_engine() -> None:
    """Raises StartFailed if the Raft engine is missing. Call this before importing `app.cluster`."""
    if find_spec("rivven_raft") is None:
        source = engine_source(_PACKAGE, _install_origin())
        needs = "" if source.endswith(".whl") else "with Rust 1.100 or newer and a C compiler, "
        raise StartFailed(
            "cluster: needs the package rivven-raft, which is not installed",
            f"{needs}run: {shlex.join([*installer(), source])}",
            ExitCode.CONFIG,
        )


def engine_source(package: Path, origin: dict[str, Any]) -> str:
    """The path or address of the engine that belongs to this copy, whose direct_url.json is `origin`.

    It is never a name, because anybody could register that at a package index.
    """
    url = urlsplit(origin.get("url", ""))
    if vcs := origin.get("vcs_info"):
        folder = os.path.join(origin.get("subdirectory", ""), "native")
        return f"{vcs['vcs']}+{origin['url']}@{vcs['commit_id']}#subdirectory={folder}"
    folders = [package.parent]
    if url.scheme == "file":
        installed = Path(unquote(url.path))
        folders.append(installed)
        system = {"darwin": "macosx"}.get(sys.platform, sys.platform)
        beside = installed.parent.glob(f"rivven_raft-{ENGINE_VERSION}-*{system}*_{platform.machine()}.whl")
        if "archive_info" in origin and (wheel := min(beside, default=None)):
            return str(wheel)
    for each in folders:
        if (each / "native" / "rivven_raft.pyi").is_file():
            return str(each / "native")
    return str(package / _CARRIED_SOURCE)


def _install_origin() -> dict[str, Any]:
    from importlib.metadata import distributions

    found = next(iter(distributions(name="rivven-broker")), None)
    origin: dict[str, Any] = json.loads((found and found.read_text("direct_url.json")) or "{}")
    return origin
