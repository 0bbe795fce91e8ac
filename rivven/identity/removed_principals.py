"""Remembers who has left the users file or the roles file, and what was granted to them. Pure.

A file that is half written looks like one from which a name was removed. So a name goes through these states:

    present    the file has it. A new password, or new permissions, leave it the same user or role.
    departed   the file has lacked it. The tokens and stored memberships that it had then are suspended.
    returned   it is back with one of its fingerprints, and has them again.
    ended      `removed_principal_cleanup` has revoked them, after the grace period.

A name that is back with other fingerprints only is a namesake, and the departure stays. A departure lists its
grants one by one, so what the namesake is given later is neither suspended nor ended.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from hashlib import sha256
from typing import Literal

from msgspec import Struct

from rivven.cluster.metadata.interfaces import Image
from rivven.cluster.metadata.roles import Roles
from rivven.cluster.metadata.tokens import Tokens

Fingerprints = frozenset[str]
"""Short hashes of a user's password hashes, or of the resources of a role."""


def fingerprints(parts: Iterable[bytes]) -> Fingerprints:
    return frozenset(sha256(part).hexdigest()[:12] for part in parts)


def is_same_entry(one: Fingerprints, other: Fingerprints | None) -> bool:
    """Whether two entries of one name are taken for the same user or role. None is no entry."""
    return other is not None and (one == other or not one.isdisjoint(other))


class Departure(Struct, eq=False):
    """What ``User:NAME`` or ``Role:NAME`` had when it left its file. Memberships are (role, member)."""

    principal: str
    fingerprints: Fingerprints
    tokens: set[str] = set()
    memberships: set[tuple[str, str]] = set()


class FileNames(Struct):
    """The names that one node has seen in its files, as it stores them."""

    present: dict[str, Fingerprints] = {}
    departures: list[Departure] = []
    version: Literal[1] = 1

    def assume_owners(self, exists: Callable[[str], object], image: Image) -> None:
        """For a node that remembers nothing: a local owner of tokens that is no user now was in the file."""
        for token in image.of(Tokens):
            if token.local_owner and token.revoked_at_ms is None and not exists(token.owner.name):
                self.present[str(token.owner)] = frozenset({"unknown"})

    def update(self, found: Mapping[str, Fingerprints], stored: Collection[str], image: Image) -> list[str]:
        """Takes what the files hold now. Returns the names that are new, or that differ from before.

        The `stored` names were made by a command while this node's file still had them. They do not depart,
        because their grants may be the new owner's.
        """
        known = dict(self.present)
        self._record_departures(self.present.keys() - found.keys() - set(stored), image)
        waiting = []
        for departure in self.departures:
            if is_same_entry(departure.fingerprints, found.get(departure.principal)):
                known[departure.principal] = departure.fingerprints
            else:
                waiting.append(departure)
        self.departures = waiting
        # An entry that is cut off before its password keeps the fingerprints that it had.
        self.present = {name: own or known.get(name, own) for name, own in found.items()}
        return [name for name, own in self.present.items() if own != known.get(name)]

    def _record_departures(self, names: set[str], image: Image) -> None:
        if not names:
            return
        new = {name: Departure(name, self.present[name]) for name in sorted(names)}
        for token in image.of(Tokens):
            if token.revoked_at_ms is None and str(token.owner) in new:
                new[str(token.owner)].tokens.add(token.token_id)
        for role, member in image.of(Roles).bindings():
            for name in names & {f"Role:{role}", member}:
                new[name].memberships.add((role, member))
        for earlier in self.departures:  # A namesake that leaves never had these.
            if earlier.principal in new:
                new[earlier.principal].tokens -= earlier.tokens
                new[earlier.principal].memberships -= earlier.memberships
        self.departures += new.values()

    def forget_ended(self, image: Image) -> None:
        """Drops the grants that the metadata no longer has."""
        tokens = {token.token_id for token in image.of(Tokens) if token.revoked_at_ms is None}
        memberships = set(image.of(Roles).bindings())
        for departure in self.departures:
            departure.tokens &= tokens
            departure.memberships &= memberships
