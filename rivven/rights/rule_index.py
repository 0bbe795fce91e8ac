"""Indexes allow and deny bindings, and caches the decisions. Both ACLs and roles use it.

A *binding* is one ACL (`AclBinding`); a role's permissions are converted to such ACLs.

Any matching DENY refuses. Otherwise any matching ALLOW grants: read, write, delete and alter also grant
describe, and alterConfigs also grants describeConfigs. Without a match the index has no opinion. Lookups take
principals and an address, not a `Subject`.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Collection, Mapping, Sequence

from rivven.rights.acl_index import AclIndex
from rivven.rights.authorizer import NAME_CHARACTERS_KEPT, Action, Decision
from rivven.rights.operations import ALLOWED_BITS, DENIED_BITS
from rivven.types import WILDCARD, AclBinding, Operation, PatternType, Permission, ResourceType

ANSWERS_MAX = 65_536
"""The most cached (subject, operation, resource) decisions. Clients choose the names, so the cache needs a
bound. At about 400 bytes each this is 26 MB, reached only by clients that ask for resources they may not see.
"""

RuleSource = Callable[[], tuple[int, Collection[AclBinding]]]
"""Returns the current bindings as (version, bindings). While they are unchanged, it returns the same version
and the same collection object.
"""

Words = Callable[[AclBinding], tuple[str, str]]
"""Describes a binding for operators as (reason, id). The id identifies where the binding is defined."""


class View:
    """The cached decisions for a set of principals at one address. A view is valid until the
    bindings change."""

    __slots__ = ("_answers", "_index", "host", "principals")

    def __init__(self, index: RuleIndex, principals: tuple[str, ...], host: str) -> None:
        self._index: RuleIndex = weakref.proxy(index)
        """Weak, because the index holds its views. Only a decision that is not cached uses it."""
        self.principals = principals
        self.host = host
        self._answers: dict[tuple[str, int], Decision] = {}

    def decide(self, action: Action) -> Decision:
        """Decides whether this view's principals may perform the action, from the cache if possible."""
        operation, resource_type, name = action
        # Pack both into one number. Hashing Enum members runs Python code and would take half the time.
        key = (name, resource_type << 8 | operation)
        decision = self._answers.get(key)
        if decision is None:
            decision = self._index.resolve(self, action)
            if len(name) <= NAME_CHARACTERS_KEPT:
                self._answers[key] = decision
        return decision


class RuleIndex:
    """Indexes the ACLs of one authorizer, and decides by them. `views` has a cache of decisions (`View`)
    under each key that the authorizer chooses.
    """

    def __init__(
        self, engine: str, source: RuleSource, words: Words, *, allow_everyone_if_no_acl_found: bool = False
    ) -> None:
        self.engine = engine
        self._source = source
        self._words = words
        self._no_rules = (
            Decision.allow(
                "no rule about this resource, and allow_everyone_if_no_acl_found is true",
                engine=engine,
                rule="allow_everyone_if_no_acl_found",
            )
            if allow_everyone_if_no_acl_found
            else None
        )
        """The grant for a resource that no ACL covers. None unless `allow_everyone_if_no_acl_found` is set.
        """
        self._no_match = Decision.no_opinion(f"no {engine} rule allows it", engine=engine)
        self._version: int | None = None
        self._bindings: Collection[AclBinding] | None = None
        self._remembered = 0
        self._indexed: tuple[AclBinding, ...] = ()
        self.index = AclIndex(())
        self.views: dict[object, View] = {}

    @property
    def allows_without_rule(self) -> bool:
        """Whether `allow_everyone_if_no_acl_found` is set."""
        return self._no_rules is not None

    def refresh(self) -> None:
        """Load the current rules, and clear the cached answers if they have changed."""
        version, bindings = self._source()
        if version != self._version or bindings is not self._bindings:
            self._update_index(tuple(bindings))
            self._version = version
            self._bindings = bindings
            self.forget()

    def prepare(self) -> None:
        """Index the current rules now, so that no decision has to wait for that."""
        self.refresh()
        if self._no_rules is not None:
            self.index.index_names()

    def _update_index(self, rules: tuple[AclBinding, ...]) -> None:
        """Update the index by the difference to the indexed rules, unless a rebuild is less work."""
        if rules is self._indexed:
            return
        removed = _removed_acls(self._indexed, rules)
        kept = len(self._indexed) - len(removed)
        if len(removed) > kept:
            self.index = AclIndex(rules)
        else:
            self.index.remove(removed)
            self.index.add(rules[kept:])
        self._indexed = rules

    def forget(self) -> None:
        """Clear all cached decisions."""
        self.views = {}
        self._remembered = 0

    def view(self, key: object, principals: tuple[str, ...], host: str) -> View:
        """Create an empty decision cache (`View`) for these principals and this address, and store it as
        `views[key]`.
        """
        if len(self.views) >= ANSWERS_MAX:
            self.forget()
        made = self.views[key] = View(self, principals, host)
        return made

    def resolve(self, view: View, action: Action) -> Decision:
        """Compute the decision about one action. The calling view caches it."""
        self._remembered += 1
        if self._remembered > ANSWERS_MAX:
            self.forget()
        operation, resource_type, name = action
        rules = self.index.matching(view.principals, view.host, resource_type, name)
        if rules or self._no_rules is None or self.index.covers(resource_type, name):
            return self._decide(rules, 1 << operation)
        # No ACL can name a data rule, so `allow_everyone_if_no_acl_found` must not grant unmask.
        return self._no_match if resource_type is ResourceType.RULE else self._no_rules

    def decide_any(self, view: View, operation: Operation, resource_type: ResourceType) -> Decision:
        """Whether the operation is allowed on at least one resource of the type (KIP-679).

        A DENY on ``*`` refuses outright. An ALLOW counts unless a DENY of the same literal name, or of a
        prefix that starts its name, covers all it grants.
        """
        bit = 1 << operation
        rules = self.index.of_type(view.principals, view.host, resource_type)
        # Denials come first: one on every name ends the search, and the others may cancel single grants.
        denials = [r for r in rules if r.permission is Permission.DENY and DENIED_BITS[r.operation] & bit]
        for rule in denials:
            if rule.pattern_type is PatternType.LITERAL and rule.resource_name == WILDCARD:
                return self._denied_by(rule)
        literal = {r.resource_name for r in denials if r.pattern_type is PatternType.LITERAL}
        prefixes = {r.resource_name for r in denials if r.pattern_type is PatternType.PREFIXED}
        for rule in rules:
            if rule.permission is not Permission.ALLOW or not ALLOWED_BITS[rule.operation] & bit:
                continue
            if _grants_something(rule, literal, prefixes):
                return self._allowed_by(rule)
        # No grant is left. `allow_everyone_if_no_acl_found` still allows a name that no ACL covers.
        if self._no_rules is None or resource_type is ResourceType.RULE:
            return self._no_match
        return self._no_match if self.index.covers_all(resource_type) else self._no_rules

    def denials(self, view: View, action: Action) -> list[Decision]:
        """Every rule that refuses the action, as its decision."""
        bit = 1 << action.operation
        matching = self.index.matching(view.principals, view.host, action.resource_type, action.resource_name)
        return [
            self._denied_by(rule)
            for rule in matching
            if rule.permission is Permission.DENY and DENIED_BITS[rule.operation] & bit
        ]

    def _decide(self, rules: Sequence[AclBinding], bit: int) -> Decision:
        rule = _first_matching_rule(rules, Permission.DENY, DENIED_BITS, bit)
        if rule is not None:
            return self._denied_by(rule)
        rule = _first_matching_rule(rules, Permission.ALLOW, ALLOWED_BITS, bit)
        return self._no_match if rule is None else self._allowed_by(rule)

    def _denied_by(self, rule: AclBinding) -> Decision:
        reason, name = self._words(rule)
        return Decision.deny(reason, engine=self.engine, rule=name)

    def _allowed_by(self, rule: AclBinding) -> Decision:
        reason, name = self._words(rule)
        return Decision.allow(reason, engine=self.engine, rule=name)


def _removed_acls(old: tuple[AclBinding, ...], new: tuple[AclBinding, ...]) -> list[AclBinding]:
    """Returns the ACLs that were deleted between the lists `old` and `new`: without them, `old` is a prefix
    of `new`.

    Stored ACLs keep their order and their identity, and new ones come last, so one pass finds them.
    """
    removed = []
    left = iter(new)
    expected = next(left, None)
    for rule in old:
        if rule is expected:
            expected = next(left, None)
        else:
            removed.append(rule)
    return removed


def _first_matching_rule(
    rules: Sequence[AclBinding], permission: Permission, table: Mapping[Operation, int], bit: int
) -> AclBinding | None:
    for rule in rules:
        if rule.permission is permission and table[rule.operation] & bit:
            return rule
    return None


def _grants_something(rule: AclBinding, literal: set[str], prefixes: set[str]) -> bool:
    """Whether an ALLOW rule matches at least one resource name that no DENY rule covers."""
    name = rule.resource_name
    if rule.pattern_type is PatternType.LITERAL:
        if name == WILDCARD:
            return True
        if name in literal:
            return False
    return not any(name[:length] in prefixes for length in range(1, len(name) + 1))
