"""Follows a guide whose examples name their files, and whose `console` blocks show their output."""

from __future__ import annotations

import re
from pathlib import Path

from tests.dev.runbook import blocks
from tests.dev.stranger import Stranger

USE = Path(__file__).parents[2] / "docs/use"


def follow_guide(stranger: Stranger, page: str, *headings: str) -> str:
    """Go through a page of docs/use, or only these sections of it, and return all that was printed.

    A Python block that begins with `# NAME.py` is saved. A `console` block is run, and its output compared.
    """
    if headings:
        found = [block for heading in headings for block in blocks(USE / page, heading)]
    else:
        found = re.findall(r"^```(\w+)\n(.*?)^```$", (USE / page).read_text(), re.MULTILINE | re.DOTALL)
    assert any(language == "console" for language, _ in found), page
    printed = ""
    for language, text in found:
        if language == "console":
            printed += stranger.types(text)
        elif named := re.match(r"# (\w+\.py)\n", text):
            stranger.saves(named[1], text)
    return printed
