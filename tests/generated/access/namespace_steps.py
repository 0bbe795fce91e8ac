"""Steps in a second namespace of the tenant, whose topics and roles have the same names as the first's.

The usual check then shows that nothing has changed in the first. This module's shows that the second has
its own rights, those of the whole tenant, and none of the first's.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

from tests.generated.access.administrator import GROUPS, RESOURCES, ROLES, Administrator
from tests.generated.access.inspector import agree, is_met
from tests.generated.access.kafka_probes import kafka_probes
from tests.generated.access.model import Rule
from tests.generated.access.sessions import NAMESPACE, SCRAM, TENANT, Secret, Session
from tests.generated.access.site import NAMES
from tests.generated.driver import step
from tests.shipped.connection import Account

SECOND = f"{TENANT}/dev"

_WAYS = (
    (SECOND, ""),
    (SECOND, ""),
    (NAMESPACE, "--namespace dev"),
    (NAMESPACE, f"--namespace {SECOND}"),
    (TENANT, "--namespace dev"),
    (NAMESPACE, f"--tenant {TENANT} --namespace dev"),
)
"""The logins and options that name the second namespace."""

_ON_TOPICS = [each for each in RESOURCES if each.startswith("topic:")]
_PROBES = [probe for probe in kafka_probes() if probe.key in ("PRODUCE", "FETCH")]


def _in_realm(account, realm):
    return Account(f"{account.user.partition('@')[0]}@{realm}", account.password)


class NamespaceSteps(Administrator):
    def __init__(self, site):
        super().__init__(site)
        self._ids = {}
        if site.in_tenant:
            self._furnish()

    def _furnish(self):
        site = self.site
        site.admin.must("POST", f"/v1/tenants/{TENANT}/namespaces", {"name": "dev"})
        with closing(
            Session(site.broker, Secret(SCRAM, _in_realm(site.admin.secret.account, SECOND)))
        ) as admin:
            assert admin.connect(SCRAM[0])
            for name in NAMES:
                admin.kafka.create_topic(name)
                self._ids[name] = {"name": name, "topic_id": admin.kafka.topic_id(name)}

    def check(self):
        super().check()
        holders = self.working("password") if self.site.in_tenant else []
        if holders:
            self._check_in_second(self.pick(holders))

    def _check_in_second(self, holder):
        model, secret = self.model.in_second_namespace(), holder.session.secret
        with closing(
            Session(self.site.broker, replace(secret, account=_in_realm(secret.account, SECOND)))
        ) as session:
            agree(f"{holder.label} logs in to {SECOND}", session.connect(secret.mechanisms[0]), True)
            for probe in _PROBES:
                for name in NAMES:
                    allowed, answer = probe.send(session, self._ids[name], self.random)
                    expected = is_met(probe.needs, name, lambda need: model.holds(holder.credential, need))
                    what = f"{probe.key} about {name} in {SECOND} is allowed to {holder.label}"
                    agree(what, allowed, expected, answer)

    def _run_in_second(self, line):
        realm, options = self.pick(_WAYS)
        self.note(f"as admin@{realm}: rivven {options} {line}")
        self.site.terminal(_in_realm(self.site.admin.secret.account, realm)).json(f"{options} {line}")

    def _some_local_member(self):
        self.require(self.site.in_tenant)
        users = [f"user:{holder.credential.user}" for holder in self.working("password")]
        return self.pick([*users, *users, *(f"group:{group}" for group in GROUPS)])

    @step(8)
    def grant_in_second_namespace(self):
        second, member = self.model.second, self._some_local_member()
        role = self.pick([*ROLES, "producer", "consumer"])
        if role in ROLES:
            permission = self.some_permission(_ON_TOPICS)
            replacing = " --replace" if role in second.roles else ""
            second.roles[role] = [permission]
            self._run_in_second(f"role create {role} --permission '{':'.join(permission)}'{replacing}")
        second.grants.add((role, member))
        self._run_in_second(self.pick([f"role grant {role} {member}", f"rbac grant role:{role} {member}"]))

    @step(3)
    def revoke_in_second_namespace(self):
        role, member = self.pick(self.model.second.grants)
        self.model.second.grants.remove((role, member))
        self._run_in_second(self.pick([f"role revoke {role} {member}", f"rbac revoke role:{role} {member}"]))

    @step(3)
    def add_acl_in_second_namespace(self):
        member = self._some_local_member()
        rule = Rule(self.chance(0.5), member, self.pick(_ON_TOPICS), self.pick(["read", "write"]))
        self.model.second.acls.add(rule)
        options = f"--principal {member} --resource '{rule.resource}' --action {rule.operation.upper()}"
        self._run_in_second(f"acl add {'--allow' if rule.allow else '--deny'} {options}")
