"""Makes plug-ins that are not installed visible to one test broker, as if a package had registered them."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

GivenPlugins = Mapping[str, Mapping[str, Callable[..., Any]]]
"""Classes or functions, by the group and the name of their entry points."""

SITE_NAME = "plugins"
"""The folder, in a test broker's directory, that the broker adds to its module path."""


def register_plugins(plugins: GivenPlugins, directory: Path) -> None:
    """Writes the entry points, and the paths of their modules. Raises ValueError."""
    lines, roots = [], []
    for group, factories in plugins.items():
        lines.append(f"[{group}]")
        for name, factory in factories.items():
            module, root = _import_location(factory)
            lines.append(f"{name} = {module}:{factory.__qualname__}")
            roots.append(str(root))
    package = directory / SITE_NAME / "plugins_under_test-0.dist-info"
    package.mkdir(parents=True)
    (package / "METADATA").write_text("Metadata-Version: 2.1\nName: plugins-under-test\nVersion: 0\n")
    (package / "entry_points.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")
    (directory / SITE_NAME / "plugins_under_test.pth").write_text("\n".join(roots) + "\n")


def _import_location(factory: Callable[..., Any]) -> tuple[str, Path]:
    """Returns the module's name, and the folder from which that name can be imported."""
    module = factory.__module__
    file = getattr(sys.modules.get(module), "__file__", None)
    if file is None or module == "__main__" or "<" in factory.__qualname__:
        raise ValueError(
            f"the broker's process cannot import {factory.__qualname__}: define it at the top level of a"
            " module that is not the main program"
        )
    path = Path(file).absolute()
    return module, path.parents[module.count(".") + (path.stem == "__init__")]
