"""Finds avoided words and long sentences in a text."""

from __future__ import annotations

import re

INSTEAD = {
    r"synced\s+sets?": "in-sync replicas, or ISR",
    r"synced\s+(cop(y|ies)|replicas?|followers?)": "in-sync replica; synced means fsync",
    r"(three|two|\d+|live|its|own|more)\s+copies\s+of\s+(a|each|the)\s+(partition|topic)": "replicas",
    r"(three|number\s+of|fewer)\s+copies": "replicas",
    r"metadata\s+leader|leads\s+the\s+metadata": "controller",
    r"access\s+rules?": "ACL",
}
AVOIDED = re.compile(rf"\b(?:{'|'.join(INSTEAD)})\b", re.IGNORECASE)

SENTENCE_WORDS_MAX = 35


def avoided(text: str) -> list[str]:
    return [
        f"{found!r}: write {instead}"
        for found in (match[0] for match in AVOIDED.finditer(text))
        for words, instead in INSTEAD.items()
        if re.fullmatch(words, found, re.IGNORECASE)
    ]


def long_sentences(page: str) -> list[str]:
    """A piece of code counts as one word. A cell of a table and an item of a list each end a sentence."""
    prose = re.sub(r"^ *```.*?^ *```$|(?<=\n\n)(    [^\n]*\n)+", "", page, flags=re.MULTILINE | re.DOTALL)
    prose = re.sub(r"\]\([^)]*\)", "", re.sub(r"`[^`]+`", "code", prose))
    sentences = re.split(r"[.?!][*)\"']*\s|\||\n\n|\n *(?:-|\d+\.) ", prose)
    return [" ".join(text.split()) for text in sentences if len(text.split()) > SENTENCE_WORDS_MAX]
