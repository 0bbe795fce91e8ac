"""Rights, logins and data rules of a tenant that is older or newer than the broker's start.

The broker runs in this process.
"""

import asyncio
import json
from dataclasses import replace
from itertools import product
from uuid import uuid4

import pytest

from rivven.api.permissions import Self_
from rivven.cluster.metadata.commands import CreateTopic
from rivven.config.load import load
from rivven.core.watched_files import check_all
from rivven.features.data_rules.start import CONFIGURED_RULE
from rivven.identity.authenticator import Authenticated
from rivven.rights.authorizer import Action
from rivven.types import (
    ANONYMOUS,
    CLUSTER_NAME,
    Operation,
    Principal,
    ResourceType,
)
from tests.promises.in_process import HOST, PROD, RULES, populate, reads, start, stop, stored_name, subject
from tests.shipped.broker import ShippedBroker
from tests.unit.rights.cedar.policy_world import write

ADMINISTER = Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
POLICY_DIRS = {"": "root-policies", PROD: "tenant-policies"}
POLICY = """
@id("session") forbid (principal, action, resource is Topic) when {
    !context.tls || !context.address.isLoopback() || context.listener == "other"
    || context.mechanism == "PLAIN" || context.client_id == "other" || principal in Group::"other"
};
"""


@pytest.fixture(scope="module")
def run():
    loop = asyncio.new_event_loop()
    yield loop.run_until_complete
    loop.run_until_complete(loop.shutdown_default_executor())
    loop.close()


def configure(directory):
    shipped = ShippedBroker(directory, protocols=("sasl_plaintext",))
    shipped.make_first_credential()
    root, tenants = (str(write(directory / name, POLICY).parent) for name in POLICY_DIRS.values())
    roles = directory / "roles.yaml"
    roles.touch(0o600)
    roles.write_text(json.dumps({"roles": {}, "bindings": {"admin": {"users": ["rob"]}}}))
    actions = [{"type": "warn", "severity": severity} for severity in ("high", "medium")]
    shipped.change(
        authorization={
            "authorizers": ["acl", "rbac", "cedar"],
            "super_users": ["User:sue"],
            "rbac": {"file": str(roles)},
            "cedar": {"policy_dir": root},
        },
        tenants={"policy_dir": tenants},
        data_governance={"pii_detection": {"enabled": True, "actions": actions}},
    )
    return load(shipped.config_path, {})


@pytest.fixture(scope="module", params=["first start", "restarted"])
def broker(tmp_path_factory, run, request):
    config = configure(tmp_path_factory.mktemp("rights"))
    broker = run(start(config))
    run(populate(broker.services))
    if request.param == "restarted":
        run(stop(broker))
        broker = run(start(config))
    yield broker
    run(stop(broker))


def test_isolation_trails_and_metering_of_tenants_start_without_a_request(broker):
    tenants = broker.features.tenants
    assert broker.services.chain.wall is not None
    assert broker.services.sessions.realm_validators
    assert "runtime" in vars(tenants)
    assert tenants._usage is not None


def test_super_users_roles_and_acls_count_only_in_their_own_realm(broker, run):
    async def scenario():
        users = "admin", "sue", "rob", "ann", "tom", ANONYMOUS.name
        for realm, readers in ("", ["admin", "sue", "rob", "ann"]), (PROD, ["tom"]):
            assert [user for user in users if await reads(broker, subject(user, realm))] == readers
        for user, name in product(users, ("acme", PROD)):
            realm, namesake = broker.services.realms.of(name), subject(user, name)
            assert not realm.chain.decide(namesake, ADMINISTER).allowed
            assert not realm.gate.access(Self_(""), namesake, "test").allowed(*ADMINISTER)

    run(scenario())


def test_cached_grant_is_not_reused_for_a_session_that_differs_in_one_attribute(broker, run):
    forbidden = {
        "host": "192.0.2.1",
        "listener": "other",
        "mechanism": "PLAIN",
        "tls": False,
        "client_id": "other",
        "groups": ("other",),
        "owner_groups": (("other",),),
        "scope": (),
    }
    for realm, (attribute, value) in product(POLICY_DIRS, forbidden.items()):
        bob = subject("bob", realm)
        assert run(reads(broker, bob))
        assert not run(reads(broker, replace(bob, **{attribute: value}))), (realm, attribute)


def test_changed_policies_of_the_root_and_of_tenants_each_apply_only_there(broker, run):
    config = broker.services.config

    async def denying_realms():
        await check_all()  # It reaches only the watchers that run.
        return [realm for realm in POLICY_DIRS if not await reads(broker, subject("bob", realm))]

    assert run(denying_realms()) == []
    for realm, directory in ("", config.authorization.cedar.policy_dir), (PROD, config.tenants.policy_dir):
        added = write(
            directory, '@id("new") forbid (principal == User::"bob", action, resource);', "new.cedar"
        )
        assert run(denying_realms()) == [realm]
        added.unlink()
        assert run(denying_realms()) == []


def test_connection_that_selects_a_realm_admits_no_wider_or_other_identity(broker):
    admitted = {"": ["", "acme", PROD], "acme": ["acme", PROD], PROD: [PROD], "acme/dev": [], "ac": []}
    for selected, realm, kafka in product(admitted, ("", "acme", PROD, "acme/missing"), (False, True)):
        logins = broker.features.tenants.realm_builder.logins(selected, kafka=kafka)
        identity = Authenticated(Principal("User", "bob", realm))
        lacks_namespace = kafka and realm == "acme"
        expected = realm in admitted[selected] and not lacks_namespace
        assert (logins.admit(identity, HOST) is identity) == expected, (selected, realm, kafka)


def test_stored_and_configured_data_rules_apply_together(broker, run):
    async def scenario():
        feature, expected = broker.features.data_rules, ["read", "write", CONFIGURED_RULE]
        for realm in "", PROD:
            topic = stored_name(broker.services, realm)
            assert [rule.name for rule in feature.own_rules(topic)] == expected
            for rules in feature.of(topic), feature.candidate_rules(topic, RULES):
                assert [rule.name for rule in rules.masks + rules.on_write] == expected
        await broker.services.metadata.submit(CreateTopic("plain", uuid4(), 1))
        assert [rule.name for rule in feature.of("plain").on_write] == [CONFIGURED_RULE]

    run(scenario())
