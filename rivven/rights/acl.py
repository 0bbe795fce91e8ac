"""Kafka's ACLs as an `Authorizer` (KIP-11, KIP-290; the answers of Kafka 4's own authorizer).

Beyond Kafka, rules may name a group (``Group:staff``) or a role (``Role:producer``) as their principal. A
resource about which no rule exists follows `allow_everyone_if_no_acl_found`. `AuthorizerChain` handles super
users, and `rule_index` defines the order of rules.

A subject's `rule_index.View` caches the answers per resource, until the version of the rules or of anybody's
roles changes.
"""

from __future__ import annotations

from collections.abc import Sequence

from rivven.rights.authorizer import Action, Decision, Subject
from rivven.rights.roles import Memberships, NoRoles, roles_of_subject
from rivven.rights.rule_index import RuleIndex, RuleSource, View
from rivven.types import AclBinding, Operation, PatternType, ResourceType

ENGINE = "acl"

AclSource = RuleSource


def describe_rule(rule: AclBinding) -> str:
    """Returns a readable description of an ACL, for operators."""
    pattern = "prefixed " if rule.pattern_type is PatternType.PREFIXED else ""
    return (
        f"{rule.permission.name} {rule.operation.name} on {rule.resource_type.name} "
        f"{pattern}{rule.resource_name!r} for {rule.principal} from {rule.host}"
    )


class AclAuthorizer:
    """Decides by stored ACL rules."""

    steady = True
    """Tells `AuthorizerChain` that it may cache this engine's decisions by principal, address and groups."""

    def __init__(
        self,
        source: AclSource,
        roles: Memberships | None = None,
        *,
        allow_everyone_if_no_acl_found: bool = False,
    ) -> None:
        self.book = RuleIndex(
            ENGINE, source, _reason_and_rule_id, allow_everyone_if_no_acl_found=allow_everyone_if_no_acl_found
        )
        """The index of the ACLs, which also holds each caller's cached decisions."""
        self._roles: Memberships = roles or NoRoles()
        self._roles_version = self._roles.version

    def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        """Decides by the ACLs whether the subject may perform each action. The decisions are in the same
        order.
        """
        view = self.view(subject)
        return [view.decide(action) for action in actions]

    def authorize_any(self, subject: Subject, operation: Operation, resource_type: ResourceType) -> Decision:
        """Whether the ACLs allow the operation on at least one resource of the type (KIP-679)."""
        return self.book.decide_any(self.view(subject), operation, resource_type)

    def denials(self, subject: Subject, action: Action) -> list[Decision]:
        """A decision for every rule that denies the action."""
        return self.book.denials(self.view(subject), action)

    def view(self, subject: Subject) -> View:
        """Returns the subject's `View`, which decides by the current ACLs and caches the decisions."""
        book = self.book
        book.refresh()
        version = self._roles.version
        if version != self._roles_version:
            self._roles_version = version
            book.forget()
        view = book.views.get(subject.key)
        return self._new_view(subject) if view is None else view

    def _new_view(self, subject: Subject) -> View:
        """Create the `View` (decision cache) for the subject's user, groups and roles. The index adds the
        ACLs of ``User:*``.
        """
        groups = [f"Group:{group}" for group in subject.groups]
        roles = [f"Role:{role}" for role in roles_of_subject(self._roles, subject)]
        return self.book.view(subject.key, (str(subject.principal), *groups, *roles), subject.host)


def _reason_and_rule_id(rule: AclBinding) -> tuple[str, str]:
    """Describes an ACL for a decision, as (reason, id of the rule). An ACL has no id but its description."""
    words = describe_rule(rule)
    return words, words
