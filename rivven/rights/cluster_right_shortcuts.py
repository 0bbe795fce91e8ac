"""Decides when a right on the cluster stands in for the right on a topic, group or transactional id.

Every such *shortcut* is listed here. Requests, explanations and trials of other rules all go through
`decide`, so they agree. The module is pure.

A shortcut only replaces a missing grant. It never overrules a Deny, a forbid, a failed engine or tenant
isolation. Kafka differs: it does not look at the resource once the cluster's right is granted.

Users also need no grant for their own tokens. A rule may deny them new ones, but they always see theirs, so
that they can revoke them.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from rivven.rights.authorizer import Action, Decision, Subject, Verdict
from rivven.rights.authorizer_chain import SCOPE
from rivven.types import ANONYMOUS, CLUSTER_NAME, Operation, ResourceType

_TOPIC, _GROUP, _ID = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID
_DESCRIBE, _DESCRIBE_CONFIGS = Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS

_OWN_TOKENS = Decision.allow("a user needs no right for its own tokens", engine="owner", rule="own tokens")


class Shortcut(NamedTuple):
    """For one `purpose`, the operation `on_cluster` stands in for `operation` on any resource of a type."""

    operation: Operation
    resource_type: ResourceType
    on_cluster: Operation
    purpose: str

    @property
    def cluster_action(self) -> Action:
        return Action(self.on_cluster, ResourceType.CLUSTER, CLUSTER_NAME)


CREATE_TOPIC = Shortcut(Operation.CREATE, _TOPIC, Operation.CREATE, "creating any topic")
DELETE_TOPIC = Shortcut(
    Operation.DELETE, _TOPIC, Operation.DELETE, "deleting any topic, but not single records or schemas"
)

GENERAL = {(each.operation, each.resource_type): each for each in (CREATE_TOPIC, DELETE_TOPIC)}
"""The shortcuts that count when somebody asks about an action without naming a request."""

SHRED_TOPIC = Shortcut(Operation.DELETE, _TOPIC, Operation.ALTER, "shredding encrypted topics")
MIRROR_TOPIC = Shortcut(Operation.CREATE, _TOPIC, Operation.ALTER, "mirroring topics with a bridge")
LEADER_EPOCHS = Shortcut(_DESCRIBE, _TOPIC, Operation.CLUSTER_ACTION, "reading a topic's leader epochs")
LIST_REPLICAS = Shortcut(_DESCRIBE, _TOPIC, _DESCRIBE, "listing the sizes and moves of replicas")
LIST_GROUPS = Shortcut(_DESCRIBE, _GROUP, _DESCRIBE, "listing groups and seeing transforms")
LIST_TOPIC_CONFIGS = Shortcut(_DESCRIBE_CONFIGS, _TOPIC, _DESCRIBE_CONFIGS, "listing the names of topics")
LIST_GROUP_CONFIGS = Shortcut(_DESCRIBE_CONFIGS, _GROUP, _DESCRIBE_CONFIGS, "listing the names of groups")
MANAGE_TRANSFORM = Shortcut(Operation.ALTER_CONFIGS, _GROUP, Operation.ALTER, "managing transforms")
LIST_SOURCES = Shortcut(_DESCRIBE, _ID, _DESCRIBE, "listing sources")
FORGET_SOURCE = Shortcut(Operation.WRITE, _ID, Operation.ALTER, "forgetting sources")

PARTIAL = (
    SHRED_TOPIC,
    MIRROR_TOPIC,
    LEADER_EPOCHS,
    LIST_REPLICAS,
    LIST_GROUPS,
    LIST_TOPIC_CONFIGS,
    LIST_GROUP_CONFIGS,
    MANAGE_TRANSFORM,
    LIST_SOURCES,
    FORGET_SOURCE,
)
"""The shortcuts that open only a few of the requests that need their operation."""


class DecidingRules(Protocol):
    """Rules that decide single actions, without shortcuts: an `AuthorizerChain`, or rules on trial."""

    def decide(self, subject: Subject, action: Action) -> Decision: ...

    def within_scope(self, subject: Subject, action: Action, decision: Decision) -> Decision: ...


class Ruling(NamedTuple):
    """A decision, and the shortcut through which it allows, if any."""

    decision: Decision
    through: Shortcut | None = None


def decide(
    rules: DecidingRules, subject: Subject, action: Action, shortcut: Shortcut | None = None
) -> Ruling:
    """Decide about an action, with the request's `shortcut` or else the action's general one."""
    own = rules.decide(subject, action)
    if not own.allowed and _is_open_to_owner(subject, action, own):
        return Ruling(_OWN_TOKENS)
    shortcut = shortcut or GENERAL.get((action.operation, action.resource_type))
    if shortcut is None or is_denial(own):
        return Ruling(own)
    wider = rules.decide(subject, shortcut.cluster_action)
    if not wider.allowed:
        return Ruling(own)
    if shortcut is DELETE_TOPIC:
        # Whoever limits a token to `cluster:*` does not mean it to delete topics.
        wider = rules.within_scope(subject, action, wider)
    return Ruling(wider, shortcut if wider.allowed else None)


def _is_open_to_owner(subject: Subject, action: Action, refusal: Decision) -> bool:
    """Whether the subject sees or creates its own tokens. Tokens and anonymous sessions create none."""
    if action.resource_type is not ResourceType.USER or action.resource_name != str(subject.principal):
        return False
    if action.operation is not Operation.CREATE_TOKENS:
        return action.operation is Operation.DESCRIBE_TOKENS
    # A plug-in that denies whatever it does not know names no rule.
    if is_denial(refusal) and refusal.rule:
        return False
    return subject.scope is None and not subject.token_id and subject.principal.plain != ANONYMOUS


def is_denial(decision: Decision) -> bool:
    """Whether something denies the action, as opposed to a grant that the user or its token's scope lacks."""
    return decision.verdict is Verdict.DENY and decision.engine != SCOPE


def delegate_denial(rules: DecidingRules, subject: Subject, right: Operation) -> Decision | None:
    """The denial that keeps somebody who is no administrator from using an ``rbac.*`` right anywhere."""
    if rules.decide(subject, Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)).allowed:
        return None
    decision = rules.decide(subject, Action(right, ResourceType.CLUSTER, CLUSTER_NAME))
    return decision if is_denial(decision) else None
