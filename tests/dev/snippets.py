"""The code blocks of the README and of the pages to which it leads newcomers.

A `console` block keeps its prompts and output, which `types` compares: see `transcript.py`.
"""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = (
    "README.md",
    "docs/start/first-clients.md",
    "docs/start/install.md",
    "docs/start/tour.md",
)
TEXT = "\n".join((ROOT / page).read_text() for page in PAGES)

CERTIFICATES = "Certificates"  # test_readme_certificates.py


def blocks() -> dict[str, str]:
    """Heading (and number below it, from the second on) -> what is between the fences."""
    found: dict[str, str] = {}
    heading = ""
    pattern = r"^#+ (?P<heading>[^\n]+)$|^```\w+\n(?P<code>.*?)^```$"
    for match in re.finditer(pattern, TEXT, re.MULTILINE | re.DOTALL):
        # A comment in a shell block is no heading: a block is matched whole, from its first fence.
        if match["heading"]:
            heading, number = match["heading"], 1
        else:
            found[heading if number == 1 else f"{heading}, {number}"] = match["code"]
            number += 1
    return found
