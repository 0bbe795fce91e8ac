"""Finds avoided words in a text."""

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


def avoided(text: str) -> list[str]:
    return [
        f"{found!r}: write {instead}"
        for found in (match[0] for match in AVOIDED.finditer(text))
        for words, instead in INSTEAD.items()
        if re.fullmatch(words, found, re.IGNORECASE)
    ]
