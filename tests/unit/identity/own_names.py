"""The broker's own names, which no name from outside may take."""

from __future__ import annotations

from dataclasses import dataclass

from rivven.identity.external_principal_names import ExternalNames, OwnNames


@dataclass
class Directory:
    users: frozenset[str] = frozenset({"alice"})
    groups: frozenset[str] = frozenset({"staff"})

    def find(self, name: str) -> object | None:
        return name if name in self.users else None

    def known_groups(self) -> frozenset[str]:
        return self.groups


NAMES = ExternalNames(OwnNames(Directory(), frozenset({"root"})))
