"""The authorisation rules that a Kafka API or a route of the Admin API can state.

This module is pure: `authorization_gate` applies the rules.

A rule of a Kafka API states only the type of its resource. The names come from the field that the request's
declaration marks with ``entity=``.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Literal

from rivven.errors import ErrorCode
from rivven.protocol.schema import Response
from rivven.rights.cluster_right_shortcuts import Shortcut
from rivven.types import CLUSTER_NAME, Operation, ResourceType

DENIED_CODES = {
    ResourceType.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ResourceType.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    ResourceType.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ResourceType.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    ResourceType.DELEGATION_TOKEN: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
}
"""The error a client gets per resource type it may not use."""

ENTITIES = {
    ResourceType.TOPIC: "topicName",
    ResourceType.GROUP: "groupId",
    ResourceType.TRANSACTIONAL_ID: "transactionalId",
}
"""The ``entity=`` mark of the fields that name a resource of each type."""

RESOURCE_TYPES = {entity: kind for kind, entity in ENTITIES.items()}


class Reach(Enum):
    """The scope that a Kafka API or an Admin API route reads or changes: data, a namespace, a tenant or the
    whole installation.

    Each API or route declares one, beside the rules that say who may use it.
    """

    OPEN = auto()
    """No scope: the API or route needs no login."""
    DATA = auto()
    """The scope of topics, groups and transactions, and of what every client needs in order to use them."""
    NAMESPACE = auto()
    """The scope of a namespace's access control: ACLs, roles and quotas."""
    TENANT = auto()
    """The scope of a tenant's logins: users, their credentials and their tokens."""
    OPERATOR = auto()
    """The scope of the whole installation: nodes, the placement of replicas, keys and the audit trail."""


@dataclass(frozen=True, slots=True)
class Open:
    """The rule for an API or route that needs no login: the login itself, and probes that answer
    yes or no.
    """

    why: str = ""

    def __str__(self) -> str:
        return "nobody has to log in"


@dataclass(frozen=True, slots=True)
class Self_:
    """The rule for an API or route that any logged-in caller may use, because it concerns only that
    caller.
    """

    why: str

    def __str__(self) -> str:
        return "any user"


@dataclass(frozen=True, slots=True)
class Filter:
    """The rule for an API or route whose handler authorises by itself. The request fails if it never does.

    `what` describes the check for the manual.
    """

    what: str = ""

    def __str__(self) -> str:
        return self.what


@dataclass(frozen=True, slots=True)
class Each:
    """An authorisation rule: every resource of this type that the request names needs `operation`. `Names`
    checks each one when the handler reaches it.

    Use it where `Split` does not fit: the names are nested, or the response must keep the request's order.
    Without a `resource_type`, the rule is for a field marked `ByType`, and other resources in that field need
    the permission on the cluster. As with `Filter`, the request fails if its handler never asks.
    """

    operation: Operation
    resource_type: ResourceType | None = None
    unless: Shortcut | None = None
    """The right on the cluster that stands in for a missing grant on a name."""
    audited: Literal["all", "grants", "none"] = "all"
    """Which of this rule's decisions are audited."""
    ids_from: int = 0
    """The first version of the API in which a topic id can stand for the topic's name."""
    describe_first: bool = False
    """Whether resolving a topic id first needs an audited Describe on the topic."""

    @property
    def entity(self) -> str | None:
        """The ``entity=`` mark of the fields that this rule covers, or None for a `ByType` field."""
        return None if self.resource_type is None else ENTITIES[self.resource_type]


@dataclass(frozen=True, slots=True)
class Permission:
    """An authorisation rule: the whole request needs `operation` on one resource.

    A `name` in braces is a parameter of the route's path.
    """

    operation: Operation
    resource_type: ResourceType = ResourceType.CLUSTER
    name: str = CLUSTER_NAME

    def __str__(self) -> str:
        what = self.resource_type.name.lower().replace("_", "-")
        on = "the cluster" if self.resource_type is ResourceType.CLUSTER else f"{what} {self.name}"
        return f"{self.operation.name.lower().replace('_', '-')} on {on}"


Failure = Callable[[Any, int, ErrorCode], Response]


@dataclass(frozen=True, slots=True)
class Require(Permission):
    """An authorisation rule of a Kafka API: the whole request needs a `Permission` on one resource.

    `denied(request, version, code)` builds the response that refuses it.
    """

    denied: Failure = field(kw_only=True)
    if_transactional: bool = field(default=False, kw_only=True)
    """Whether the rule applies only to requests with a non-empty `transactional_id`."""


@dataclass(frozen=True, slots=True)
class Split:
    """An authorisation rule: each item of a request needs `operation` on the resource that it names, and the
    handler sees only the allowed items.

    `deny(response, item, version, code)` adds the entry of a denied item to the answer. `unless` is a
    right on the cluster that stands in for a missing grant on an item.
    """

    operation: Operation
    resource_type: ResourceType
    deny: Callable[[Any, Any, int, ErrorCode], None]
    unless: Shortcut | None = None


Rule = Open | Self_ | Filter | Each | Permission | Split

READ_TOPIC = Each(Operation.READ, ResourceType.TOPIC)
DESCRIBE_TOPIC = Each(Operation.DESCRIBE, ResourceType.TOPIC)

DENIED = "not authorised"


def denial_text(code: ErrorCode) -> str | None:
    """Returns the error message for a denied cluster permission, and None for any other error code."""
    return DENIED if code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED else None
