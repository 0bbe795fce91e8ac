"""With a grace period a deleted topic is gone for clients, and can be restored."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, PatternType, Permission, ResourceType
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client, batch, fresh
from tests.conformance.deleting import ENCRYPTED, GRACE, deleted, files_of
from tests.conformance.transactional import Transactional, committed_values
from tests.features.tiered_storage.backups import go_on
from tests.features.tiered_storage.tiered import produce
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

TOPIC = ResourceType.TOPIC


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("grace"), settings=GRACE, extra=ENCRYPTED).unharmed() as made:
        yield made


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as made:
        yield made


@pytest.fixture
def admin(broker):
    with admin_of(broker) as made:
        yield made


def forget_acls(client, name):
    any_rule = m.DeleteAclsRequest.DeleteAclsFilter(
        resource_type_filter=TOPIC,
        resource_name_filter=name,
        pattern_type_filter=PatternType.LITERAL,
        principal_filter=None,
        host_filter=None,
        operation=Operation.ANY,
        permission_type=Permission.ANY,
    )
    client.call(ApiKey.DELETE_ACLS, 3, m.DeleteAclsRequest(filters=[any_rule]))


def gains(admin, name, new=None):
    found = admin.api.dry_run().post(f"/v1/deleted-topics/{name}/restore", {"name": new})
    assert bool(found["refusal"]) == bool(found["gains"])
    return {each["principal"]: each["gain"] for each in found["gains"]}


def test_restored_topic_has_its_records_settings_and_offsets(broker, client, admin):
    name, group = client.create_topic(segment_ms="123456"), fresh("g")
    produce(broker.connection(), name, [b"0", b"1", b"2"])
    assert go_on(broker.connection(), group, name, 2) == [0, 1]
    admin.delete_topic(name)
    client.create_topic(name)
    assert (client.values(name), client.committed(group, name).committed_offset) == ([], -1)
    client.produced(name, b"new")
    assert client.commit(group, name, 1) == 0
    assert "exists" in rivven_as(broker, None, "topic", "restore", name).stderr
    assert name in rivven_as(broker, None, "topic", "list", "--deleted").stdout
    done = rivven_as(broker, None, "topic", "restore", name, "--as", f"{name}-old")
    assert done.returncode == 0, done.stderr
    assert go_on(broker.connection(), group, f"{name}-old", 1) == [2]
    assert (client.values(name), client.committed(group, name).committed_offset) == ([b"new"], 1)
    assert admin.topic(f"{name}-old").settings["segment.ms"] == "123456"
    trail.wait_for(broker, lambda event: event["resource"] == f"topic:{name}" and "restore" in str(event))


def test_deleted_topic_is_invisible_to_clients_during_its_grace_period(broker, client):
    name, group = client.create_topic(), fresh("g")
    topic_id, api = client.topic_id(name), api_of(broker)
    assert client.commit(group, name, 0) == 0
    index = api.get("/v1/metadata")["metadata"]["index"]
    with Client(broker.connection()) as reader, ThreadPoolExecutor(1) as pool:
        parked = pool.submit(reader.fetch, name, 0, max_wait_ms=600_000)
        client.produced(client.create_topic(), b"gives the fetch time to wait")
        assert client.delete_topic(name) == 0
        assert parked.result().error_code == E.UNKNOWN_TOPIC_OR_PARTITION
    for each in name, f"{name}~{topic_id.hex}":
        assert client.fetch(each, 0).error_code == E.UNKNOWN_TOPIC_OR_PARTITION
        assert client.produce(each, batch(b"x")).error_code == E.UNKNOWN_TOPIC_OR_PARTITION
        assert client.list_offset(each, -1).error_code == E.UNKNOWN_TOPIC_OR_PARTITION
        assert client.committed(group, each).committed_offset == -1
    assert client.fetch("", 0, version=16, topic_id=topic_id).error_code == E.UNKNOWN_TOPIC_ID
    listings = [
        client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=None)),
        client.call(ApiKey.DESCRIBE_LOG_DIRS, 4, m.DescribeLogDirsRequest(topics=None)),
        client.call(ApiKey.OFFSET_FETCH, 7, m.OffsetFetchRequest(group_id=group, topics=None)),
        api.get("/v1/metadata"),
        broker.metrics(),
    ]
    assert [each for each in listings if name in repr(each)] == []
    changes = api.get(f"/v1/metadata/changes?since={index}")["items"]
    assert changes[-1] == {"kind": "topic-deleted", "id": topic_id.hex}


@pytest.mark.parametrize("commit", [True, False])
def test_open_transaction_can_end_in_a_deleted_topic_that_is_kept_for_restore(client, admin, commit):
    name, group, producer = client.create_topic(), fresh("g"), Transactional(client)
    assert not any((producer.init(), producer.send(name, b"open"), producer.add_offsets(group)))
    assert not producer.send_offset(group, name, 1)
    assert client.delete_topic(name) == 0
    client.create_topic(name)
    admin.restore_topic(name, new_name=(new := fresh()))
    assert not producer.end(commit)
    client.produced(new, b"later")
    until(lambda: committed_values(client, new) == [b"open"] * commit + [b"later"])
    until(lambda: client.committed(group, new).committed_offset == (1 if commit else -1))
    assert client.committed(group, name).committed_offset == -1


def test_topic_purged_during_an_open_transaction_leaves_no_offset_to_a_new_topic_of_its_name(client, admin):
    name, group, producer = client.create_topic(), fresh("g"), Transactional(client)
    assert client.commit(group, name, 5) == 0
    assert not any((producer.init(), producer.add_offsets(group), producer.send_offset(group, name, 7)))
    assert client.delete_topic(name) == 0
    client.create_topic(name)
    admin.purge_topic(name)
    assert not producer.end(True)
    assert client.commit(group, client.create_topic(), 1) == 0
    until(lambda: client.committed(group, name).committed_offset == -1)


def test_soft_deleted_topics_with_the_same_name_can_be_restored_or_purged_by_topic_id(broker, client, admin):
    name, first = deleted(client, b"first")
    later = [deleted(client, value, name=name)[1] for value in (b"second", b"third")]
    assert admin.restore_topic(name, new_name=fresh())["id"] == str(later[1])
    admin.restore_topic(name, topic_id=str(first))
    assert rivven_as(broker, None, "topic", "purge", name, "--yes").returncode == 0
    until(lambda: not files_of(broker, later[0]))
    assert client.values(name) == [b"first"]
    with pytest.raises(ClientFailed, match="no such deleted topic"):
        admin.restore_topic(name, new_name=fresh())


def test_topic_restore_needs_create_and_read_and_grants_no_new_readers(broker, client, admin):
    name, new, user = fresh(), fresh(), client.create_user()
    client.allow(user.user, Operation.READ, TOPIC, name)
    deleted(client, b"x", name=name)
    forget_acls(client, name)
    with admin_of(broker, user) as own:
        assert own.deleted_topics() == []
        for operation, topic in (Operation.CREATE, name), (Operation.CREATE, new), (Operation.READ, new):
            client.allow(user.user, operation, TOPIC, topic)
            with pytest.raises(ClientFailed, match="not allowed"):
                own.restore_topic(name, new_name=new)
        with pytest.raises(ClientFailed, match="same ACLs"):
            admin.restore_topic(name, new_name=new)
        client.allow(user.user, Operation.READ, TOPIC, name)
        assert [each["topic"] for each in own.deleted_topics()] == [name]
        with pytest.raises(ClientFailed, match="not allowed"):
            own.purge_topic(name)
        client.allow("mallory", Operation.READ, TOPIC, name, permission=Permission.DENY)
        with pytest.raises(ClientFailed, match="same ACLs"):
            own.restore_topic(name, new_name=new)
        client.allow(
            "mallory", Operation.ALL, TOPIC, new, permission=Permission.DENY, pattern=PatternType.PREFIXED
        )
        own.restore_topic(name, new_name=new)
    assert client.values(new) == [b"x"]


@pytest.mark.parametrize("operation", [Operation.WRITE, Operation.DELETE, Operation.ALTER_CONFIGS])
def test_topic_restore_under_a_new_name_is_refused_if_it_would_add_write_access_or_lift_a_denial(
    broker, client, admin, operation
):
    name, new, user = fresh(), fresh(), client.create_user()
    for topic in name, new:
        client.allow(user.user, Operation.CREATE, TOPIC, topic)
        client.allow(user.user, Operation.READ, TOPIC, topic)
    deleted(client, b"x", name=name)
    client.allow(user.user, operation, TOPIC, new)
    with admin_of(broker, user) as own:
        with pytest.raises(ClientFailed, match="not allowed"):
            own.restore_topic(name, new_name=new)
        client.allow(user.user, operation, TOPIC, name)
        client.allow("mallory", operation, TOPIC, name, permission=Permission.DENY)
        with pytest.raises(ClientFailed, match="same ACLs"):
            admin.restore_topic(name, new_name=new)
        client.allow("mallory", operation, TOPIC, new, permission=Permission.DENY)
        own.restore_topic(name, new_name=new)


def test_only_an_administrator_can_restore_a_topic_that_a_formerly_denied_user_could_then_read(
    broker, client, admin
):
    name, user = fresh(), client.create_user()
    for operation in Operation.CREATE, Operation.READ:
        client.allow(user.user, operation, TOPIC, name, pattern=PatternType.PREFIXED)
    client.allow(user.user, Operation.READ, TOPIC, name, permission=Permission.DENY)
    deleted(client, b"x", name=name)
    assert gains(admin, name) == {}
    forget_acls(client, name)
    client.allow("newcomer", Operation.READ, TOPIC, name)
    assert gains(admin, name) == {f"user:{user.user}": "reads", "user:newcomer": "reads"}
    with admin_of(broker, user) as own:
        assert set(gains(own, name)) == {f"user:{user.user}", "unknown"}
        for caller, new in (own, None), (own, f"{name}-2"), (admin, None):
            with pytest.raises(ClientFailed, match="widen access"):
                caller.restore_topic(name, new_name=new)
        with pytest.raises(ClientFailed, match="not allowed"):
            own.restore_topic(name, allow_new_readers=True)
    tried = rivven_as(broker, None, "topic", "restore", name, "--dry-run")
    assert tried.returncode and "would gain access: user:newcomer" in tried.stderr
    for more in ("--dry-run",), ():
        assert not rivven_as(broker, None, "topic", "restore", name, "--allow-new-readers", *more).returncode
    assert client.values(name) == [b"x"]


def test_topic_restore_reports_api_tokens_and_bridges_that_would_gain_access(client, admin):
    def token(**scope):
        return "token:" + admin.api.post("/v1/tokens", {"name": fresh(), **scope})["info"]["id"]

    name = fresh()
    token(scope=[f"topic:{name}*:consume"])
    partner = token(scope=[f"topic:{name}-*:consume"])
    deleted(client, b"x", name=name)
    token(), token(scope=["topic:another:consume"]), client.create_user()
    assert (gains(admin, name), gains(admin, name, f"{name}-2")) == ({}, {partner: "reads"})
    late = token(scope=[f"topic:{name}:consume"])
    admin.api.post("/v1/bridge-consents", {"name": "far", "topics": [name]})
    assert {each.partition("/")[0] for each in gains(admin, name)} == {"bridge:far", late}


def test_topic_restore_lifts_no_mask_and_names_the_data_rules_that_it_drops(broker, client, admin):
    name, user = client.create_topic(), client.create_user().user
    mask = {"name": "hide", "topics": [f"{name}*"], "type": "MaskField", "config": {"fields": ["card"]}}
    on_write = mask | {"name": "scrub", "topics": [name], "config": {"fields": ["pin"], "when": "write"}}
    admin.api.put("/v1/rules", {"rules": [mask, on_write]})
    client.allow(user, Operation.READ, TOPIC, name, pattern=PatternType.PREFIXED)
    admin.delete_topic(name)
    admin.api.post(
        "/v1/roles", {"name": name, "permissions": [{"resource": "rule:hide", "actions": ["unmask"]}]}
    )
    admin.api.post(f"/v1/roles/{name}/members", {"members": [f"user:{user}"]})
    assert gains(admin, name) == {f"user:{user}": "reads without the mask hide"}
    admin.api.delete(f"/v1/roles/{name}")
    done = rivven_as(broker, None, "topic", "restore", name, "--as", f"{name}-2")
    assert not done.returncode and "the data rule scrub no longer applies" in done.stderr
    admin.api.put("/v1/rules", {"rules": [], "lift": ["hide", "scrub"]})


def test_tenant_administrator_may_allow_new_readers_on_a_topic_restore(broker):
    tenant = make_tenant(broker, "initech")
    with Client(tenant.connection()) as client, tenant.admin() as own:
        name, _ = deleted(client, b"x")
        client.allow("newcomer", Operation.READ, TOPIC, name)
        late = own.api.post("/v1/tokens", {"name": "late", "scope": [f"topic:{name}:consume"]})["info"]["id"]
        assert gains(own, name) == {"user:newcomer": "reads", f"token:{late}": "reads"}
        own.restore_topic(name, allow_new_readers=True)
        assert client.values(name) == [b"x"]


@pytest.mark.nightly
def test_undo_hint_of_topic_delete_restores_the_intended_topic(broker, client):
    name = client.create_topic()
    client.produced(name, b"original")
    first = str(client.topic_id(name))
    said = rivven_as(broker, None, "topic", "delete", name, "--yes").stdout
    assert "is kept for 1 h, until" in said
    client.create_topic(name)
    assert f"--id {first} --as NEW" in rivven_as(broker, None, "topic", "restore", name).stderr
    second = str(client.topic_id(name))
    assert first not in rivven_as(broker, None, "topic", "delete", name, "--yes").stdout
    listed = rivven_as(broker, None, "topic", "restore", name, "--dry-run").stderr
    assert first in listed and second in listed
    assert not rivven_as(broker, None, *said.partition("to undo: rivven")[2].split()).returncode
    assert client.values(name) == [b"original"]


def test_schemas_used_by_the_masking_rule_of_a_soft_deleted_topic_cannot_be_deleted(client, admin):
    name = client.create_topic()
    schema = json.dumps({"properties": {"card": {"type": "string", "confluent:tags": ["PII"]}}})
    admin.register_schema(f"{name}-value", schema, "JSON")
    rule = {"name": "tagged", "topics": [f"{name}*"], "type": "MaskField", "config": {"tags": ["PII"]}}
    admin.api.put("/v1/rules", {"rules": [rule]})
    assert client.delete_topic(name) == 0
    with pytest.raises(ClientFailed, match="depends on the schemas"):
        admin.restore_topic(name, new_name=f"{name}-old")
    admin.api.put("/v1/rules", {"rules": [], "lift": ["tagged"]})
    admin.delete_schema(f"{name}-value")
    with pytest.raises(ClientFailed, match="deleted topic"):
        admin.delete_schema(f"{name}-value", permanent=True)
    admin.register_schema(f"{name}-old-value", schema, "JSON")
    admin.api.put("/v1/rules", {"rules": [rule]})
    admin.restore_topic(name, new_name=f"{name}-old")


def test_shredding_a_topic_also_shreds_soft_deleted_topics_of_the_same_name(broker, client, admin):
    name, kept = deleted(client, b"old")
    living = client.topic_id(client.create_topic(name))
    admin.api.post("/v1/keys/shred", {"topic": name})
    listed = [each["id"] for each in admin.api.listing("/v1/keys/certificates") if each["topic"] == name]
    certified = {admin.api.get(f"/v1/keys/certificates/{each}")["topic"]["topic_id"] for each in listed}
    assert certified == {str(kept), str(living)}
    assert not files_of(broker, kept)


def test_soft_deleted_tenant_topics_are_restorable_count_for_quota_and_are_deleted_with_the_namespace(
    broker, admin
):
    tenant = make_tenant(broker, "acme", {"prod": {"storage": 100_000}, "test": {}})
    with Client(tenant.connection()) as client, tenant.admin() as own, tenant.admin("test") as sister:
        name, topic_id = deleted(client, bytes(150_000))
        assert sister.deleted_topics() == []
        assert name not in str(admin.deleted_topics())
        for neighbour in sister, admin:
            for call in neighbour.restore_topic, neighbour.purge_topic:
                with pytest.raises(ClientFailed, match="no such deleted topic"):
                    call(name, topic_id=str(topic_id))
        assert own.restore_topic(name, new_name="back")["topic"] == "back"
        assert client.delete_topic("back") == 0
        other = client.create_topic()
        until(lambda: client.produce(other, batch(b"x")).error_code)
        own.purge_topic("back")
        until(lambda: not client.produce(other, batch(b"x")).error_code)
        other_id = client.topic_id(other)
        assert client.delete_topic(other) == 0
    assert str(other_id) in json.dumps(admin.api.post("/v1/tenants/acme/erase", {}))
    assert not files_of(broker, other_id) + files_of(broker, topic_id)


@pytest.mark.nightly
@pytest.mark.cluster
@pytest.mark.timeout(300)
def test_cluster_restores_purges_and_shreds_deleted_topics_after_losing_its_controller(tmp_path):
    with ShippedCluster(tmp_path, settings=GRACE, extra=ENCRYPTED) as cluster:
        cluster.add(4, settings={"delete.topic.grace.ms": 4000})
        cluster.start(4)
        for name in "orders", "brief":
            cluster.create_topic(name=name, replicas=[[1, 2, 3]])
            produce(cluster.connection(), name, [b"0", b"1", b"2"])
        assert go_on(cluster.connection(), "g", "orders", 2) == [0, 1]
        lost = cluster.quorum().leader_id
        survivor = cluster[lost % 3 + 1]
        with cluster.client(2) as client, cluster.client(4) as hasty:
            brief = client.topic_id("brief")
            assert (client.delete_topic("orders"), hasty.delete_topic("brief")) == (0, 0)
        cluster[lost].kill()
        cluster.until(lambda: not files_of(survivor, brief))
        with admin_of(survivor) as admin:
            admin.restore_topic("orders", new_name="back")
        assert go_on(survivor.connection(), "g", "back", 1) == [2]
        cluster.start(lost)
        cluster.wait_whole()
        cluster.until(lambda: not files_of(cluster[lost], brief))
        with admin_of(survivor) as admin, Client(survivor.connection()) as client:
            topic_id = client.topic_id("back")
            admin.delete_topic("back")
            certificate = admin.api.post("/v1/keys/shred", {"topic": "back"})
            assert certificate["topic"] == {"name": "back", "topic_id": str(topic_id)}
            assert admin.deleted_topics() == []
