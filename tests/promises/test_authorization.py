"""ACLs, roles and policies as the shipped broker applies them, over Kafka's protocol and over HTTP."""

import json
from contextlib import closing
from random import Random

import pytest

from rivven.config.audit import EVENT_NAMES
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import APIS, ApiKey
from tests.cli.in_process import Terminal
from tests.conformance.answers import Names, error_codes
from tests.conformance.calls import CALLS
from tests.conformance.client import batch, fresh
from tests.conformance.scram import scram_hash
from tests.conformance.sharing import describe_offsets
from tests.conformance.transactional import Transactional
from tests.generated.access.kafka_probes import kafka_probes
from tests.generated.access.route_probes import route_probes
from tests.generated.access.sessions import SCRAM, Secret, Session
from tests.generated.access.site import Site
from tests.promises.rights import ERASE, EVERYTHING, User, add_acls, cases_by_rights
from tests.shipped.broker import QUICK_DECOYS

WRITE = "write topic:payroll"
WRITING = {"permissions": [{"resource": "topic:payroll", "actions": ["produce"]}]}
HASH = scram_hash("unused")
POLICIES = """
@id("role") forbid (principal in Role::"forbidden", action, resource is Topic);
@id("group") forbid (principal in Group::"forbidden", action, resource is Topic);
@id("context") permit (principal == User::"local", action, resource is Topic) when {
    context.tls && context.address.isLoopback() && context.listener != "" && context.mechanism != ""
};
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("authorization")
    site = Site(directory, in_tenant=False)
    (directory / "policies").mkdir()
    authorization = {
        "authorizers": ["acl", "rbac", "cedar"],
        "super_users": ["User:sue"],
        "rbac": {"file": str(site.write("roles.yaml", {"roles": {}}))},
        "cedar": {"policy_dir": str(site.write("policies/base.cedar", POLICIES).parent)},
    }
    # Otherwise each of the many changes of ACLs waits for the audit file.
    audit = {"events": [name for name in EVENT_NAMES if not name.startswith("acl")]}
    site.broker.change(authorization=authorization, audit=audit, **QUICK_DECOYS)
    site.broker.change(auth={"users_file": str(site.write("users.yaml", {"users": {}}))})
    with site.issuer, site.broker.unharmed() as broker:
        site.admin = Session(broker, Secret(SCRAM, broker.admin))
        with closing(site.admin):
            site.furnish()
            yield site


@pytest.fixture
def user(site):
    with closing(User(site)) as user:
        yield user


def may_write(user):
    """Kafka's protocol and HTTP must agree."""
    code = user.kafka.produce("payroll", batch(b"v")).error_code
    status = user.ask("POST", "/rest/topics/payroll/records?key=k", b"1").status
    assert (code, status) in ((ErrorCode.NONE, 200), (ErrorCode.TOPIC_AUTHORIZATION_FAILED, 403))
    return status == 200


def grant(site, role, member):
    site.admin.must("POST", f"/v1/roles/{role}/members", {"members": [member]})


def write_roles(site, roles, **sections):
    """Replaces the roles file, and waits until the broker has read it."""
    marker = fresh("marker")
    site.write("roles.yaml", json.dumps({"roles": {marker: WRITING, **roles}, **sections}))
    site.broker.until(lambda: site.admin.ask("GET", f"/v1/roles/{marker}").status == 200)


def call(session, key, request):
    return session.kafka.call(key, APIS[key].max, request)


def test_every_api_and_route_needs_exactly_its_documented_rights(site, user):
    probes = [probe for probe in (*kafka_probes(), *route_probes()) if probe.in_root]
    random, wrong = Random(0), []
    with closing(User(site)) as eraser:
        grant(site, "erasers", f"user:{eraser.name}")  # No ACL can allow it.
        for rights, expected in cases_by_rights(probes).items():
            sender = eraser if ERASE in rights.allowed else user
            sender.set_acls(rights.allowed - {ERASE}, rights.denied)
            for probe, must_be_allowed in expected.items():
                is_allowed, answer = probe.send(sender, site.ids["orders"], random)
                if is_allowed != must_be_allowed:
                    wrong.append(f"{probe.key} with {rights}: {answer}")
    assert not wrong, "\n".join(wrong)


@pytest.fixture(scope="module")
def hidden(site):
    """The name of a topic, a group and a transactional id. Others, named `visible`, use that topic."""
    kafka = site.admin.kafka
    name = kafka.create_topic("classified")
    kafka.produced(name, b"v")
    kafka.produced(kafka.create_topic("visible"), b"v")
    for owner, topic in (("visible", name), (name, "visible")):
        assert kafka.commit(owner, topic, 0) == 0
        producer = Transactional(kafka, owner)
        assert (producer.init(), producer.add(topic)) == (0, 0)
    for key, group in (
        (ApiKey.CONSUMER_GROUP_HEARTBEAT, "visible"),
        (ApiKey.STREAMS_GROUP_HEARTBEAT, "visible"),
        (ApiKey.ALTER_SHARE_GROUP_OFFSETS, "visible-queue"),
        (ApiKey.SHARE_GROUP_HEARTBEAT, "visible-queue"),
    ):
        request = CALLS[key].request(APIS[key].max, Names(name, kafka.topic_id(name), group, ""))
        assert not any(error_codes(call(site.admin, key, request)))
    return name


def hide(user, name):
    user.set_acls(EVERYTHING, [f"all {kind}:{name}" for kind in ("topic", "group", "transactional-id")])


def test_no_kafka_listing_names_what_the_user_may_not_describe(site, user, hidden):
    hide(user, hidden)
    offsets = m.OffsetFetchRequest.OffsetFetchRequestGroup(group_id="visible", topics=None)
    queue = describe_offsets(Names(hidden, None, "visible-queue", ""))
    queue.groups[0].topics = None
    traces = hidden, str(site.admin.kafka.topic_id(hidden))
    for request in (
        m.MetadataRequest(topics=None),
        m.DescribeTopicPartitionsRequest(topics=[]),
        m.DescribeLogDirsRequest(topics=None),
        m.ListConfigResourcesRequest(),
        m.ListGroupsRequest(),
        m.ListTransactionsRequest(),
        m.DescribeTransactionsRequest(transactional_ids=["visible"]),
        m.OffsetFetchRequest(groups=[offsets]),
        m.ConsumerGroupDescribeRequest(group_ids=["visible-new"]),
        m.StreamsGroupDescribeRequest(group_ids=["visible-streams"]),
        m.ShareGroupDescribeRequest(group_ids=["visible-queue"]),
        queue,
    ):
        for session in (site.admin, user):
            answer = repr(call(session, request.__api_key__, request))
            assert any(trace in answer for trace in traces) is (session is site.admin), answer


def test_no_route_names_what_the_user_may_not_describe(site, user, hidden):
    hide(user, hidden)
    naming = set()
    for probe in route_probes():
        if probe.in_root and probe.key.startswith("GET") and "/audit" not in probe.key:
            probe.send(user, site.ids["orders"] | {"name": "visible"}, None)
            if hidden.encode() in user.last_answer.text:
                naming.add(probe.key)
    # These show the whole broker, by a right on the cluster.
    assert naming == {"GET /console/api/acls", "GET /metrics", "GET /v1/debug/nodes/{node}/diagnostics"}


def test_transactional_produce_needs_its_transactional_id_each_time(user):
    topic, producer = "payroll-out", Transactional(user.kafka)
    user.set_acls([f"write topic:{topic}", f"write transactional-id:{producer.name}"])
    assert (producer.init(), producer.send(topic, b"v"), producer.send(topic, b"v")) == (0, 0, 0)
    user.set_acls(EVERYTHING, [f"write transactional-id:{producer.name}"])
    assert producer.produce(topic, b"v") == ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED


def test_idempotent_producer_needs_idempotent_write_or_write_on_some_topic(user):
    request = m.InitProducerIdRequest(transactional_id=None)
    rights = ["idempotent-write cluster", "write topic:*"]
    for right in rights:
        user.set_acls([right])
        assert call(user, ApiKey.INIT_PRODUCER_ID, request).error_code == ErrorCode.NONE
    user.set_acls(EVERYTHING, rights)
    assert call(user, ApiKey.INIT_PRODUCER_ID, request).error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED


def test_changes_of_a_stored_role_apply_to_open_connections(site, user):
    role, must = fresh("role"), site.admin.must
    must("POST", "/v1/roles", {"name": role, **WRITING})
    assert not may_write(user)
    grant(site, role, f"user:{user.name}")
    assert may_write(user)
    must("DELETE", f"/v1/roles/{role}/members/user:{user.name}")
    assert not may_write(user)
    grant(site, role, f"user:{user.name}")
    assert may_write(user)
    must("PUT", f"/v1/roles/{role}", {"permissions": [{"resource": "topic:payroll", "actions": ["consume"]}]})
    assert not may_write(user)
    must("DELETE", f"/v1/roles/{role}")
    must("POST", "/v1/roles", {"name": role, **WRITING})
    assert not may_write(user), "a new role does not inherit the members of a deleted one"


def test_changes_of_the_roles_file_apply_to_open_connections(site, user):
    write_roles(site, {"writers": WRITING}, bindings={"writers": {"users": [user.name]}})
    assert may_write(user)
    write_roles(site, {"writers": WRITING})
    assert not may_write(user)


@pytest.mark.parametrize("role", ["denied", "forbidden"], ids=["acl", "cedar"])
def test_denial_of_a_role_still_applies_while_the_role_is_suspended(site, user, role):
    user.set_acls([WRITE])
    write_roles(site, {role: WRITING})
    add_acls(site.admin, "Role:denied", denied=[WRITE])
    assert may_write(user)
    grant(site, role, f"user:{user.name}")
    assert not may_write(user)
    write_roles(site, {})
    assert not may_write(user)


def test_suspended_role_grants_nothing(site, user):
    write_roles(site, {"leaving": WRITING})
    add_acls(site.admin, "Role:leaving", [WRITE])
    grant(site, "leaving", f"user:{user.name}")
    assert may_write(user)
    write_roles(site, {})
    assert not may_write(user)


def write_users(site, *names):
    """Replaces the users file, and waits until the broker has read it."""
    marker = fresh("marker")
    site.write("users.yaml", {"users": {name: {"password_hash": HASH} for name in (marker, *names)}})
    site.broker.until(lambda: site.admin.ask("GET", f"/v1/users/{marker}").status == 200)


def apply_set(site, name, **document):
    return Terminal(site.broker).json(f"apply -f {site.write('set.yaml', document)} --name {name} --prune")


def members_of(site, role):
    """Says of each member whether it is suspended."""
    found = site.admin.must("GET", f"/v1/roles/{role}/members")["items"]
    return {each["member"]: each.get("suspended", False) for each in found}


def test_prune_revokes_the_suspended_membership_of_a_user(site):
    write_users(site, "lea")
    apply_set(site, "leavers", roles=[{"name": "readonly", "members": ["user:lea"]}])
    write_users(site)
    assert members_of(site, "readonly") == {"user:lea": True}
    [change] = apply_set(site, "leavers", roles=[])["changes"]
    assert (change["action"], change["note"]) == ("delete", "suspended")
    write_users(site, "lea")
    assert members_of(site, "readonly") == {}


@pytest.mark.medium
def test_prune_revokes_the_suspended_membership_of_a_role(site, user):
    write_roles(site, {"paused": WRITING})
    apply_set(site, "paused", roles=[{"name": "paused", "members": [f"user:{user.name}"]}])
    assert may_write(user)
    write_roles(site, {})
    assert members_of(site, "paused") == {f"user:{user.name}": True}
    assert (
        f"leaves out the suspended member user:{user.name} of paused" in Terminal(site.broker)("export").err
    )
    apply_set(site, "paused", roles=[])
    write_roles(site, {"paused": WRITING})
    assert not may_write(user)


@pytest.mark.medium
def test_apply_that_creates_a_leavers_namesakes_grants_anew_and_owns_that(site):
    role = {"name": "moved", "members": ["group:movers"]}
    roles = [role, {"name": "consumer", "members": ["user:max"]}]
    write_users(site, "max")
    write_roles(site, {"moved": WRITING})
    apply_set(site, "moved", roles=roles)
    write_users(site)
    write_roles(site, {})
    role |= WRITING
    apply_set(site, "moved", roles=roles, users=[{"name": "max"}])
    assert members_of(site, "moved") == {"group:movers": False}
    assert members_of(site, "consumer") == {"user:max": False}
    apply_set(site, "moved", roles=[{"name": "moved"}], users=[{"name": "max"}])
    assert members_of(site, "moved") == members_of(site, "consumer") == {}


@pytest.mark.parametrize("group", ["denied", "forbidden"], ids=["acl", "cedar"])
def test_denial_of_a_group_overrides_a_role_in_every_protocol(site, user, group):
    grant(site, "admin", f"user:{user.name}")
    add_acls(site.admin, "Group:denied", denied=["all topic:payroll"])
    assert may_write(user)
    site.admin.must("PATCH", f"/v1/users/{user.name}", {"add_groups": [group]})
    assert user.connect(SCRAM[0])
    assert not may_write(user)
    for root in ("/v1", "/console/api"):
        assert user.ask("GET", f"{root}/topics/payroll").status == 403


def test_policies_see_the_connection_in_every_protocol(site):
    with closing(User(site, "local")) as user:
        assert may_write(user)
        for root in ("/v1", "/console/api"):
            assert user.ask("GET", f"{root}/topics/payroll").status == 200


def test_new_policy_applies_to_open_connections(site, user):
    user.set_acls([WRITE])
    assert may_write(user)
    site.write(
        "policies/new.cedar", f'@id("new") forbid (principal == User::"{user.name}", action, resource);'
    )
    site.broker.until(lambda: user.kafka.describe_topic("payroll").error_code)
    assert not may_write(user)


def test_no_denial_binds_a_super_user_until_it_is_demoted(site):
    grant(site, "admin", "user:admin")  # Other tests still need their administrator.
    add_acls(site.admin, "User:admin", denied=[WRITE])
    assert may_write(site.admin)
    site.admin.must("PATCH", "/v1/users/admin", {"super_user": False})
    assert not may_write(site.admin)
    with closing(User(site, "sue")) as configured:
        configured.set_acls(denied=[WRITE])
        assert may_write(configured)


def test_rights_outside_of_tenants_still_follow_changes_once_a_tenant_exists(site, user):
    """The cache then no longer expires with every commit."""
    site.admin.must("POST", "/v1/tenants", {"name": "acme"})
    user.set_acls([WRITE])
    assert may_write(user)
    site.admin.kafka.revoke_all(user.name)
    assert not may_write(user)
    grant(site, "producer", f"user:{user.name}")
    assert may_write(user)
    add_acls(site.admin, f"User:{user.name}", denied=[WRITE])
    assert not may_write(user)
