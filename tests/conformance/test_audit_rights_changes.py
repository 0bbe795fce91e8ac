"""The trail names the users, roles and policies that a file's edit has changed, and the ACLs that went."""

import json
import signal

import pytest
import yaml
from confluent_kafka.admin import (
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
)
from confluent_kafka.admin import ResourceType as KafkaResource

from rivven.types import Operation, Permission, ResourceType
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.trail import events, log_of, rivven_audit

pytestmark = pytest.mark.slow

PASSWORDS = "The-first-passw0rd-of-ann", "The-second-passw0rd-of-ann"
USERS, ROLES = "file:auth.users_file", "file:authorization.rbac.file"
POLICIES, OF_TENANTS = "file:authorization.cedar.policy_dir", "file:tenants.policy_dir"


def forbid(name, user):
    return f'@id("{name}") forbid (principal, action == Action::"Read", resource == Topic::"{user}");\n'


class Site:
    def __init__(self, directory):
        self.directory, self._read = directory, 0
        self.login = {"password_file": self.write("password", PASSWORDS[0])}
        self.broker = ShippedBroker(directory / "broker")
        self.write("policies/a.cedar", forbid("goes", "a") + forbid("changes", "b") + forbid("stays", "c"))
        self.write("tenants/a.cedar", forbid("of-tenants", "a"))
        rights = {
            "authorizers": ["acl", "rbac", "cedar"],
            "cedar": {"policy_dir": str(directory / "policies")},
            "rbac": {"file": self.write("roles.yaml", self.roles("consume"))},
            "super_users": ["User:admin"],
        }
        users = self.write("users.yaml", {"users": {"ann": self.login}})
        tenants = {"policy_dir": str(directory / "tenants")}
        self.broker.change(authorization=rights, auth={"users_file": users}, tenants=tenants)

    def write(self, name, content):
        (path := self.directory / name).parent.mkdir(exist_ok=True)
        (draft := self.directory / "draft").write_text(
            content if isinstance(content, str) else yaml.safe_dump(content)
        )
        draft.chmod(0o600)
        return str(draft.replace(path))

    def roles(self, action, **more):
        return {"roles": {"clerk": {"permissions": [{"resource": "topic:a", "actions": [action]}]}}, **more}

    def edit_all(self):
        self.write("policies/a.cedar", forbid("changes", "z") + "// A note.\n" + forbid("stays", "c"))
        self.write("tenants/a.cedar", "// None.\n")
        self.write("roles.yaml", self.roles("produce", bindings={"admin": {"users": ["mallory"]}}))
        self.write("password", PASSWORDS[1])
        self.write("users.yaml", {"users": {"ann": self.login, "ghost": self.login | {"roles": ["admin"]}}})

    def reloads(self):
        lines = events(self.broker)[self._read :]
        return [each for each in lines if each["action"] == "reload" and each["resource"].startswith("file:")]

    def changes(self):
        """What the trail has said since `skip`."""
        return {
            (each["resource"], how, name)
            for each in self.reloads()
            for how in ("added", "removed", "changed")
            for name in each["details"][how]
        }

    def skip(self):
        self._read = len(events(self.broker))


EDITS = {
    (POLICIES, "removed", "policy:goes"),
    (POLICIES, "changed", "policy:changes"),
    (OF_TENANTS, "removed", "policy:of-tenants"),
    (ROLES, "changed", "role:clerk"),
    (ROLES, "added", "User:mallory in role:admin"),
    (USERS, "changed", "user:ann"),
    (USERS, "added", "user:ghost"),
}


def test_edits_of_a_running_node_are_named_without_a_secret_and_not_again_at_the_next_start(tmp_path):
    site = Site(tmp_path)
    with site.broker as broker:
        broker.until(lambda: len({resource for resource, _, _ in site.changes()}) == 4)
        assert (USERS, "added", "user:ann") in site.changes(), "the first start lists all"
        site.skip()
        site.edit_all()
        broker.signal(signal.SIGHUP)
        broker.until(lambda: site.changes() >= EDITS)
        assert not any(each["details"]["at_start"] for each in site.reloads())
        assert all(
            set(each["details"]) == {"at_start", "added", "removed", "changed"} for each in site.reloads()
        )
        broker.restart()
        broker.stop()
        assert site.changes() == EDITS and not any(each["details"]["at_start"] for each in site.reloads())
        kept = b"".join(path.read_bytes() for path in log_of(broker).parent.iterdir())
        assert not any(password.encode() in kept for password in PASSWORDS)
        rivven_audit("verify", log_of(broker))


def test_edits_of_a_stopped_node_are_named_at_its_start_and_so_is_a_file_that_is_no_longer_used(tmp_path):
    site = Site(tmp_path)
    with site.broker as broker:
        broker.until(log_of(broker).with_name("rights").exists)
        broker.kill()
        site.skip()
        site.edit_all()
        broker.start()
        broker.stop()
        assert site.changes() == EDITS
        assert all(each["details"]["at_start"] for each in site.reloads())

        site.skip()
        many = [f"{number}-" + "x" * 200 for number in range(350)]
        site.write("roles.yaml", site.roles("produce", bindings={"admin": {"users": ["mallory", *many]}}))
        broker.change(auth={})
        broker.start()
        broker.stop()
        assert site.changes() == {
            *((USERS, "removed", f"user:{name}") for name in ("ann", "ghost")),
            *((ROLES, "added", f"User:{name} in role:admin") for name in many),
        }


def test_removal_of_acls_by_a_filter_names_each_one_that_went(own_directory):
    with ShippedBroker(own_directory) as broker:
        with Client(broker.connection()) as admin:
            admin.allow("eve", Operation.READ, ResourceType.TOPIC, "salaries", permission=Permission.DENY)
            admin.allow("bob", Operation.WRITE, ResourceType.TOPIC, "salaries")
            admin.allow("bob", Operation.WRITE, ResourceType.TOPIC, "orders")
        anything = ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY
        client = AdminClient(broker.connection().librdkafka())
        [removal] = client.delete_acls(
            [AclBindingFilter(KafkaResource.TOPIC, "salaries", *anything)]
        ).values()
        assert len(removal.result(60)) == 2
        del client
        found = rivven_audit(
            "search", log_of(broker), "--action", "delete", "--result", "success", "-o", "json"
        )
    facts = "pattern", "rule_principal", "host", "operation", "permission"
    assert {
        (each["resource"], *(each["details"][fact] for fact in facts))
        for each in map(json.loads, found.splitlines())
    } == {
        ("topic:salaries", "literal", "User:eve", "*", "read", "deny"),
        ("topic:salaries", "literal", "User:bob", "*", "write", "allow"),
    }
