"""Reads resources, such as ``topic:orders``, ``topic:orders-*`` and ``cluster``. Pure."""

from __future__ import annotations

import re

from rivven_shared.names import NAME_LENGTH_MAX, WordError, stray_characters, without_type
from rivven_shared.names.principals import why_principal_never_matches

RESOURCE_WORDS = ("topic", "group", "cluster", "transactional-id", "user", "delegation-token", "rule")

_CLUSTER_NAME = "kafka-cluster"
_TOPIC = re.compile(r"[A-Za-z0-9._-]{1,249}")
_WORD_OF_LETTERS = {word.replace("-", ""): word for word in RESOURCE_WORDS}


def resource_word(text: str) -> str | None:
    """Returns our word for a resource type, also for Kafka's ``TransactionalId`` and ``TRANSACTIONAL_ID``."""
    return _WORD_OF_LETTERS.get(re.sub("[-_]", "", text.lower()))


def read_resource(text: str, pattern: str | None = None) -> tuple[str, str, bool]:
    """Returns a resource's type, its name, and whether that is a prefix. Raises WordError.

    `pattern` literal takes a trailing * as part of the name, prefixed takes the name as it is for a prefix.
    """
    word, _, name = text.partition(":")
    kind = word.lower()
    # Roles and scopes are stored as they are written, so every released version must know the word.
    if kind not in RESOURCE_WORDS:
        raise WordError(f"No such resource type {word!r}; there are: {', '.join(RESOURCE_WORDS)}.")
    if kind == "cluster":
        if name not in ("", "*", _CLUSTER_NAME):
            raise WordError(f"The cluster resource takes no name: write cluster, not {text!r}.")
        return kind, _CLUSTER_NAME, False
    if not name:
        raise WordError(f"A resource must be written TYPE:NAME, not {text!r}.")
    if len(name) > NAME_LENGTH_MAX:
        raise WordError(f"A resource's name may have at most {NAME_LENGTH_MAX} characters.")
    return kind, *_name_pattern(name, pattern)


def _name_pattern(name: str, pattern: str | None) -> tuple[str, bool]:
    if name == "*":
        if pattern == "prefixed":
            # Kafka accepts this, but it matches only names that begin with a star, which nobody intends.
            raise WordError("The name * matches nothing as a prefix; omit --pattern to mean every name.")
        return "*", False
    if pattern is not None:
        return name, pattern.lower() == "prefixed"
    prefixed = name.endswith("*")
    name = name[:-1] if prefixed else name
    if "*" in name:
        raise WordError(f"A * may only stand at the end of a name, not in {name!r}.")
    return name, prefixed


def why_name_never_matches(kind: str, name: str, prefixed: bool) -> str:
    """Says why the name or name prefix of a resource, such as a topic, can never match, or returns ""."""
    if name == "*":
        return (
            "prefixed '*' matches names that begin with '*' alone; every name is the literal '*'" * prefixed
        )
    if kind != "topic":
        # Kafka allows any text as a group or a transactional id, so only a slip of the pen counts.
        return stray_characters(kind, name, prefixed)
    if _TOPIC.fullmatch(name) and (prefixed or name not in (".", "..")):
        return ""
    if name.endswith("*") and not prefixed:
        return f"no topic can be called {name[:300]!r}; a prefix is written with the pattern type prefixed"
    if (plain := without_type(kind, name)) != name:
        return f"no topic can be called {name[:300]!r}; did you mean {plain[:300]}?"
    hint = "; name each topic separately" if "," in name else "; remove the space" if " " in name else ""
    return f"no topic's name can begin with or be {name[:300]!r}{hint}"


def why_resource_never_matches(resource: str) -> str:
    """Says why a resource of a role or a scope, such as ``topic:orders-*``, can never match, or returns
    "".
    """
    kind, _, name = resource.partition(":")
    prefixed = name != "*" and name.endswith("*")
    return name and why_name_never_matches(kind.lower(), name[:-1] if prefixed else name, prefixed)


def why_scope_never_matches(entry: str) -> str:
    """Says why a scope entry (``RESOURCE:ACTIONS`` or ``role:NAME``) may never match, if that is so."""
    return why_resource_never_matches(entry.rpartition(":")[0])


def why_acl_never_matches(principal: str, kind: str, name: str, prefixed: bool) -> str:
    return why_principal_never_matches(principal) or why_name_never_matches(kind, name, prefixed)
