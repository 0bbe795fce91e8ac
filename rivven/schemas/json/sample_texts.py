"""Guesses texts that match a pattern of `patterns.translated`. Lookaround is ignored, so check each guess."""

from __future__ import annotations

import re
import string
from collections import deque
from functools import lru_cache
from typing import Final

from rivven.schemas.json.validation import violated_keywords
from rivven.schemas.sampling import SampleBudget

_TOKEN: Final = re.compile(
    r"\[(?:[^\]\\]|\\.)*+\]|\\[upP]\{[^}]{1,80}\}|\\.|\(\?<?[:=!]|(?:[*+?]|\{[0-9]{1,9}(?:,[0-9]{0,9})?\})\??|.",
    re.DOTALL,
)
_CODE: Final = re.compile(r"\\u\{([0-9a-f]+)\}")
_COUNT: Final = re.compile(r"\{([0-9]+)(,?)([0-9]*)\}\??")
_COUNTS: Final = {"*": "{0,}", "+": "{1,}", "?": "{0,1}"}


def text_for_pattern(pattern: str, repeats: int, budget: SampleBudget) -> str:
    """Returns a text in which each repeated part occurs `repeats` times, or as near to that as it may."""
    return _sample_group(deque(_TOKEN.findall(pattern)), repeats, budget)


def _sample_group(rest: deque[str], repeats: int, budget: SampleBudget) -> str:
    branches = [[""]]
    while rest and (part := rest.popleft()) != ")":
        parts = branches[-1]
        if part == "|":
            branches.append([""])
        elif part[0] == "(":
            inner = _sample_group(rest, repeats, budget)
            parts.append("" if part[-1] in "=!" else inner)
        elif count := _COUNT.fullmatch(_COUNTS.get(part[0], part)):
            times = max(int(count[1]), min(repeats, int(count[3] or repeats)) if count[2] else 0)
            budget.spend(times * len(parts[-1]) // 16)
            parts[-1] *= times
        elif part not in ("^", "$", r"\b", r"\B"):
            parts.append(_sample_character(part) if part[0] in "[\\." else part)
    return "".join(branches[0])


@lru_cache(maxsize=256)
def _sample_character(atom: str) -> str:
    named = (chr(int(code, 16)) for code in _CODE.findall(atom))
    guesses = (*"aA1-", *filter(str.isprintable, named), *string.printable)
    return next((each for each in guesses if not violated_keywords({"pattern": atom}, 7, each)), "")
