"""Tells a file that somebody is still writing, or that was cut short, from one that is meant. Pure.

An editor, a copy or a full disk can leave the first part of a file in its place, and the first part of a list
of names is a list too: taken over, it would end rights and lift bans that nobody meant to change.
"""

from __future__ import annotations

import re

_BLANK = re.compile(rb"(\xef\xbb\xbf|\xff\xfe|\xfe\xff)?[\s\0]*")  # first a byte-order mark


class Unfinished(ValueError):
    """Why the content of a file is not taken as meant, in words that follow the file's name."""


def check_finished(content: bytes, before: bytes, to_mean_none: str) -> None:
    """Refuse content that is empty, and the first part of what was there `before` up to within a line.

    Cut at the end of a line it cannot be told from an editor's work. `to_mean_none` says what to write where
    nothing is meant. Raises Unfinished.
    """
    if _BLANK.fullmatch(content):
        raise Unfinished(f"is empty; if that is meant, write {to_mean_none}")
    following = before[len(content) : len(content) + 1]
    if following.strip(b"\r\n") and not content.endswith(b"\n") and before.startswith(content):
        raise Unfinished("ends within a line that went on before; if that is meant, end it with a new line")
