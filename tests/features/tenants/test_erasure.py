"""A tenant's own key, and the end of tenants and namespaces."""

import json
import shutil
import sys
from contextlib import suppress

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client, batch
from tests.conformance.deleting import protect
from tests.conformance.keys_commands import MARKER, KeysCommand, encrypted, found_in
from tests.features.tenants.certificates import verified
from tests.features.tenants.trails import own_event, own_events, own_lines
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import NodeClient, ShippedCluster
from tests.shipped.on_disk import named
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as
from tests.shipped.transit import DENIED, ROOT_TOKEN, Key, TransitServer

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    directory = tmp_path_factory.mktemp("erasure")
    with ShippedBroker(directory / "broker", extra=encrypted(directory)).unharmed() as broker:
        yield broker


def filled(tenant, namespace="prod"):
    """Give a namespace `orders`, a committed offset, and a topic that is deleted again. Returns their ids."""
    with Client(tenant.connection(namespace)) as client:
        ids = []
        for name in "orders", "earlier":
            client.produced(client.create_topic(name), MARKER)
            ids.append(client.topic_id(name))
        assert client.commit("billing", "orders", 1) == client.delete_topic("earlier") == 0
        assert protect(client, "orders", "always") == 0  # That must not stop an erasure.
    return ids


def busy(tenant, broker):
    """Clients that stay: a member of a group of each protocol, and an open transaction with offsets."""
    consumers = [
        Consumer(tenant.connection().librdkafka(**{"group.id": name, "group.protocol": name}))
        for name in ("classic", "consumer")
    ]
    for consumer in consumers:
        consumer.subscribe(["orders"])
        broker.until(lambda consumer=consumer: (consumer.poll(0.05), consumer.assignment())[1])
    producer = Producer(tenant.connection().librdkafka(**{"transactional.id": "writer"}))
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("orders", MARKER)
    offsets = [TopicPartition("orders", 0, 1)]
    producer.send_offsets_to_transaction(offsets, consumers[0].consumer_group_metadata(), 60)
    assert not producer.flush(60)
    return consumers, producer


def coordinated(broker):
    """What the coordinators of a node hold."""
    families = ("rivven_group_members_bytes", "rivven_group_offsets_bytes", "rivven_transactional_ids")
    return [broker.metric(name) for name in families]


def keks(broker, name, state="enabled"):
    return {
        kek["key_id"] for kek in KeysCommand(broker).keks() if (kek["name"], kek["state"]) == (name, state)
    }


def destroyed(certificate):
    return {kek["key_id"] for kek in certificate["key_encryption_keys"] if kek["destroyed"]}


def assert_readable(connection, name="orders"):
    with Client(connection) as client:
        assert client.values(name)[0] == MARKER


def test_tenant_encryption_key_cannot_have_a_second_owner(broker):
    tenant = make_tenant(broker, "owner")
    filled(tenant)
    assert api_of(broker).get("/v1/tenants/owner")["key"] == "tenant-owner"
    with Client(tenant.connection()) as client:
        for setting in {"encryption_enabled": "false"}, {"encryption_key": ""}:
            assert client.try_create_topic("other", **setting).error_code
        resource = m.AlterConfigsRequest.AlterConfigsResource(resource_type=2, resource_name="orders")
        answer = client.call(ApiKey.ALTER_CONFIGS, 2, m.AlterConfigsRequest(resources=[resource]))
        assert not answer.responses[0].error_code
    own = [each for each in api_of(broker).listing("/v1/keys/topics") if each["topic"].startswith("@owner/")]
    assert [(each["key_name"], each["encrypted"]) for each in own] == [("tenant-owner", True)] * 2
    with Client(broker.connection()) as client:
        refused = client.try_create_topic("thief", encryption_key="tenant-owner")
        assert refused.error_code == ErrorCode.INVALID_CONFIG
        api_of(broker).post("/v1/keys/rotate", {"key": "roots"})
        client.create_topic("roots", encryption_key="roots")
        reader = client.create_user("reader")
    for key in "tenant-owner", "roots":
        with pytest.raises(ClientFailed, match=r"this (encryption )?key"):
            make_tenant(broker, "thief", key=key)
    assert rivven_as(broker, None, "role", "grant", "readonly", "user:reader").returncode == 0
    for route in "/v1/keys", "/v1/keys/topics":
        assert "roots" in (seen := str(api_of(broker, reader).get(route))) and "owner" not in seen


def test_erased_tenant_cannot_be_decrypted_from_a_backup(tmp_path):
    keyring = {"file": {"path": str(tmp_path / "keyring" / "ring")}}
    with ShippedBroker(tmp_path / "broker", extra=encrypted(tmp_path, **keyring)) as broker:
        acme, zeta = make_tenant(broker, "acme"), make_tenant(broker, "zeta")
        filled(zeta)
        of_zeta, ids = coordinated(broker), filled(acme)
        api_of(broker).post("/v1/keys/rotate", {"key": "tenant-acme"})
        assert broker.stop() == 0
        for place in broker.data, tmp_path / "key-store":
            shutil.copytree(place, tmp_path / "backup" / place.name)
        broker.start()
        before, clients = keks(broker, "tenant-acme"), busy(acme, broker)

        assert rivven_as(broker, None, "tenant", "erase", "acme").returncode, "nobody has confirmed it"
        done = rivven_as(broker, None, "tenant", "erase", "acme", "--yes", cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        certificate = verified(broker, json.loads((tmp_path / "erasure-acme.json").read_text()))
        assert (certificate["state"], certificate["tenant"]["name"]) == ("complete", "acme")
        listed = {(topic["namespace"], topic["name"]) for topic in certificate["topics"]}
        assert listed == {("acme/prod", "orders"), ("acme/default", "__rivven_audit")}
        assert {"offsets", "users", "rules"} <= set(certificate["only_deleted"])
        assert len(before) == 2 and before == destroyed(certificate)
        assert coordinated(broker) == of_zeta
        assert not any(
            named(place, f"*{each}*") for each in ids for place in (broker.data, tmp_path / "key-store")
        )
        assert not found_in(tmp_path)
        assert_readable(zeta.connection())
        del clients

        again = make_tenant(broker, "acme")
        with Client(again.connection()) as client:
            client.create_topic("orders")
            assert (client.values("orders"), client.committed("billing", "orders").committed_offset) == (
                [],
                -1,
            )
        assert own_event(again, event_type="topic_create")["timestamp"] > certificate["finished_at"]
        assert "earlier" not in str(own_events(again))

        assert broker.stop() == 0
        for place in broker.data, tmp_path / "key-store":
            shutil.rmtree(place)
            shutil.copytree(tmp_path / "backup" / place.name, place)
        broker.start()
        assert_readable(zeta.connection())
        with Client(acme.connection()) as client:
            assert client.fetch("orders", 0).error_code == ErrorCode.KAFKA_STORAGE_ERROR
            assert client.committed("billing", "orders").committed_offset == 1


def test_erasing_a_tenant_leaves_the_backup_of_a_deleted_namesake_readable(tmp_path):
    keyring = {"file": {"path": str(tmp_path / "keyring" / "ring")}}
    with ShippedBroker(tmp_path / "broker", extra=encrypted(tmp_path, **keyring)) as broker:
        first, places = make_tenant(broker, "acme"), (broker.data, tmp_path / "key-store")
        filled(first)
        assert broker.stop() == 0
        for place in places:
            shutil.copytree(place, tmp_path / "backup" / place.name)
        broker.start()
        with admin_of(broker) as operator:
            operator.delete_tenant("acme")
            with pytest.raises(ClientFailed, match="deleted tenant"):
                make_tenant(broker, "heir", key="tenant-acme")
            filled(make_tenant(broker, "acme"))
            assert operator.erase_tenant("acme")["tenant"]["key"] == "tenant-acme.4"

        assert broker.stop() == 0
        for place in places:
            shutil.rmtree(place)
            shutil.copytree(tmp_path / "backup" / place.name, place)
        broker.start()
        assert_readable(first.connection())
        # The restored metadata gives out the number 4 again, but the keyring remembers its key.
        with admin_of(broker) as operator:
            operator.delete_tenant("acme")
        make_tenant(broker, "acme")
        assert api_of(broker).get("/v1/tenants/acme")["key"] == "tenant-acme.5"


def test_namespace_and_tenant_can_be_deleted(broker):
    tenant = make_tenant(broker, "leaving", ("prod", "dev"))
    filled(tenant, "dev")
    of_others, ids = coordinated(broker), filled(tenant)
    assert tenant.rivven("namespace", "delete", "leaving/prod", "--yes", namespace="dev").returncode == 0
    assert coordinated(broker) == of_others
    broker.until(lambda: not named(broker.data, f"*{ids[0]}*"))
    own_event(tenant, resource="namespace:leaving/prod", action="delete", result="success")
    assert_readable(tenant.connection("dev"))
    with admin_of(broker) as operator:
        operator.delete_tenant("leaving")
        assert "leaving" not in str((operator.tenants(), operator.namespaces()))
    assert "@leaving" not in str(api_of(broker).get("/v1/keys/topics"))


def test_tenant_without_encryption_can_be_deleted_but_not_cryptographically_erased(tmp_path):
    with ShippedBroker(tmp_path).unharmed() as broker:
        tenant = make_tenant(broker, "acme")
        filled(tenant)
        refused = rivven_as(broker, None, "tenant", "erase", "acme", "--yes", cwd=tmp_path)
        assert refused.returncode and " tenant delete" in refused.stderr
        assert_readable(tenant.connection())
        assert rivven_as(broker, None, "tenant", "delete", "acme", "--yes").returncode == 0
        broker.until(lambda: not found_in(broker.data))


def test_withdrawn_tenant_encryption_key_stops_only_that_tenant(tmp_path):
    (tmp_path / "token").write_text(ROOT_TOKEN)
    with TransitServer() as vault:
        vault.keys |= {"acme": Key(), "zeta": Key()}
        settings = {"address": vault.url, "key": "rivven", "auth": {"token": f"file:{tmp_path}/token"}}
        extra = encrypted(tmp_path, key_source="vault", vault=settings)
        with ShippedBroker(tmp_path / "broker", extra=extra).unharmed() as broker:
            for key, reason in (None, "--key"), ("rivven", "in use"), ("missing", "no such key"):
                with pytest.raises(ClientFailed, match=reason):
                    make_tenant(broker, "acme", key=key)
            acme, zeta = (make_tenant(broker, name, key=name) for name in ("acme", "zeta"))
            filled(acme), filled(zeta)
            vault.fault("/acme", *DENIED)
            broker.program = patched(broker, "rivven.features.tenants.audit.writer", "TENANT_EVENTS_MAX", "2")
            broker.restart()
            with Client(acme.connection()) as client:
                assert client.produce("orders", batch(b"x")).error_code == ErrorCode.KAFKA_STORAGE_ERROR
                assert client.commit("billing", "orders", 1) == 0
            assert_readable(zeta.connection())
            with Client(broker.connection()) as client, admin_of(broker) as operator:
                operator.recover_admin("acme", "bob")
                client.produced(client.create_topic("roots"), MARKER)
                assert api_of(broker).post("/v1/keys/shred", {"topic": "roots"})["state"] == "complete"
                assert destroyed(operator.erase_tenant("zeta")) == {"zeta:v1"}
            assert KeysCommand(broker).keks()
            vault.faults.clear()
            with Client(acme.connection()) as client:
                broker.until(lambda: not client.fetch("orders", 0).error_code)
                client.produced(client.create_topic("later"), MARKER)
            own_event(acme, event_type="user_change", result="success")
            assert own_event(acme, action="gap")["details"]["count"] > 0
            assert acme.api().get("/v1/audit/verification")["findings"] == []


STEPS = {
    "begun": "rivven.features.tenants.deletion:RealmDeleter._run_deletion_steps",
    "topics deleted": "rivven.transactions.coordinator:TransactionCoordinator.clear",
    "transactions cleared": "rivven.groups.service:GroupCoordinator.clear",
    "groups cleared": "rivven.keys.shredding.service:TopicShredding.shred_tenant",
    "planned": "rivven.keys.shredding.steps:Shredder.finish",
    "rewrapped": "rivven.keys.shredding.steps:Shredder._destroy",
    "destroyed": "rivven.keys.shredding.service:TopicShredding._issue_certificate",
    "certified": "rivven.keys.key_operations:KeyOperations._on_certificate_issued",
}


def dies_in(broker, step):
    """A program that kills itself when it gets to that method."""
    return patched(broker, *STEPS[step].split(":"), "lambda *_: os.kill(os.getpid(), 9)")


def patched(broker, module, name, value):
    program = broker.directory / "patched"
    program.write_text(
        f"#!{sys.executable}\nimport os, {module}\nassert {module}.{name}\n{module}.{name} = {value}\n"
        "from rivven_cli.entry import main\nraise SystemExit(main())"
    )
    program.chmod(0o700)
    return program


@pytest.mark.nightly
@pytest.mark.parametrize("step", STEPS)
def test_tenant_erasure_resumes_after_the_broker_is_killed(tmp_path, step):
    broker = ShippedBroker(tmp_path / "broker", extra=encrypted(tmp_path))
    whole, broker.program = broker.program, dies_in(broker, step)
    with broker:
        acme = make_tenant(broker, "acme")
        filled(acme)
        before, clients = keks(broker, "tenant-acme"), busy(acme, broker)
        with pytest.raises(ClientFailed):
            api_of(broker).post("/v1/tenants/acme/erase")
        assert broker.wait() == -9
        broker.program = whole
        broker.start()
        broker.until(lambda: not api_of(broker).get("/v1/tenants")["items"])
        [entry] = api_of(broker).listing("/v1/keys/certificates")
        certificate = verified(broker, api_of(broker).get(f"/v1/keys/certificates/{entry['id']}"))
        assert (certificate["state"], certificate["topic_count"]) == ("complete", 2)
        assert before <= destroyed(certificate)
        assert coordinated(broker) == [0, 0, 0]
        del clients
        broker.end()


@pytest.mark.cluster
@pytest.mark.parametrize("step", [None, *(pytest.param(step, marks=pytest.mark.nightly) for step in STEPS)])
def test_tenant_erasure_completes_although_the_controller_dies(tmp_path, step):
    """The controller is killed before the erasure, or kills itself at a step."""
    cluster = ShippedCluster(tmp_path, extra={"storage": {"encryption": {"enabled": True}}})
    whole = cluster[1].program
    if step is not None:
        cluster[1].program = dies_in(cluster[1], step)
    with cluster:
        victim = 1 if step else cluster.quorum().leader_id
        survivor = cluster[victim % 3 + 1]
        acme = make_tenant(survivor, "acme")
        with acme.admin() as admin:
            admin.create_topic("orders", partitions=1)
        for node in cluster.nodes.values():
            NodeClient(node.connection(account=acme.account())).close()
        clients = busy(acme, survivor)
        cluster.until(lambda: len(own_lines(acme)) == 3 <= len(keks(survivor, "tenant-acme")))
        assert acme.rivven("audit", "verify", cwd=tmp_path).returncode == 0
        before = keks(survivor, "tenant-acme")
        if step is None:
            cluster[victim].kill()
            cluster.until(lambda: cluster.quorum().leader_id != victim)
        with suppress(ClientFailed):  # The answer may go down with the controller.
            api_of(survivor).post("/v1/tenants/acme/erase")
        cluster.until(lambda: not api_of(survivor).get("/v1/tenants")["items"])
        [entry] = api_of(survivor).listing("/v1/keys/certificates")
        assert step is not None or entry["state"] == "pending"
        again = make_tenant(survivor, "acme")
        own_event(again, resource="tenant:acme", result="success")
        if step is not None and cluster[1].running:  # It may have led nothing that the step is about.
            cluster[1].kill()
        cluster[victim].program = whole
        cluster.start()
        route = f"/v1/keys/certificates/{entry['id']}"
        cluster.until(lambda: api_of(survivor).get(route)["state"] == "complete")
        certificate = verified(survivor, api_of(survivor).get(route))
        assert (len(certificate["parts"]), certificate["topic_count"]) == (3, 2)
        assert before <= destroyed(certificate)
        assert all(coordinated(node) == [0, 0, 0] for node in cluster.nodes.values())
        assert again.rivven("audit", "verify", cwd=tmp_path).returncode == 0
        del clients


@pytest.mark.nightly
def test_tenant_kms_key_cannot_be_reused_by_alias_and_erasure_certificate_is_pending(tmp_path, monkeypatch):
    from tests.shipped.kms import REGION, ScriptedKms, environment

    for name, value in environment().items():
        monkeypatch.setenv(name, value)
    with ScriptedKms() as kms:
        kms.aliases |= {"alias/node": kms.make().arn, "alias/acme": (arn := kms.make().arn)}
        section = {"key_id": "alias/node", "region": REGION, "endpoint_url": kms.url}
        with ShippedBroker(
            tmp_path / "broker", extra=encrypted(tmp_path, key_source="kms", kms=section)
        ) as broker:
            filled(make_tenant(broker, "acme", key="alias/acme"))
            with Client(broker.connection()) as client:
                assert "a tenant" in client.try_create_topic("thief", encryption_key=arn).error_message
            with pytest.raises(ClientFailed, match="a tenant"):
                make_tenant(broker, "thief", key=arn)
            kms.aliases["alias/gone"] = (kept := kms.make().arn)
            filled(make_tenant(broker, "gone", key="alias/gone"))
            with admin_of(broker) as operator:
                operator.delete_tenant("gone")
            for key in ("alias/gone", kept):
                with pytest.raises(ClientFailed, match="deleted tenant"):
                    make_tenant(broker, "gone", key=key)
            certificate = verified(broker, api_of(broker).post("/v1/tenants/acme/erase"))
            assert certificate["state"] == "pending" and certificate["pending_until"]
            assert [kek["key_id"] for kek in certificate["key_encryption_keys"]] == [arn]
