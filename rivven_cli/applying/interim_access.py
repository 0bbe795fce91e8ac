"""Splits a change of a user or role into two steps. The first leaves only what both its versions have."""

from __future__ import annotations

from dataclasses import replace

from rivven_cli.applying.resources import DeclaredResource, Members, PlannedChange


def split_access(change: PlannedChange) -> tuple[PlannedChange, PlannedChange] | None:
    """Returns the step that removes groups or permissions, and the one that adds them, or None."""
    old, new = change.before, change.after
    if old is None or change.wanted is None:
        return None
    if change.key.kind == "user":
        groups = [each for each in new["groups"] if each in old["groups"]]
        shared = new | {"groups": groups, "enabled": old["enabled"] and new["enabled"]}
    elif change.key.kind == "role":
        shared = new | {"permissions": _shared_permissions(old["permissions"], new["permissions"])}
    else:
        return None
    first = replace(change, wanted=replace(change.wanted, members=shared))
    first.add_notes(["while the rules change"])
    return first, PlannedChange(change.key, shared, DeclaredResource(change.key, new))


def _shared_permissions(old: list[Members], new: list[Members]) -> list[Members]:
    held = {(each["resource"], action) for each in old for action in each["actions"]}
    shared = []
    for each in new:
        if actions := [action for action in each["actions"] if (each["resource"], action) in held]:
            shared.append(each | {"actions": actions})
    return shared
