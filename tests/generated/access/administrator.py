"""What all steps of the administrator share: the site, the model, the files, and the check."""

from __future__ import annotations

import itertools
from contextlib import contextmanager

from tests.conformance.scram import scram_hash
from tests.generated.access.inspector import Holder, Inspector
from tests.generated.access.model import ACTIONS, Model, Permission, kind_of
from tests.generated.access.sessions import Session
from tests.generated.access.site import OF_CERTIFICATES, OF_DIRECTORY, OF_PROVIDER, Site
from tests.generated.driver import Scenario

USERS = ("ann", "bob", "sue")
DIRECTORY_USERS = ("dan", "dee")
GROUPS = ("ops", "dev")
ROLES = ("shipping", "billing")
SUBJECT, COMMON_NAME = "eve", "till"
"""Few names, so that steps meet each other's, and names are used again."""

RESOURCES = (
    *("topic:orders", "topic:orders*", "topic:payroll-old", "topic:pay*", "topic:*", "topic:*"),
    *("group:orders*", "group:*", "transactional-id:orders", "transactional-id:*", "cluster", "cluster"),
)

WORKING_MAX = 8


class Administrator(Scenario):
    def __init__(self, site: Site):
        super().__init__()
        self.site = site
        self.model = Model(site.in_tenant)
        self.inspector = Inspector(site, self.model)
        self.numbers = itertools.count(1)

    def close(self):
        for holder in self.inspector.holders:
            holder.session.close()

    def check(self):
        self.inspector.check(self.random)

    def run(self, line):
        self.note(f"rivven {line}")
        return self.site.command(line)

    @contextmanager
    def editing(self, shown_by):
        """Gives a mark to put into a file, and then waits until that route shows it."""
        mark = f"edit-{next(self.numbers)}-mark"
        yield mark
        self.site.broker.until(lambda: mark.encode() in self.site.admin.ask("GET", shown_by).text, 30)

    def write_users(self):
        users = {name: user for name, user in self.model.users.items() if user.in_file}
        entries = {
            name: {
                "password_hash": scram_hash(user.password),
                "groups": sorted(user.groups),
                "roles": sorted(user.roles),
                "enabled": user.enabled,
            }
            for name, user in users.items()
        }
        self.note(f"users.yaml: {users}")
        with self.editing("/v1/users/marker") as mark:
            entries["marker"] = {"password_hash": scram_hash("unused"), "groups": [mark]}
            self.site.write("users.yaml", {"users": entries})

    def hand_out(self, credential, secret, handle=""):
        label = f"{credential.kind} {next(self.numbers)} of {credential.user}"
        self.note(f"this is {label}")
        self.model.credentials.append(credential)
        holder = Holder(label, credential, Session(self.site.broker, secret), handle)
        self.inspector.holders.append(holder)
        return holder

    def working(self, *kinds):
        """The holders who can log in, with a credential of these kinds or of any."""
        holders = [each for each in self.inspector.holders if self.model.opens(each.credential)]
        return [each for each in holders if not kinds or each.credential.kind in kinds]

    def require_room(self):
        self.require(len(self.working()) < WORKING_MAX)

    def by_file(self):
        """Tenants have no files."""
        return not self.site.in_tenant and self.chance(0.4)

    def some_groups(self):
        return {group for group in GROUPS if self.chance(0.5)}

    def some_member(self):
        if self.model.directory and self.chance(0.35):
            groups = [f"group:{OF_DIRECTORY}{group}" for group in GROUPS]
            return self.pick([*groups, *(f"user:{name}" for name in sorted(self.model.directory))])
        if self.chance(0.4):
            return f"group:{self.pick(['', OF_PROVIDER])}{self.pick(GROUPS)}"
        external = [OF_PROVIDER + SUBJECT] + ([] if self.site.in_tenant else [OF_CERTIFICATES + COMMON_NAME])
        return f"user:{self.pick([*self.model.users, *external])}"

    def some_permission(self, resources=RESOURCES):
        resource = self.pick(resources)
        fitting = [action for action in ACTIONS if kind_of(resource) in ACTIONS[action] and action != "erase"]
        return Permission(resource, "*" if self.chance(0.35) else self.pick(fitting))

    def spelled(self, principal):
        """In our spelling or in Kafka's."""
        return self.pick([principal, principal[0].upper() + principal[1:]])
