"""Parses the principals, resources and actions of ACLs, as `core.permission_actions` defines them.

Invalid input raises UsageError. This module contacts no broker.
"""

from __future__ import annotations

import click

from rivven.core.permission_actions import (
    ACTIONS,
    BUILT_IN_ROLES,
    CLUSTER,
    ERASE,
    TYPE_WORDS,
    UNMASK,
    WordError,
    operation_of,
)
from rivven.core.permission_actions import operations_for as operations_of_words
from rivven.core.permission_actions import parse_resource as parse_words
from rivven_shared.names.principals import read_principal
from rivven_shared.names.resources import resource_word

ALL = "*"

RESOURCE_TYPES = ("topic", "group", CLUSTER, "transactional-id")
"""The ACL resource types that librdkafka supports."""

BUILT_IN_ROLE_NAMES = tuple(BUILT_IN_ROLES)

ACTION_WORDS = tuple(word for word in ACTIONS if word not in (UNMASK, ERASE))


def operations_for(action: str, resource_type: str) -> tuple[str, ...]:
    """Returns an action's Kafka operations on a resource type, spelled as in `Rule`. Raises UsageError."""
    try:
        found = operations_of_words(action, resource_type)
    except WordError as error:
        raise click.UsageError(str(error)) from None
    if action.lower() == ERASE:
        raise click.UsageError("An ACL cannot grant the action erase; use a role for it.")
    return tuple(operation.name.lower().replace("_", "-") for operation in found)


def resource_types_for(action: str) -> list[str]:
    """The resource types on which an action means something; raises UsageError for an unknown action."""
    operation = operation_of(action)
    if operation is operation_of("ClusterAction"):  # None of our actions includes it.
        return [CLUSTER]
    if operation in (operation_of("CreateTokens"), operation_of("DescribeTokens")):
        raise click.UsageError(f"The action {action} is about users; use a role or a policy for it.")
    if operation is not None:
        return [
            kind
            for kind in RESOURCE_TYPES
            if any(operation in action.get(kind, ()) for action in ACTIONS.values())
        ]
    word = ALL if action.lower() == "all" else action.lower()
    if word not in ACTION_WORDS:
        operations_for(action, "topic")  # raises with the list of actions
        raise click.UsageError(f"An ACL on * cannot have the action {action}; use a role for it.")
    return [kind for kind in RESOURCE_TYPES if kind in ACTIONS[word]]


def wildcard_resource_types(action: str) -> list[str]:
    """The resource types that the resource `*` stands for: those that the action applies to."""
    if kinds := resource_types_for(action):
        return kinds
    raise click.UsageError(f"This command cannot make or select ACLs for {action}; use Kafka's own tools.")


def types_by_operation(action: str) -> dict[str, list[str]]:
    """Returns an action's operations, each with the resource types on which the action means it."""
    found: dict[str, list[str]] = {}
    for kind in RESOURCE_TYPES if operation_of(action) else wildcard_resource_types(action):
        for operation in operations_for(action, kind):
            found.setdefault(operation, []).append(kind)
    # Only "any" reaches the ACLs on users and tokens, for which librdkafka has no names.
    return {name: ["any"] if len(kinds) == len(RESOURCE_TYPES) else kinds for name, kinds in found.items()}


def parse_principal(text: str, bare: str = "") -> str:
    """Parses a principal such as ``user:alice``, ``group:staff`` or ``role:producer`` into the spelling of
    ACLs (``User:alice``).

    ``user:*`` means everybody. A name alone gets the type `bare`, if that is given. Raises UsageError.
    """
    try:
        principal = read_principal(text, bare=bare)
    except WordError as error:
        raise click.UsageError(str(error)) from None
    if principal in ("Group:*", "Role:*"):
        raise click.UsageError("There is no wildcard for groups or roles; to name everybody, write user:*.")
    return principal


def parse_resource(text: str, pattern: str | None = None) -> list[tuple[str, str, str]]:
    """Parses an ACL's resource into a list of (type, name, pattern).

    The forms are ``topic:orders``, ``topic:orders-*`` (prefix), ``topic:*`` (all topics), ``cluster`` and
    ``*`` (everything). If `pattern` is literal, a trailing * is part of the name. Raises UsageError.
    """
    word, colon, rest = text.partition(":")
    text = f"{resource_word(word) or word}{colon}{rest}"
    try:
        found = [(TYPE_WORDS[kind], name, how.name.lower()) for kind, name, how in parse_words(text, pattern)]
    except WordError as error:
        raise click.UsageError(str(error)) from None
    known = [action for action in found if action[0] in RESOURCE_TYPES]
    if not known:
        raise click.UsageError(
            f"ACLs apply only to the resource types {', '.join(RESOURCE_TYPES)}; use a role for {text!r}."
        )
    return known
