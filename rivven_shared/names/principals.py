"""Reads principals. People write ``user:alice``; Kafka and the stored rules have ``User:alice``. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

from rivven_shared.names import WordError, stray_characters
from rivven_shared.names.certificates import user_key
from rivven_shared.token_text import token_id_of_user

USER, GROUP, ROLE = "User", "Group", "Role"
PRINCIPAL_TYPES = (USER, GROUP, ROLE)
MEMBER_TYPES = (USER, GROUP)

ROLE_NAME = re.compile(r"[A-Za-z0-9._-]{1,100}")
_SECOND_PRINCIPAL = re.compile(r"[,;]\s*(user|group|role):", re.IGNORECASE)
_TYPE_OF_WORD = {kind.lower(): kind for kind in PRINCIPAL_TYPES}


def split_principal(text: str) -> tuple[str, str]:
    """Returns a principal's type and name. Text that begins with no type is all name, with the type ""."""
    word, colon, name = text.partition(":")
    kind = _TYPE_OF_WORD.get(word.lower())
    return (kind, name) if kind and colon else ("", text)


def read_principal(
    text: str, types: Sequence[str] = PRINCIPAL_TYPES, *, bare: str = "", what: str = "principal"
) -> str:
    """Returns a principal of one of `types` as it is stored. Raises WordError, which calls it `what`.

    A name without a type gets the type `bare`, if that is given.
    """
    kind, name = split_principal(text)
    kind = kind or bare
    if kind not in types or not name:
        *others, last = (f"{each.lower()}:NAME" for each in types)
        forms = f"{', '.join(others)} or {last}" if others else last
        raise WordError(f"A {what} must be written {forms}, not {text!r}.")
    return f"{kind}:{name}"


def denial_key(principal: str) -> str:
    """Returns what a denial compares: one text for all spellings of a subject, and else the principal itself.

    No rule can have the type ``Subject``, so no grant is found under such a key.
    """
    if "=" in principal:
        kind, name = split_principal(principal)
        if kind == USER and (key := user_key(name)):
            return f"Subject:{key}"
    return principal


def why_principal_never_matches(principal: str) -> str:
    """Says why a principal such as ``User:alice`` or ``group:staff`` can never match, or returns "". A comma
    alone is fine, because the names in certificates have commas.
    """
    kind, _, name = principal.partition(":")
    kind = kind.lower()
    if name == "*":
        return "" if kind == "user" else f"everybody is user:*; there is no wildcard for {kind}s"
    if _SECOND_PRINCIPAL.search(name):
        return f"{principal[:300]!r} is read as one name; write each principal separately"
    if kind == "user" and token_id_of_user(name):
        return f"{name} is the login of an API token, which acts as its owner; name the owner"
    if kind == "role" and not ROLE_NAME.fullmatch(name):
        return f"no role can be called {name[:300]!r}"
    return stray_characters(kind, name)
