"""Detects a file that is still being written or was cut short. Pure.

An editor, a copy or a full disk can leave only the first part of a file. Part of a list of names is still a
valid list, so accepting it would remove rights and lift bans that nobody meant to change.
"""

from __future__ import annotations

import re

_BLANK = re.compile(rb"(\xef\xbb\xbf|\xff\xfe|\xfe\xff)?[\s\0]*")  # first a byte-order mark


class Unfinished(ValueError):
    """The content of a file looks incomplete. The caller puts the file's name before the message."""


def check_finished(content: bytes, before: bytes, to_mean_none: str) -> None:
    """Refuse content that is empty, or that is a prefix of `before` and ends in the middle of a line.

    A cut at the end of a line cannot be distinguished from an edit. `to_mean_none` says what to write for a
    file without entries. Raises Unfinished.
    """
    if _BLANK.fullmatch(content):
        raise Unfinished(f"the file is empty; if that is meant, write {to_mean_none}")
    following = before[len(content) : len(content) + 1]
    if following.strip(b"\r\n") and not content.endswith(b"\n") and before.startswith(content):
        raise Unfinished(
            "the file ends within a line that was longer before, so it may be cut off; if that is meant,"
            " end it with a new line"
        )
