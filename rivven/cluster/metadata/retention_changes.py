"""Decides whether a change of a topic's effective settings makes it keep fewer records. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from rivven.cluster.metadata.topic_settings import CLEANUP_POLICY, TIERED

LIMITS = ("retention.bytes", "retention.ms")


def settings_reducing_retention(old: Mapping[str, str], new: Mapping[str, str | None]) -> list[str]:
    """Returns the topic settings whose change from `old` to `new` may make the topic keep fewer records.

    Both are effective settings. None stands for an unknown default, which may be any value.
    """
    policy = new[CLEANUP_POLICY]
    policies = {"compact", "delete"} if policy is None else set(policy.split(","))
    added = policies - set(old[CLEANUP_POLICY].split(","))
    limits = {name: limit for name in LIMITS if "delete" in policies and (limit := int(new[name] or 0)) >= 0}
    found = [CLEANUP_POLICY] if "compact" in added or ("delete" in added and limits) else []
    found += [name for name, limit in limits.items() if not 0 <= int(old[name]) <= limit]
    return [*found, TIERED] if (old.get(TIERED), new.get(TIERED)) == ("true", "false") else found
