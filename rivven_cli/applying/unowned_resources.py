"""Remembers the users and rights that a set's files list, but that the set has not created.

`--prune` never deletes those. Whoever takes one out of a file expects access to end, and must be told.

Each has a *note*: a label of the kind `listed`, in the state `claimed`. Every release stores such a label,
and none prunes by it. Its name includes the set's, since several sets may list one resource.
"""

from __future__ import annotations

from collections.abc import Iterable

from rivven_cli.applying.resources import ResourceKey

NOTED_KINDS = frozenset({"user", "role", "member", "acl"})

_NOTE = "listed"


def unowned_label_key(set_name: str, key: ResourceKey) -> ResourceKey:
    return ResourceKey(_NOTE, key.realm, f"{set_name}:{key.kind}:{key.name}")


def unowned_resources_in(labels: Iterable[ResourceKey]) -> set[ResourceKey]:
    """Returns the resources that have a note among a set's labels."""
    found = set()
    for label in labels:
        _, _, resource = label.name.partition(":")
        kind, _, name = resource.partition(":")
        if label.kind == _NOTE and kind in NOTED_KINDS:
            found.add(ResourceKey(kind, label.realm, name))
    return found
