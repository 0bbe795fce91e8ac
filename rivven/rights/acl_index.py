"""Indexes ACLs, so that the cost of a lookup does not grow with their number.

ACLs are grouped by (principal, host, resource type). A group keeps literal names and prefixes in dicts, so a
name takes one lookup for itself, one for ``*`` and one per distinct prefix length. A group is indexed at its
first use, so loading 10,000 ACLs only groups them. A change touches only the groups of its own ACLs.
Address ranges work like prefixes: an address takes one more lookup per distinct length of a range.

Pure: values in, values out. It must not cache decisions (see `acl`) or know super users.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator

from rivven.rights.user_resources import equivalent_resource_names
from rivven.types import WILDCARD, AclBinding, PatternType, Permission, ResourceType
from rivven_shared.names.hosts import host_key, prefix_length, ranges_around
from rivven_shared.names.principals import denial_key

EVERYONE = "User:*"
"""The principal that matches every principal, whatever its type, as in Kafka."""

_GroupKey = tuple[str, str, int]
"""A `principal_key`, a canonical host and a resource type."""


def principal_key(rule: AclBinding) -> str:
    """Whom an ACL is about. Only a Deny holds for a certificate's subject in any spelling."""
    if "=" in rule.principal and rule.permission is Permission.DENY:
        return denial_key(rule.principal)
    return rule.principal


def keys_of(principals: Collection[str]) -> Collection[str]:
    """Returns the `principal_key` of all ACLs that apply to somebody with this user, groups and roles."""
    return dict.fromkeys((*principals, *map(denial_key, principals), EVERYONE))


def _remove[K](table: dict[K, list[AclBinding]], key: K, gone: Iterable[AclBinding]) -> None:
    """Remove the ACLs `gone` from one list of a table, and drop the list once it is empty.

    Rules are compared by identity, which is several times faster. A rule that is listed twice is removed
    once.
    """
    to_remove = Counter(map(id, gone))
    kept = []
    for rule in table[key]:
        if to_remove.get(id(rule)):
            to_remove[id(rule)] -= 1
        else:
            kept.append(rule)
    if kept:
        table[key] = kept
    else:
        del table[key]


class _Patterns:
    """ACLs indexed by the resource name, or the prefix of names, that they apply to."""

    __slots__ = ("lengths", "literal", "prefixed")

    def __init__(self, rules: Iterable[AclBinding]) -> None:
        self.literal: dict[str, list[AclBinding]] = {}
        self.prefixed: dict[str, list[AclBinding]] = {}
        self.lengths: list[int] = []
        self.extend(rules)

    def extend(self, rules: Iterable[AclBinding]) -> None:
        lengths = set(self.lengths)
        for rule in rules:
            if rule.pattern_type is PatternType.LITERAL:
                self.literal.setdefault(rule.resource_name, []).append(rule)
            elif rule.pattern_type is PatternType.PREFIXED:
                self.prefixed.setdefault(rule.resource_name, []).append(rule)
                lengths.add(len(rule.resource_name))
        self.lengths = sorted(lengths)

    def remove(self, rules: Iterable[AclBinding]) -> None:
        by_pattern = defaultdict(list)
        for rule in rules:
            by_pattern[rule.pattern_type, rule.resource_name].append(rule)
        for (pattern_type, name), gone in by_pattern.items():
            if pattern_type is PatternType.LITERAL:
                _remove(self.literal, name, gone)
            elif pattern_type is PatternType.PREFIXED:
                _remove(self.prefixed, name, gone)
        self.lengths = sorted(set(map(len, self.prefixed)))

    def matching(self, name: str) -> Iterator[AclBinding]:
        """Rules whose pattern covers `name`: itself, the literal ``*``, and every prefix of it."""
        yield from self.literal.get(name, ())
        if name != WILDCARD:
            yield from self.literal.get(WILDCARD, ())
        longest = len(name)
        for length in self.lengths:
            if length > longest:
                break
            yield from self.prefixed.get(name[:length], ())

    def all(self) -> Iterator[AclBinding]:
        for rules in self.literal.values():
            yield from rules
        for rules in self.prefixed.values():
            yield from rules


class AclIndex:
    """A set of ACLs, indexed by principal, host, resource type and resource name."""

    def __init__(self, bindings: Iterable[AclBinding]) -> None:
        self._filed: dict[_GroupKey, list[AclBinding]] = {}
        """All ACLs, grouped by principal, host and resource type."""
        self._arranged: dict[_GroupKey, _Patterns] = {}
        """The groups of ACLs that have been looked up, each indexed by resource name."""
        self._by_type: dict[int, _Patterns] = {}
        """By resource type: the ACLs of all principals, indexed by resource name. Built only if `covers`
        needs it.
        """
        self._range_lengths: frozenset[int] = frozenset()
        """The prefix lengths of the address ranges. One that is no longer used only costs a lookup."""
        self.add(bindings)

    def add(self, rules: Iterable[AclBinding]) -> None:
        """Append ACLs without rebuilding the index."""
        for key, group in _group_rules(rules).items():
            self._filed.setdefault(key, []).extend(group)
            if key in self._arranged:
                self._arranged[key].extend(group)
            _, host, resource_type = key
            if (length := prefix_length(host)) is not None:
                self._range_lengths |= {length}
            if resource_type in self._by_type:
                self._by_type[resource_type].extend(group)

    def remove(self, rules: Iterable[AclBinding]) -> None:
        """Take out ACLs without rebuilding the index. They must be the very objects that were added."""
        by_type: defaultdict[int, list[AclBinding]] = defaultdict(list)
        for key, group in _group_rules(rules).items():
            _remove(self._filed, key, group)
            if key not in self._filed:
                self._arranged.pop(key, None)
            elif key in self._arranged:
                self._arranged[key].remove(group)
            _, _, resource_type = key
            by_type[resource_type] += group
        for resource_type, gone in by_type.items():
            if resource_type in self._by_type:
                self._by_type[resource_type].remove(gone)

    def index_names(self) -> None:
        """Build the index of resource names that `covers` would otherwise build at its first use. `add` and
        `remove` keep it up to date from then on.
        """
        for resource_type in ResourceType:
            self._patterns_of_type(resource_type)

    def matching(
        self, principals: Iterable[str], host: str, resource_type: ResourceType, name: str
    ) -> list[AclBinding]:
        """Returns the ACLs on the named resource that apply to any of the principals, or to everyone, from
        `host`.
        """
        found: list[AclBinding] = []
        for patterns in self._applicable_patterns(principals, host, resource_type):
            for spelling in equivalent_resource_names(resource_type, name):
                found.extend(patterns.matching(spelling))
        if resource_type is ResourceType.USER:  # A wildcard matches both spellings.
            return list(dict.fromkeys(found))
        return found

    def of_type(self, principals: Iterable[str], host: str, resource_type: ResourceType) -> list[AclBinding]:
        """Rules about any resource of the type for any of the principals from `host`."""
        found: list[AclBinding] = []
        for patterns in self._applicable_patterns(principals, host, resource_type):
            found.extend(patterns.all())
        return found

    def covers(self, resource_type: ResourceType, name: str) -> bool:
        """Whether any rule, for anybody, is about the named resource."""
        patterns = self._patterns_of_type(resource_type)
        return any(
            True
            for spelling in equivalent_resource_names(resource_type, name)
            for _ in patterns.matching(spelling)
        )

    def covers_all(self, resource_type: ResourceType) -> bool:
        """Whether any rule, for anybody, is about every resource of the type (the literal ``*``)."""
        return WILDCARD in self._patterns_of_type(resource_type).literal

    def _patterns_of_type(self, resource_type: ResourceType) -> _Patterns:
        patterns = self._by_type.get(resource_type)
        if patterns is None:
            patterns = self._by_type[resource_type] = _Patterns(
                rule for (_, _, kind), rules in self._filed.items() if kind == resource_type for rule in rules
            )
        return patterns

    def _applicable_patterns(
        self, principals: Iterable[str], host: str, resource_type: ResourceType
    ) -> Iterator[_Patterns]:
        ranges = ranges_around(host, self._range_lengths) if self._range_lengths else ()
        hosts = dict.fromkeys((host, *ranges, WILDCARD))
        for principal in keys_of(tuple(principals)):
            for where in hosts:
                key = (principal, where, int(resource_type))
                patterns = self._arranged.get(key)
                if patterns is None:
                    rules = self._filed.get(key)
                    if rules is None:
                        continue
                    patterns = self._arranged[key] = _Patterns(rules)
                yield patterns


def _group_rules(rules: Iterable[AclBinding]) -> dict[_GroupKey, list[AclBinding]]:
    groups: defaultdict[_GroupKey, list[AclBinding]] = defaultdict(list)
    hosts: dict[str, str] = {}  # Parsing an address takes longer than all the rest.
    for rule in rules:
        host = hosts.get(rule.host)
        if host is None:
            host = hosts[rule.host] = host_key(rule.host)
        groups[principal_key(rule), host, rule.resource_type].append(rule)
    return groups
