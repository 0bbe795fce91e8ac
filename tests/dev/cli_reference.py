"""The commands that the manual's reference lists."""

from __future__ import annotations

import re
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def documented_commands() -> list[tuple[str, list[str]]]:
    """The name of each command, with its options."""
    page = (DOCS / "reference/commands.md").read_text()
    rows = re.findall(r"^\| `rivven ([a-z -]+)` \| .+ \| (.*) \|$", page, re.MULTILINE)
    return [(name, re.findall(r"--[a-z0-9-]+", parameters)) for name, parameters in rows]
