"""Decides what an apply may do to the resources that its own files imply, or that other sets list. No I/O.

| the plan would | and | so |
|---|---|---|
| delete a resource | the files imply it, or another set owns or lists it or something in it | it is spared |
| delete a mask or a Deny ACL | it guards something that is spared for another set | it is spared too |
| change a resource | another set owns it, or lists it with another value | it needs `--take-over` |

A spared resource keeps its label, so its set prunes it once nobody needs it any more.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from rivven_cli.applying.access import member_of, rule_of
from rivven_cli.applying.resources import Members, PlannedChange, ResourceKey
from rivven_cli.applying.sets import Digests, NamedSet, titles_of

Planned = Mapping[ResourceKey, PlannedChange]


class Conflict(NamedTuple):
    """A change of some keys of a resource that other sets stand against."""

    change: PlannedChange
    key: ResourceKey
    changed: list[str]
    sets: list[NamedSet]

    @property
    def reason(self) -> str:
        owners = [each for each in self.sets if self.key in each.marks]
        what = "it" if self.key == self.change.key else f"its {self.key.kind}"
        whose = f"belongs to {titles_of(owners)}" if owners else f"has other values in {titles_of(self.sets)}"
        return f"{what} {whose}, and the files change its {', '.join(self.changed)}"


def find_conflicts(
    change: PlannedChange,
    overwritten: Mapping[ResourceKey, Collection[str]],
    listed: Mapping[ResourceKey, Digests],
    others: Sequence[NamedSet],
) -> list[Conflict]:
    found = []
    for key, changed in overwritten.items():
        against = [each for each in others if changed and each.objects_to(key, changed, listed[key])]
        if against:
            found.append(Conflict(change, key, sorted(changed), against))
    return found


def find_spared(planned: Planned, others: Sequence[NamedSet]) -> dict[ResourceKey, list[NamedSet]]:
    """Returns the planned deletions that must not happen, each with the sets for whose sake."""
    deletions = [change for change in planned.values() if change.wanted is None]
    spared = {
        change.key: needing
        for change in deletions
        if (needing := [each for each in others if each.needs(change.key)])
    }
    guards: dict[ResourceKey, list[NamedSet]] = {}
    for change in deletions if spared else ():
        for key, needing in spared.items():
            if _guards(change, planned[key]):
                guards.setdefault(change.key, []).extend(needing)
    return guards | spared


def _guards(change: PlannedChange, spared: PlannedChange) -> bool:
    """Whether a planned deletion is that of a mask or Deny ACL which applies to a spared resource."""
    key = spared.key
    is_topic = key.kind == "topic" and key.realm == change.key.realm
    if change.key.kind == "rule" and change.before is not None:
        patterns = change.before["topics"] if _hides_data(change.before) else ()
        return is_topic and any(
            key.name.startswith(each[:-1]) if each.endswith("*") else key.name == each for each in patterns
        )
    if change.key.kind != "acl" or (rule := rule_of(change.key)).permission != "deny":
        return False
    if rule.principal in _principals_of(spared):
        return True
    if not is_topic or rule.resource_type != "topic":
        return False
    if rule.pattern == "prefixed":
        return key.name.startswith(rule.resource)
    return rule.resource in ("*", key.name)


def _hides_data(rule: Members) -> bool:
    if rule["type"] == "DetectPii":
        return any(each["type"] != "warn" for each in rule["config"].get("actions", ()))
    return bool(rule["type"] != "Validate")


def _principals_of(spared: PlannedChange) -> set[str]:
    """Returns the principals whose denials limit a user, a role, or the member of a role."""
    kind, _, name = spared.key
    if kind == "user":
        groups = (spared.before or {}).get("groups", ())
        return {f"User:{name}", "User:*", *(f"Group:{group}" for group in groups)}
    if kind == "member":
        role, _, member = name.partition(" ")
        return {f"Role:{role}", member, "User:*"}
    return {f"Role:{name}"} if kind == "role" else set()


def describe_members(key: ResourceKey, others: Sequence[NamedSet]) -> list[str]:
    """Names the other sets' memberships of a role or a user, which a change of it affects."""
    found = []
    for other in others if key.kind in ("role", "user") else ():
        for each in sorted({*other.marks, *other.listed}):
            if each.kind == "member" and _is_membership_of(each, key):
                role, member = member_of(each)
                found.append(f"the set {other.title} lists the member {member} of {role}")
    return found


def _is_membership_of(membership: ResourceKey, key: ResourceKey) -> bool:
    role, member = member_of(membership)
    if key.kind == "user":
        return member == f"user:{key.name}"
    return role == key.name and key.realm in (membership.realm, membership.realm.partition("/")[0])
