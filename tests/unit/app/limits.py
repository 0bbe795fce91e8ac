"""Finds the limits in the source."""

from __future__ import annotations

import ast
import re
from functools import cache

from tests.architecture.source import select


@cache
def limits_of_the_code() -> set[str]:
    found = set()
    for each in select("rivven").values():
        module = each.path.removeprefix("rivven/").removesuffix(".py").replace("/", ".")
        for node in each.tree.body if "MAX" in each.text else ():  # Parsing is what takes the time.
            targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
            names = [target.id for target in targets if isinstance(target, ast.Name)]
            found |= {f"{module}:{name}" for name in names if re.search(r"_MAX\b|_MAX_|\bMAX_", name)}
    return found
