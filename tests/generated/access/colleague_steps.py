"""Steps in which several people change the same rights: two sets of `rivven apply`, and forms left open."""

from __future__ import annotations

from contextlib import contextmanager
from typing import NamedTuple

from rivven_cli.exits import Exit
from tests.generated.access.administrator import GROUPS, ROLES, Administrator
from tests.generated.access.inspector import agree
from tests.generated.access.model import BUILT_IN, Permission, Rule
from tests.generated.access.set_model import SETS, Grant, SetModel, other_set
from tests.generated.driver import step

_PERMISSIONS = (Permission("topic:orders", "consume"), Permission("topic:pay*", "produce"))
_ACLS = (Rule(True, "group:ops", "topic:orders", "write"), Rule(False, "group:dev", "topic:orders", "read"))
"""Few, so that the sets often want the same."""


def _as_entries(permissions):
    return [{"resource": resource, "actions": [action]} for resource, action in permissions]


class SetSteps(Administrator):
    def __init__(self, site):
        super().__init__(site)
        self._sets = SetModel(self.model)

    def check(self):
        self._sets.forget_deleted()
        super().check()

    @step(6)
    def apply_both_sets(self):
        first = self.pick(SETS)
        for name in (first, other_set(first), first):
            self._apply(name, self._some_files(), prune=self.chance(0.8))

    @step(6)
    def apply_while_a_user_is_out_of_its_file(self):
        name = self.pick(name for name, user in self.model.users.items() if user.in_file)

        @contextmanager
        def absence():
            user = self.model.users.pop(name)
            self.write_users()
            yield
            self.model.users[name] = user
            self.write_users()

        self.apply_during(absence(), name, prune=self.chance(0.5))

    def apply_during(self, absence, user, *, prune):
        """A set grants a role. While the user is away, its files first keep the member, and then drop it."""
        stored = self.model.grants | self.model.suspended_grants
        name = self.pick(SETS)
        role = self.pick(role for role in BUILT_IN if (role, f"user:{user}") not in stored)
        self.require(not self._has_role_by_file(role, user))
        grant, shown = Grant(role, f"user:{user}"), f"user:{user} of {role}"
        self._apply(name, {role: None, grant: None}, prune=False)
        with absence:
            self.check()
            kept = self._apply(name, {role: None, grant: None}, prune=False)
            agree("the changes to a suspended member", kept["changes"], [])
            agree("the plan's suspended members", f"member {shown}" in kept.get("suspended", ()), True, kept)
            self._apply(name, {role: None}, prune=prune)
        members = self.site.admin.must("GET", f"/v1/roles/{role}/members")["items"]
        found = [each.get("suspended", False) for each in members if each["member"] == grant.member]
        agree(f"whether {shown} is suspended", found, [] if prune else [False])

    def _has_role_by_file(self, role, user):
        local = self.model.users.get(user)
        return (role, f"user:{user}") in self.model.bindings or bool(local and role in local.roles)

    def _some_files(self):
        files = dict.fromkeys(acl for acl in _ACLS if self.chance(0.5))
        for role in ROLES:
            if role not in self.model.file_roles and self.chance(0.6):
                only_members = role in self.model.roles and self.chance(0.3)
                files[role] = None if only_members else [self.pick(_PERMISSIONS)]
                files |= dict.fromkeys(Grant(role, f"group:{each}") for each in GROUPS if self.chance(0.4))
        return files

    def _apply(self, name, files, prune):
        other, take_over, result = other_set(name), self.chance(0.3), None
        document = _document(files)
        self.note(f"{name}.yaml: {document}")
        line = f"apply -f {self.site.write(f'{name}.yaml', document)} --name {name} --allow-delete denials"
        line += (" --prune" if prune else "") + (f" --take-over {other}" if take_over else "")
        if self._sets.is_contested(name, files) and not take_over:
            self.note(f"rivven {line}, which is refused")
            said = self.site.terminal()(line, Exit.REFUSED).err
            agree("the refusal names the other set", f"the set {other}" in said, True, said)
        else:
            self._sets.apply(name, files, prune=prune, take_over=take_over)
            result = self.run(line)
        self._check_stored()
        return result

    def _check_stored(self):
        """Requests show a right only while somebody has it, so this also compares what is stored."""
        must = self.site.admin.must
        labels = must("GET", "/v1/marks")["items"]
        owners = sorted(each["set"] for each in labels if each["state"] == "made")
        agree("the owners of resources", owners, sorted(self._sets.owners.values()), labels)
        stored = {each["name"]: each["permissions"] for each in must("GET", "/v1/roles")["items"]}
        for role in ROLES:
            found = {
                (each["resource"], action) for each in stored.get(role, ()) for action in each["actions"]
            }
            agree(f"the permissions of {role}", found, set(self.model.roles.get(role, ())))


def _document(files):
    roles = [
        {
            "name": role,
            "members": [each.member for each in files if isinstance(each, Grant) and each.role == role],
        }
        | ({"permissions": _as_entries(files[role])} if files[role] else {})
        for role in (*ROLES, *BUILT_IN)
        if role in files
    ]
    acls = [
        {"principal": acl.principal, "resource": acl.resource, "actions": [acl.operation.upper()]}
        | {"permission": "allow" if acl.allow else "deny"}
        for acl in _ACLS
        if acl in files
    ]
    return {"roles": roles, "acls": acls}


class Form(NamedTuple):
    role: str
    permissions: list[Permission]
    etag: str


class FormSteps(Administrator):
    """Like the console, a form sends the whole role back, with the ETag of what it has shown."""

    def __init__(self, site):
        super().__init__(site)
        self._forms: list[Form] = []

    @step(4)
    def edit_role_in_two_forms(self):
        """One of them stays open, while the other and any later steps change the role."""
        form = self._open(self.pick(set(ROLES) & set(self.model.roles) - self.model.file_roles))
        self._forms.append(form)
        if self.chance(0.6):
            self._save(form)

    @step(8)
    def save_old_form(self):
        form = self.pick(self._forms)
        self._forms.remove(form)
        self._save(form)

    def finish(self):
        """Chance may have saved no stale form. Here the first save revokes what the second form has."""
        self.model.roles["drafts"] = [Permission("topic:drafts", "consume")]
        self.run("role create drafts --permission topic:drafts:consume")
        for form in [self._open("drafts")] * 2:
            self._save(form)
        super().finish()

    def _open(self, role):
        self.note(f"two forms show {role}")
        etag = self.site.admin.ask("GET", f"/v1/roles/{role}").headers["etag"]
        return Form(role, self.model.roles[role], etag)

    def _save(self, form):
        model, role = self.model, form.role
        permissions = sorted({*form.permissions[1:], self.some_permission()})
        self.note(f"a form that showed {form.permissions} saves {role} with {permissions}")
        body = {"permissions": _as_entries(permissions)}
        answer = self.site.admin.ask("PUT", f"/v1/roles/{role}", body, {"If-Match": form.etag})
        if role not in model.roles or role in model.file_roles:
            agree(
                "the form of a deleted role is refused", answer.status in (404, 409, 412), True, answer.text
            )
        elif model.roles[role] != form.permissions:
            agree("a stale form is answered with", answer.status, 412, answer.text)
        else:
            agree("a current form is answered with", answer.status, 200, answer.text)
            model.roles[role] = permissions
