"""Finds the limits in the source."""

from __future__ import annotations

import ast
import re
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


@cache
def limits_of_the_code() -> set[str]:
    found = set()
    for path in (ROOT / "rivven").rglob("*.py"):
        module = ".".join(path.relative_to(ROOT / "rivven").with_suffix("").parts)
        text = path.read_text(encoding="utf-8")
        if not re.search(r"^(?=\S).*MAX", text, re.MULTILINE):
            continue  # Parsing is what takes the time.
        for node in ast.parse(text).body:
            targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
            names = [target.id for target in targets if isinstance(target, ast.Name)]
            found |= {f"{module}:{name}" for name in names if re.search(r"_MAX\b|_MAX_|\bMAX_", name)}
    return found
