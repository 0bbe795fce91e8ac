"""Finds the broker's health checks: every `HealthCheck` in a module that is named ``*health_checks.py``."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import rivven
from rivven.core.health_check import HealthCheck


def check_modules() -> Iterator[str]:
    """The names of the modules that declare checks."""
    package = Path(rivven.__file__).parent
    for path in sorted(package.rglob("*health_checks.py")):
        yield ".".join(path.relative_to(package.parent).with_suffix("").parts)


@cache
def all_checks() -> tuple[HealthCheck, ...]:
    """Imports those modules, and returns their checks. It reads directories, so call it on a thread."""
    modules = map(importlib.import_module, check_modules())
    declared = (each for module in modules for each in vars(module).values() if isinstance(each, HealthCheck))
    return tuple(dict.fromkeys(declared))
