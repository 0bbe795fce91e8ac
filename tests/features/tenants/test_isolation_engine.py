"""Each realm has its own rights, and nothing of the root's configuration reaches into a tenant."""

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from rivven_client.admin import rest
from tests.conformance.answers import error_codes
from tests.conformance.client import Client, batch
from tests.shipped.broker import ADMIN, RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.connection import Account
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.slow

TOPIC, CLUSTER = ResourceType.TOPIC, ResourceType.CLUSTER
POLICIES = """
@id("keep")
forbid (principal in Tenant::"zeta", action == Action::"Delete", resource is Topic);
@id("reserved")
forbid (principal, action == Action::"Create", resource == Topic::"reserved");
@id("frozen")
forbid (principal, action == Action::"Write", resource is Topic in Tenant::"acme")
when { resource.name == "frozen" };
@id("half-impossible")
forbid (principal, action == Action::"Create", resource is Topic)
when { resource.name == "half" || resource has owner };
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    directory = tmp_path_factory.mktemp("wall")
    (directory / "policies").mkdir()
    (directory / "policies" / "all.cedar").write_text(POLICIES)
    extra = {
        "authorization": {"super_users": [f"User:{ADMIN}"], "allow_everyone_if_no_acl_found": True},
        "tenants": {"policy_dir": str(directory / "policies")},
    }
    with ShippedBroker(directory, extra=extra).unharmed() as broker:
        with Client(broker.connection()) as root:
            broker.reader = root.create_user()
            root.allow(ADMIN, Operation.ALTER, CLUSTER, CLUSTER_NAME)
            root.commit("billing", root.create_topic(), 1)
        broker.early = Client(broker.connection(account=broker.reader))
        with broker.early:
            assert broker.early.fetch("__consumer_offsets", 0).error_code == 0
            broker.acme, broker.zeta = (
                make_tenant(broker, "acme", ("prod", "dev")),
                make_tenant(broker, "zeta"),
            )
            yield broker


def user_in(broker, account, realm):
    return Client(broker.connection(account=Account(f"{account.user}@{realm}", account.password)))


def test_global_super_users_acls_and_default_access_do_not_apply_in_a_tenant(broker):
    with Client(broker.acme.connection()) as alice, Client(broker.connection()) as root:
        topic, namesake = alice.create_topic(), alice.create_user(ADMIN)
        root.allow(ADMIN, Operation.ALL, TOPIC, topic)
    with user_in(broker, namesake, "acme/prod") as client:
        assert client.fetch(topic, 0).error_code == E.TOPIC_AUTHORIZATION_FAILED


def test_global_super_user_cannot_see_a_tenants_topics(broker):
    with Client(broker.acme.connection()) as alice, Client(broker.connection()) as root:
        topic = alice.create_topic()
        by_id = root.fetch("", 0, version=13, topic_id=alice.topic_id(topic))
        assert by_id.error_code == E.UNKNOWN_TOPIC_ID
        for number in range(8):
            assert root.fetch(f"@acme/prod.{number}/{topic}", 0).error_code == E.UNKNOWN_TOPIC_OR_PARTITION


def test_acl_applies_only_in_its_namespace_whose_admin_cannot_manage_users(broker):
    with Client(broker.acme.connection()) as prod, Client(broker.acme.connection("dev")) as dev:
        bob, topic = prod.create_user(), dev.create_topic(prod.create_topic())
        prod.allow(bob.user, Operation.ALL, TOPIC, topic)
        prod.allow(bob.user, Operation.ALL, CLUSTER, CLUSTER_NAME)
    with user_in(broker, bob, "acme/prod") as here, user_in(broker, bob, "acme/dev") as there:
        assert here.produced(topic, b"one") == 0
        assert there.produce(topic, batch(b"one")).error_code == E.TOPIC_AUTHORIZATION_FAILED
        here.allow("carol", Operation.READ, TOPIC, topic)
        deletion = m.AlterUserScramCredentialsRequest.ScramCredentialDeletion(name="alice", mechanism=1)
        request = m.AlterUserScramCredentialsRequest(deletions=[deletion])
        answer = here.call(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, request)
        assert set(error_codes(answer)) == {E.CLUSTER_AUTHORIZATION_FAILED}


@pytest.mark.parametrize(
    ("key", "version", "asked"),
    [
        (ApiKey.ELECT_LEADERS, 2, m.ElectLeadersRequest(topic_partitions=None)),
        (ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, m.AlterPartitionReassignmentsRequest()),
        (ApiKey.DESCRIBE_QUORUM, 1, m.DescribeQuorumRequest()),
        (ApiKey.UPDATE_FEATURES, 1, m.UpdateFeaturesRequest()),
        (ApiKey.UNREGISTER_BROKER, 0, m.UnregisterBrokerRequest(broker_id=1)),
    ],
)
def test_the_operators_apis_refuse_a_tenants_administrator(broker, key, version, asked):
    with Client(broker.acme.connection()) as alice:
        assert alice.call(key, version, asked).error_code == E.CLUSTER_AUTHORIZATION_FAILED


def test_reading_internal_topics_needs_alter_on_the_cluster_once_a_tenant_exists(broker):
    assert broker.early.fetch("__consumer_offsets", 0).error_code == E.TOPIC_AUTHORIZATION_FAILED
    with Client(broker.connection()) as root:
        assert root.fetch("__consumer_offsets", 0).error_code == 0
        root.allow(broker.reader.user, Operation.ALTER, CLUSTER, CLUSTER_NAME)
    assert broker.early.fetch("__consumer_offsets", 0).error_code == 0


def test_operator_forbid_policies_apply_in_the_tenants_that_they_name(broker):
    def codes(connection):
        with Client(connection) as client:
            topic = client.create_topic("frozen")
            return client.produce(topic, batch(b"one")).error_code, client.delete_topic(topic)

    assert codes(broker.acme.connection()) == (E.TOPIC_AUTHORIZATION_FAILED, 0)
    assert codes(broker.connection()) == (0, 0)
    with Client(broker.zeta.connection()) as alice:
        assert alice.produced(alice.create_topic("frozen"), b"one") == 0
        assert alice.delete_topic("frozen") == E.TOPIC_AUTHORIZATION_FAILED
        assert alice.try_create_topic("reserved").error_code == E.TOPIC_AUTHORIZATION_FAILED


def test_operator_policy_with_an_impossible_test_stays_in_force_and_is_a_finding(broker):
    def subjects(api):
        found = rest.findings(api, query={"thorough": "true"})["findings"]
        return [each["subject"].split(" (")[0] for each in found if each["code"] == "RULE_MATCHES_NOTHING"]

    with Client(broker.zeta.connection()) as alice:
        assert alice.try_create_topic("half").error_code == E.TOPIC_AUTHORIZATION_FAILED
        assert alice.try_create_topic("whole").error_code == 0
    assert subjects(api_of(broker)) == ["policy half-impossible"]
    assert subjects(broker.zeta.api()) == []


def test_operator_policy_for_tenants_can_forbid_but_not_permit(tmp_path):
    (tmp_path / "policies").mkdir()
    (tmp_path / "policies" / "all.cedar").write_text(
        '@id("all") permit (principal in Tenant::"acme", action, resource);'
    )
    broker = ShippedBroker(tmp_path, extra={"tenants": {"policy_dir": str(tmp_path / "policies")}})
    done = execute([RIVVEN, "config", "check", broker.config_path], timeout=60)
    assert done.returncode and "tenants.policy_dir" in done.stderr and "may only forbid" in done.stderr
