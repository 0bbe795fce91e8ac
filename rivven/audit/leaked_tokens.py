"""Finds access tokens in old audit lines, which were written before the audit trail began to hide tokens.

Pure.
"""

from __future__ import annotations

import re

from rivven.text import API_TOKEN, BASE64_SECRET, INVITATION, JWT

_KINDS = (
    ("rvn_", re.compile(API_TOKEN)),
    ("rvi_", re.compile(INVITATION)),
    ("eyJ", re.compile(JWT)),
    ("=", re.compile(BASE64_SECRET + "(?!=)")),  # A line's signature ends with two.
)


def find_token_candidates(line: str) -> set[str]:
    """The texts in a line that look like a token, or like its beginning."""
    return {found[0] for mark, pattern in _KINDS if mark in line for found in pattern.finditer(line)}
