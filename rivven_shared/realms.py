"""Names and compares realms, for the broker and its clients. Pure.

A realm is the root (""), a tenant (`acme`) or a namespace (`acme/prod`). A tenant means the same wherever it
is named: the tenant itself, and its namespace `default` for all that only namespaces have.
"""

from __future__ import annotations

import re

KAFKA_REALM_HEADER = "Rivven-Kafka-Realm"
"""The HTTP header in which a client says where its Kafka login acts: a namespace, or one of these words."""

ROOT_WORD, SAME_LOGIN, UNKNOWN = "root", "same-login", "unknown"

REALM = re.compile(r"[a-z0-9-]{1,30}(/[a-z0-9-]{1,30})?")
"""The form of a tenant's or a namespace's name."""


def split_login(name: str) -> tuple[str, str]:
    """Splits a login name like `alice@acme/prod` into the user and the tenant or namespace. For any other
    form of name, the second part is "".
    """
    user, _, realm = name.rpartition("@")
    return (user, realm) if user and REALM.fullmatch(realm) else (name, "")


def data_realm(realm: str) -> str:
    """Returns the realm that has the topics and groups of a login to `realm`."""
    return f"{realm}/default" if realm and "/" not in realm else realm


def lies_in(inner: str, outer: str) -> bool:
    """Whether two realms are the same, or `inner` is a namespace of the tenant `outer`."""
    return outer in (inner, inner.partition("/")[0])


def describe_realm(realm: str) -> str:
    """Returns the words for a realm in a sentence, such as "the namespace acme/prod"."""
    if not realm:
        return "the root"
    return f"the namespace {realm}" if "/" in realm else f"the whole tenant {realm}"
