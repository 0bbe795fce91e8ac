"""Judges whether the names in an ACL, a role or a scope can ever match. Pure.

Each function returns the reason why not, or an empty string. Only new rules are refused for it: stored ones
must still load, and Kafka's protocol accepts what Kafka accepts.
"""

from __future__ import annotations

import re

_TOPIC = re.compile(r"[A-Za-z0-9._-]{1,249}")
_ROLE = re.compile(r"[A-Za-z0-9._-]{1,100}")
_SECOND_PRINCIPAL = re.compile(r"[,;]\s*(user|group|role):", re.IGNORECASE)


def doubt_about_principal(principal: str) -> str:
    """Says why a principal such as ``User:alice`` or ``group:staff`` can never match, or returns "". A comma
    alone is fine, because the names in certificates have commas.
    """
    kind, _, name = principal.partition(":")
    kind = kind.lower()
    if name == "*":
        return "" if kind == "user" else f"everybody is user:*; there is no wildcard for {kind}s"
    if _SECOND_PRINCIPAL.search(name):
        return f"{principal[:300]!r} is read as one name; write each principal separately"
    if kind == "role" and not _ROLE.fullmatch(name):
        return f"no role can be called {name[:300]!r}"
    return _stray_characters(kind, name)


def doubt_about_name(kind: str, name: str, prefixed: bool) -> str:
    """Says why the name or name prefix of a resource, such as a topic, can never match, or returns ""."""
    if name == "*":
        return (
            "prefixed '*' matches names that begin with '*' alone; every name is the literal '*'" * prefixed
        )
    if kind != "topic":
        # Kafka allows any text as a group or a transactional id, so only a slip of the pen counts.
        return _stray_characters(kind, name, prefixed)
    if _TOPIC.fullmatch(name) and (prefixed or name not in (".", "..")):
        return ""
    if name.endswith("*") and not prefixed:
        return f"no topic can be called {name[:300]!r}; a prefix is written with the pattern type prefixed"
    hint = "; name each topic separately" if "," in name else "; remove the space" if " " in name else ""
    return f"no topic's name can begin with or be {name[:300]!r}{hint}"


def doubt_about_resource(resource: str) -> str:
    """Says why a resource of a role or a scope, such as ``topic:orders-*``, can never match, or returns
    "".
    """
    kind, _, name = resource.partition(":")
    prefixed = name != "*" and name.endswith("*")
    return name and doubt_about_name(kind.lower(), name[:-1] if prefixed else name, prefixed)


def doubt_about_scope(entry: str) -> str:
    """Says why a scope entry (``RESOURCE:ACTIONS`` or ``role:NAME``) may never match, if that is so."""
    return doubt_about_resource(entry.rpartition(":")[0])


def doubt_about_acl(principal: str, kind: str, name: str, prefixed: bool) -> str:
    return doubt_about_principal(principal) or doubt_about_name(kind, name, prefixed)


def never_matches(doubt: str) -> str:
    """Returns the standard message for an access rule that can never match, with `doubt` as the reason."""
    return f"it would never match: {doubt}"


def _stray_characters(kind: str, name: str, prefixed: bool = False) -> str:
    if name != (name.lstrip() if prefixed else name.strip()):
        return f"the {kind} {name[:300]!r} begins or ends with a space; remove the space"
    return "" if name.isprintable() else f"the {kind} {name[:300]!r} has an invisible character"
