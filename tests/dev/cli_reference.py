"""The commands that the manual's reference lists."""

from __future__ import annotations

import re
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def documented_commands() -> list[tuple[str, list[str]]]:
    rows = re.findall(
        r"^\| `rivven ([a-z -]+)` \| (.+) \|$", (DOCS / "reference/cli.md").read_text(), re.MULTILINE
    )
    return [(name, re.findall(r"--[a-z0-9-]+", text)) for name, text in rows]
