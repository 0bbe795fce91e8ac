"""Decides whether the key header of a sealed record may pass a mask that does not list it.

A mask drops headers because they may repeat what it hides. This one must stay, and a producer can put
anything into it. So it passes only if it has no room for readable data: it has exactly the members and the
spelling that the SDK writes, each member has its known form, and no built-in pattern matches in it.

What remains is room for encoded data and for short words. A producer has that in the names of its fields too.
"""

from __future__ import annotations

import json
import re
from functools import cache, lru_cache
from typing import Any, Final

from rivven.records.sealed_values import split_pointer
from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.patterns import Matcher

_KEY_NAME: Final = r"[A-Za-z0-9._-]{1,256}"
_KEK_FORMS: Final = {
    "file": rf"(?:{_KEY_NAME}:)?k[0-9]{{1,9}}-[0-9a-f]{{8}}",
    "vault": rf"{_KEY_NAME}:v[0-9]{{1,9}}",
    "pkcs11": rf"{_KEY_NAME}:v[0-9]{{1,9}}-[0-9a-f]{{8}}",
    "kms": (
        r"arn:aws[a-z-]{0,16}:kms:[a-z0-9-]{1,32}:[0-9]{12}:key/(?:mrk-)?[0-9a-f-]{32,36}"
        r"|projects/[a-z0-9.:-]{1,128}/locations/[a-z0-9-]{1,63}"
        rf"/keyRings/{_KEY_NAME}/cryptoKeys/{_KEY_NAME}/cryptoKeyVersions/[0-9]{{1,9}}"
    ),
}
"""The ids of key encryption keys, by built-in provider."""
_TEXT_MEMBERS: Final = ("key_id", "provider", "kek", "wrapped")
_KEY_ID: Final = re.compile(r"[0-9a-f]{16}")
_WRAPPED: Final = re.compile(r"[A-Za-z0-9+/]{54,}={0,2}")
_PLAIN_NAME: Final = re.compile(r"\*|(?=.{1,64}\Z)(?:[^\W\d]|[$.-])+(?:\d(?:[^\W\d]|[$.-])*){0,3}")
_CLOUD_ACCOUNT: Final = re.compile(rb"(?<=[:/])[0-9]{12}(?=:key/|/locations/)")
"""The number of an account or a project, which can pass for a card."""


@lru_cache(maxsize=64)  # The batches of many producers alternate in a partition.
def unusual_field_names(header: bytes) -> tuple[bytes, ...] | None:
    """Returns None if a key header may not pass a mask. Otherwise returns its field names that could be data,
    each in quotes: the header may pass only beside a masked value that shows them anyway.

    `find_sealed` must have accepted the header.
    """
    try:
        content = json.loads(header)
    except RecursionError:  # It was parsed before, but with less on the stack.
        return None
    if not _has_known_form(content) or json.dumps(content, separators=(",", ":")).encode() != header:
        return None
    if _personal_data().find(_CLOUD_ACCOUNT.sub(b"", header)):
        return None
    names = {name for pointer in content["fields"] for name in split_pointer(pointer)}
    return tuple(json.dumps(name).encode() for name in names if not _PLAIN_NAME.fullmatch(name))


def _has_known_form(content: dict[str, Any]) -> bool:
    if content.keys() != {"version", "fields", *_TEXT_MEMBERS} or content["version"] != 1:
        return False
    if not all(isinstance(content[name], str) for name in _TEXT_MEMBERS):
        return False
    return bool(
        _KEY_ID.fullmatch(content["key_id"])
        and content["provider"] in _KEK_FORMS
        and re.fullmatch(_KEK_FORMS[content["provider"]], content["kek"])
        and _WRAPPED.fullmatch(content["wrapped"])
        and all(pointer.startswith("/") for pointer in content["fields"])
    )


@cache
def _personal_data() -> Matcher:
    return Matcher([(name, "", True) for name in BUILTIN_PATTERNS])
