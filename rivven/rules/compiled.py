"""Finds the mypyc build of the rule engine (tools/compile_rules.py), if it was compiled from exactly this
source.

A build lies in `build/DIGEST`, outside the import path, and lists its source files. After a change of the
source the engine runs as plain Python, so outdated masking code never runs.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable
from importlib.machinery import EXTENSION_SUFFIXES

BUILDS = os.path.join("rivven", "rules", "build")
SOURCES = "sources.txt"


def digest_of(root: str, sources: Iterable[str]) -> str:
    """Returns a hash of the source files. The hash also differs between Python versions and platforms."""
    hashed = hashlib.sha256(EXTENSION_SUFFIXES[0].encode())
    for name in sources:
        with open(os.path.join(root, name), "rb") as stream:
            hashed.update(hashlib.sha256(stream.read()).digest())
    return hashed.hexdigest()[:24]


def current_build(root: str) -> str | None:
    """Returns the folder of the build that matches the source under `root`, or None."""
    builds = os.path.join(root, BUILDS)
    if not os.access(builds, os.R_OK):
        return None
    for name in os.listdir(builds):
        try:
            with open(os.path.join(builds, name, SOURCES), encoding="utf-8") as stream:
                if digest_of(root, stream.read().split()) == name:
                    return os.path.join(builds, name)
        except OSError, ValueError:
            continue
    return None


def compiled_path() -> list[str]:
    """Returns the build folder to put first on the package's `__path__`, or an empty list."""
    if os.environ.get("RIVVEN_PURE_PYTHON"):
        return []
    build = current_build(os.path.dirname(os.path.dirname(os.path.dirname(__file__))))
    return [] if build is None else [build]
