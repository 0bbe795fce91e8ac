"""What two sets of `rivven apply` do to roles, members and ACLs, as docs/reference/apply.md says.

A resource is a role's name, a `Grant` or a `Rule`. Files map each resource to the permissions that they
want for it, which only a role has, and a role may leave out.
"""

from __future__ import annotations

from typing import NamedTuple

from tests.generated.access.model import Model, Rule

SETS = ("north", "south")


class Grant(NamedTuple):
    role: str
    member: str


def other_set(name):
    return SETS[1 - SETS.index(name)]


class SetModel:
    def __init__(self, model: Model):
        self._model = model
        self.owners = {}
        self._listed = {name: {} for name in SETS}
        """What each set's last files had, but for what it owned."""
        self._suspended = set()
        """The model's suspended grants at the last `forget_deleted`."""

    def forget_deleted(self):
        """Whoever deletes a resource ends its ownership. So does a grant that replaces a suspended one."""
        revoked = self._suspended - self._model.suspended_grants
        self._suspended = set(self._model.suspended_grants)
        self.owners = {
            resource: name
            for resource, name in self.owners.items()
            if self._exists(resource) and resource not in revoked
        }

    def is_contested(self, name, files):
        other = other_set(name)
        return any(
            self.owners.get(role) == other or self._listed[other].get(role) not in (None, permissions)
            for role, permissions in files.items()
            if permissions and self._model.roles.get(role, permissions) != permissions
        )

    def apply(self, name, files, *, prune, take_over):
        other = other_set(name)
        for resource, permissions in files.items():
            if take_over and self.owners.get(resource) == other:
                self._listed[other][resource] = None
                self.owners[resource] = name
            elif not self._exists(resource):
                self.owners[resource] = name
            self._put(resource, permissions)
        for resource, owner in self.owners.items():
            if prune and owner == name and resource not in files | self._listed[other]:
                self._delete(resource)
        self.forget_deleted()
        self._listed[name] = {each: files[each] for each in files if self.owners.get(each) != name}

    def _exists(self, resource):
        model = self._model
        stored = (model.acls, model.grants, model.suspended_grants, model.roles)
        return any(resource in each for each in stored)

    def _put(self, resource, permissions):
        if isinstance(resource, Rule):
            self._model.acls.add(resource)
        elif isinstance(resource, Grant):
            self._model.grants.add(resource)
        elif permissions:
            self._model.roles[resource] = permissions

    def _delete(self, resource):
        if isinstance(resource, str):
            self._model.delete_role(resource)
        else:
            self._model.acls.discard(resource)
            self._model.grants.discard(resource)
            self._model.suspended_grants.discard(resource)
