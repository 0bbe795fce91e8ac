"""Steps on roles, ACLs and Cedar policies."""

from __future__ import annotations

from collections import defaultdict

from tests.generated.access.administrator import RESOURCES, ROLES, Administrator
from tests.generated.access.inspector import agree
from tests.generated.access.model import BUILT_IN, Rule, kind_of
from tests.generated.access.sessions import TENANT
from tests.generated.driver import step

_ADDRESSES = ("127.0.0.1", "192.0.2.7")
_RANGES = ("127.0.0.0/8", "127.0.0.0/31", "127.0.0.2/31")
_CEDAR_TYPES = {
    "topic": "Topic",
    "group": "ConsumerGroup",
    "transactional-id": "TransactionalId",
    "cluster": "Cluster",
}


class RoleSteps(Administrator):
    def __init__(self, site):
        super().__init__(site)
        self._former_resources = defaultdict(set)
        """A role that returns to the file with one of these is the same role, and no namesake."""

    @step(4)
    def define_role(self):
        model, name = self.model, self.pick(ROLES)
        exists = name in model.roles
        resources = [each for each in (*RESOURCES, "user:orders") if each not in self._former_resources[name]]
        if self.site.in_tenant:
            resources.remove("user:orders")
        model.roles[name] = sorted({self.some_permission(resources) for _ in range(3)})
        if name in model.file_roles or (not exists and self.by_file()):
            model.file_roles.add(name)
            self._write_roles()
        else:
            options = "".join(f" --permission '{each.resource}:{each.action}'" for each in model.roles[name])
            self.run(f"role create {name}{options}" + (" --replace" if exists else ""))

    @step(2)
    def delete_role(self):
        model = self.model
        name = self.pick(set(ROLES) & set(model.roles))
        in_file, permissions = name in model.file_roles, model.roles[name]
        model.delete_role(name)
        if in_file:
            self._former_resources[name] |= {each.resource for each in permissions}
            model.bindings = {(role, member) for role, member in model.bindings if role != name}
            self._write_roles()
        else:
            self.run(f"role delete {name} --yes")

    @step(8)
    def grant_role(self):
        model = self.model
        role = self.pick([*model.roles, "admin", *(role for role in ROLES if role in model.roles)])
        member = self.some_member()
        if (role in model.file_roles or role in BUILT_IN) and self.by_file():
            model.bindings.add((role, member))
            self._write_roles()
        else:
            self.grant(role, member)

    def grant(self, role, member):
        self.model.grant(role, member)
        self._change_members("grant", role, member)

    @step(2)
    def revoke_role(self):
        grant = self.pick(self.model.grants)
        self.model.grants.remove(grant)
        self._change_members("revoke", *grant)

    def _change_members(self, verb, role, member):
        command = (
            f"--tenant {TENANT} rbac {verb} role:{role}" if role == "managers" else f"role {verb} {role}"
        )
        self.run(f"{command} {self.spelled(member)}")

    @step(1)
    def remove_binding(self):
        self.model.bindings.remove(self.pick(self.model.bindings))
        self._write_roles()

    @step(1)
    def pause_while_writing_the_roles_file(self):
        name = self.pick(self.model.file_roles)
        permissions = self.model.roles.pop(name)
        self._write_roles()
        self.check()
        self.model.roles[name] = permissions
        self._write_roles()

    def _write_roles(self):
        model, bindings = self.model, {}
        roles = {
            name: {"permissions": [{"resource": resource, "actions": [action]} for resource, action in held]}
            for name, held in model.roles.items()
            if name in model.file_roles
        }
        for role, member in sorted(model.bindings):
            kind, name = member.split(":")
            if role in model.roles:
                bindings.setdefault(role, {}).setdefault(f"{kind}s", []).append(name)
        self.note(f"roles.yaml: {roles}, {bindings}")
        with self.editing("/v1/roles/marker") as mark:
            roles["marker"] = {"permissions": [{"resource": f"topic:{mark}", "actions": ["list"]}]}
            self.site.write("roles.yaml", {"roles": roles, "bindings": bindings})


class RuleSteps(Administrator):
    def _some_principal(self):
        if self.chance(0.7):
            return self.some_member()
        # A tenant's administrator is no super user, and must not lock itself out.
        wide = [] if self.site.in_tenant else ["user:*", "user:*", "role:admin"]
        return self.pick([*wide, "role:consumer", *(f"role:{role}" for role in ROLES)])

    def _some_host(self):
        return "*" if self.chance(0.6) else self.pick(_ADDRESSES + _RANGES)

    @step(10)
    def add_acl(self):
        self.create_acl(self.chance(0.5), self._some_principal(), self.some_permission())

    @step(4)
    def deny_somebody_with_rights(self):
        """Most other denials meet no grant."""
        credential = self.pick(self.working()).credential
        permission = self.some_permission([each for each in RESOURCES if each.startswith("topic")])
        self.require(self.model.holds(credential, "describe topic:orders"))
        groups = frozenset().union(*self.model.group_sets(credential))
        principal = self.pick({f"user:{credential.user}", *(f"group:{group}" for group in groups)})
        self.create_acl(False, principal, permission)

    def create_acl(self, allow, principal, permission, host=None):
        host = host or self._some_host()
        operations = permission.operations(kind_of(permission.resource))
        rules = [Rule(allow, principal, permission.resource, operation, host) for operation in operations]
        self.model.acls.update(rules)
        options = self._options(rules[0])
        if len(rules) > 1 or self.chance(0.5):
            options["operation"] = f"--action '{permission.action}'"
        self.run(f"acl {self.pick(['add', 'create'])} {' '.join(options.values())}")

    @step(3)
    def remove_acls(self):
        rule = self.pick(self.model.acls)
        given = [name for name in Rule._fields if name == "principal" or self.chance(0.7)]
        self.remove_like(rule, given)

    def remove_like(self, rule, given):
        """Removes the ACLs that equal this one in the given fields."""
        model, options = self.model, self._options(rule)
        model.acls = {acl for acl in model.acls if any(getattr(acl, f) != getattr(rule, f) for f in given)}
        self.run(f"acl {self.pick(['remove', 'delete'])} {' '.join(options[name] for name in given)} --yes")
        # The probes make ACLs for that user.
        left = [row for row in self.site.command("acl list") if "nobody" not in row["principal"]]
        agree("the number of ACLs", len(left), len(model.acls), left)

    def _options(self, rule):
        resource = f"'{rule.resource}'"
        if rule.resource.endswith("*") and not rule.resource.endswith(":*") and self.chance(0.4):
            resource = f"{rule.resource[:-1]} --pattern prefixed"
        return {
            "allow": "--allow" if rule.allow else "--deny",
            "principal": f"--principal '{self.spelled(rule.principal)}'",
            "resource": f"--resource {resource}",
            "operation": f"--action {rule.operation.upper().replace('-', '_')}",
            "host": f"--host '{rule.host}'",
        }

    @step(4)
    def add_policy(self):
        principal, permission = self._some_principal(), self.some_permission()
        resource = permission.resource
        operation = self.pick(permission.operations(kind_of(resource)))
        if principal != "user:*" and self.chance(0.2):
            resource, operation = "*", "all"
        allow = not self.site.in_tenant and self.chance(0.5)
        self.model.policies.add(Rule(allow, principal, resource, operation, self._some_host()))
        self.write_policies()

    @step(2)
    def remove_policy(self):
        self.model.policies.remove(self.pick(self.model.policies))
        self.write_policies()

    def write_policies(self):
        policies = [f'@id("p{n}") {_cedar(rule)};' for n, rule in enumerate(sorted(self.model.policies))]
        for policy in policies:
            self.note(policy)
        with self.editing("/v1/authz/explain?principal=user:marker&action=list&resource=cluster") as mark:
            marker = f'@id("{mark}") forbid (principal == User::"marker", action, resource);'
            self.site.write("policies/played.cedar", "\n".join([marker, *policies, ""]))


def _cedar(rule):
    kind, name = rule.principal.split(":")
    who = "" if name == "*" else f' {"==" if kind == "user" else "in"} {kind.title()}::"{name}"'
    action = "" if rule.operation == "all" else f' == Action::"{rule.operation.title().replace("-", "")}"'
    kind, _, pattern = rule.resource.partition(":")
    what = "" if kind == "*" else f" is {_CEDAR_TYPES[kind]}"
    text = f"{'permit' if rule.allow else 'forbid'} (principal{who}, action{action}, resource{what})"
    if pattern:
        text += f' when {{ resource.name like "{pattern}" }}'
    if rule.host != "*":
        text += f' when {{ context.address.isInRange(ip("{rule.host}")) }}'
    return text
