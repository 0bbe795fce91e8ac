"""Splits a change of data rules into two revisions. The first hides what the old or the new rules hide."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from rivven.rules.rule_parser import RuleFault, parse_rules
from rivven.rules.weakened_masks import lifted_masks
from rivven_cli.applying.resources import DeclaredResource, Members, PlannedChange

_SELECTORS = ("fields", "tags", "patterns", "subjects")


def split_changes(changes: Sequence[PlannedChange]) -> tuple[list[PlannedChange], list[PlannedChange]] | None:
    """Returns the changes that lift no mask, and then those that add none.

    Returns None if a rule has no form that covers both its versions. It cannot get a twin under another name,
    because `unmask` goes by the name.
    """
    early, late = [], []
    for change in changes:
        old, new = change.before or {}, change.after
        if _covers(new, old):
            early.append(change)
        elif _covers(old, new):
            late.append(change)
        else:
            both = _merge(old, new)
            if not (_covers(both, old) and _covers(both, new)):
                return None
            interim = DeclaredResource(change.key, both)
            early.append(PlannedChange(change.key, old, interim, note="while access changes"))
            late.append(replace(change, before=both))
    return early, late


def _merge(old: Members, new: Members) -> Members:
    """Joins the topics or the selections. Joining both would mask what neither version does."""
    if not old or not new:
        return {}
    if set(old["topics"]) != set(new["topics"]):
        topics = list(dict.fromkeys([*new["topics"], *old["topics"]]))
        return new | {"topics": topics} if old["config"] == new["config"] else {}
    config = dict(new["config"])
    if config.get("when") == "write" and config.get("mask_patterns") != old["config"].get("mask_patterns"):
        return {}  # A field that lost its pattern would be stored in a form that neither version gives it.
    for name in _SELECTORS:
        selected = config.get(name, [])
        if dropped := [each for each in old["config"].get(name, ()) if each not in selected]:
            config[name] = [*selected, *dropped]
    if "except" in config and "except" in old["config"]:
        config["except"] = [each for each in config["except"] if each in old["config"]["except"]]
    return new | {"config": config}


def _covers(rule: Members, other: Members) -> bool:
    """Whether `rule` is known to hide all that `other` does. An empty one stands for no rule."""
    try:
        before, after = (parse_rules([{"name": "rule", **each}] if each else []) for each in (other, rule))
        return not any(lifted_masks(list(before), list(after)))
    except RuleFault:
        return False
