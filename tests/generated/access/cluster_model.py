"""What the manual promises for a directory's users on three nodes. It knows nothing of the broker's code.

The pages are docs/secure/ldap.md, docs/reference/ldap.md and docs/reference/authentication.md. The nodes
cache no correct password, and a history is shorter than the 15 minutes of a password's second hold.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

NODES = (1, 2, 3)
USERS = ("JSmith", "eve", "McAdam")
READABLE, HIDDEN, FOREIGN = ("Finance", "nightShift"), "Works-Council", "All-Employees"
GROUPS = (*READABLE, HIDDEN, FOREIGN)
TOPICS = ("orders", "payroll")
PASSWORDS = tuple(f"Password-number-{number}" for number in range(6))
FAILURES_MAX = 4
"""The directory locks an account after so many wrong passwords in a row."""


class Rule(NamedTuple):
    """`effect` is allow or deny for an ACL, and role for the membership in a role that allows."""

    effect: str
    principal: str
    topic: str


class Outcome(NamedTuple):
    is_accepted: bool
    binds: int


@dataclass
class Person:
    password: str = PASSWORDS[0]
    groups: set[str] = field(default_factory=set)
    failures: int = 0
    is_disabled: bool = False
    first_groups: frozenset[str] = frozenset()
    """The groups at the creation of the user's token."""

    @property
    def is_locked(self):
        return self.failures >= FAILURES_MAX


class ClusterModel:
    def __init__(self):
        self.people = {name: Person() for name in USERS}
        self.rules: set[Rule] = set()
        self.local_groups: set[str] = set()
        self.refused: set[tuple[int, str, str]] = set()
        """The node, the user and the password of each refusal that is remembered."""
        self.held_until: dict[tuple[int, str, str], int] = {}
        self.minute = 0

    def is_held(self, attempt):
        return attempt in self.refused and self.minute < self.held_until[attempt]

    def log_in(self, node, name, password):
        """The outcome is the same for each spelling of the name, and for each way in."""
        person = self.people[name]
        attempt = node, name, password
        if person.is_disabled or self.is_held(attempt):
            return Outcome(is_accepted=False, binds=0)
        if password == person.password and not person.is_locked:
            person.failures = 0
            self.refused.discard(attempt)
            return Outcome(is_accepted=True, binds=1)
        person.failures += 1
        self.held_until[attempt] = self.minute + (15 if attempt in self.refused else 1)
        self.refused.add(attempt)
        return Outcome(is_accepted=False, binds=1)

    def clear_refusals(self, name):
        cleared = {each for each in self.refused if each[1] == name}
        self.refused -= cleared
        return len(cleared)

    def stop(self, node):
        self.refused = {each for each in self.refused if each[0] != node}

    def granting_groups(self, name):
        return self.people[name].groups.intersection(READABLE) - self.local_groups

    def standing(self, name):
        """A session lasts for as long as this stays the same. A lock is no part of it."""
        person = self.people[name]
        return person.is_disabled, frozenset(person.groups), frozenset(self.granting_groups(name))

    def is_granted(self, name, topic):
        return bool(self._effects(name, self.granting_groups(name), topic) - {"deny"})

    def allows(self, name, topic):
        is_denied = "deny" in self._effects(name, self.people[name].groups, topic)
        return self.is_granted(name, topic) and not is_denied

    def allows_token(self, name, topic):
        """Groups give a token nothing, and both its first groups and the present ones limit it."""
        person = self.people[name]
        is_denied = "deny" in self._effects(name, person.groups | person.first_groups, topic)
        return bool(self._effects(name, (), topic)) and not is_denied

    def _effects(self, name, groups, topic):
        principals = {f"user:{name}", *(f"group:{group}" for group in groups)}
        return {rule.effect for rule in self.rules if rule.principal in principals and rule.topic == topic}
