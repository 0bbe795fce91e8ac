"""What the named sets of `rivven apply` own and list, as their labels and notes say.

A set *owns* what it has created or taken over, and *lists* what its files declare or imply. A note holds a
digest of each value that the set wants. An owner has no note, and counts as wanting the resource as it is.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any

from rivven.cluster.metadata.ownership.notes import LISTED, Note, parse_note
from rivven_cli.applying.resources import ApplySite, Members, ResourceKey
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind

Digests = Mapping[str, str]
"""A digest of each wanted value, by its key in the file. A password's is empty, and equals no other."""


def key_of(label: str) -> ResourceKey:
    return ResourceKey(*label.split(":", 2))


def digest_values(members: Members) -> Digests:
    def digest(value: Any) -> str:
        return sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:12]

    return {name: "" if name == "password" else digest(value) for name, value in members.items()}


def note_listing(set_name: str, key: ResourceKey, digests: Digests) -> Note:
    return Note(LISTED, set_name, str(key), ",".join(map("=".join, sorted(digests.items()))))


@dataclass(eq=False)
class NamedSet:
    """One set. Sets of the same name in two tenants or namespaces (`realm`) have nothing in common."""

    name: str
    realm: str
    title: str = ""
    """How messages name it."""
    revision: int = 0
    marks: dict[ResourceKey, str] = field(default_factory=dict)
    """The state of each ownership label. After a killed apply, `claimed` may stand for `made`."""
    notes: set[Note] = field(default_factory=set)
    listed: dict[ResourceKey, list[Digests]] = field(default_factory=dict)
    """What its notes say it lists. An apply that has failed halfway leaves both the old and the new note."""

    def add_label(self, label: str, state: str) -> None:
        if (note := parse_note(label)) is None:
            self.marks[key_of(label)] = state
            return
        self.notes.add(note)
        if note.state == LISTED:
            pairs = (each.partition("=") for each in note.values.split(",") if each)
            digests = {name: digest for name, _, digest in pairs}
            self.listed.setdefault(key_of(note.resource), []).append(digests)

    def needs(self, key: ResourceKey) -> bool:
        """Whether deleting this resource would delete something that the set owns or lists."""
        if key.kind not in ("tenant", "namespace"):
            return key in self.marks or key in self.listed
        return any(is_inside(each, key.name) for each in (*self.marks, *self.listed))

    def objects_to(self, key: ResourceKey, changed: Collection[str], wanted: Digests) -> bool:
        """Whether the set stands against giving the keys `changed` of a resource the values `wanted`."""
        if key in self.marks:
            return True
        return any(
            not theirs[name] or theirs[name] != wanted.get(name)
            for theirs in self.listed.get(key, ())
            for name in changed
            if name in theirs
        )


def is_inside(key: ResourceKey, realm: str) -> bool:
    return f"{key.realm}/".startswith(f"{realm}/")


def titles_of(sets: Iterable[NamedSet]) -> str:
    titles = sorted({each.title for each in sets})
    return f"the set{'s' if titles[1:] else ''} {', '.join(titles)}"


def read_sets(site: ApplySite, realm: str) -> dict[str, NamedSet]:
    """Returns the sets of one tenant or namespace, or of the root, by name. Raises ClientFailed."""
    found: dict[str, NamedSet] = {}
    for each in rest.list_marks(site.api, realm=realm):
        name = each["set"]
        if name not in found:
            title = name if realm == site.realm else f"{name} of {realm}"
            found[name] = NamedSet(name, realm, title, each["revision"])
        # A step between two pages raises the revision. The lower one makes the next step fail.
        found[name].revision = min(found[name].revision, each["revision"])
        found[name].add_label(each["name"], each["state"])
    return found


def read_sets_elsewhere(site: ApplySite) -> list[NamedSet]:
    """Returns the sets in the rest of the caller's tenant, as far as the caller administers it.

    They matter because users belong to the whole tenant, and a file may name another namespace.
    """
    if not site.tenant:
        return []
    realms, found = {site.tenant, site.namespace}, list[NamedSet]()
    with _unless_out_of_reach():
        site.require(site.tenant, "DESCRIBE")
        realms.update(each["name"] for each in rest.list_namespaces(site.api))
    for realm in sorted(realms - {site.realm}):
        with _unless_out_of_reach():
            site.require(realm)  # Asking leaves no denial.
            found += read_sets(site, realm).values()
    return found


@contextmanager
def _unless_out_of_reach() -> Iterator[None]:
    try:
        yield
    except ClientFailed as failure:
        if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
            raise


def record_step(
    site: ApplySite, named: NamedSet, marks: Mapping[str, str], held: Iterable[ResourceKey] = ()
) -> None:
    """Changes a set's labels. Raises ClientFailed (BUSY) if another apply has changed them meanwhile."""
    body = {"set": named.name, "after": named.revision, "marks": dict(marks), "held": [*map(str, held)]}
    named.revision = rest.change_marks(site.api, body=body, realm=named.realm)["revision"]
