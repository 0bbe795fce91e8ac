"""A topic that acme/prod exports and zeta/prod imports."""

import json
from types import SimpleNamespace

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from rivven_client.failures import ClientFailed
from tests.conformance import sharing, streaming
from tests.conformance.client import Client, batch, fetch_request, fresh
from tests.conformance.deleting import protect
from tests.conformance.member import Member, described
from tests.conformance.sharing import ask
from tests.conformance.transactional import worst
from tests.features.tenants.clients import alter, first, subscribed
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

DENIED = E.TOPIC_AUTHORIZATION_FAILED


@pytest.fixture(scope="module")
def w(tmp_path_factory):
    """The broker and both tenants, with the calls of the SDK (`exporter`) and the wire (`owner`) of each."""
    settings = {"offsets.retention.check.interval.ms": 500}
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as broker:
        acme, zeta = make_tenant(broker, "acme"), make_tenant(broker, "zeta", ("prod", "dev"))
        with (
            acme.admin() as exporter,
            zeta.admin() as importer,
            Client(acme.connection()) as owner,
            Client(zeta.connection()) as reader,
        ):
            made = {"exporter": exporter, "importer": importer, "owner": owner, "reader": reader}
            yield SimpleNamespace(broker=broker, acme=acme, zeta=zeta, **made)


@pytest.fixture
def topic(w):
    name = w.owner.create_topic()
    w.owner.produced(name, b"one")
    return name


@pytest.fixture
def alias(w, topic):
    w.exporter.export_topic(topic, to="zeta/prod")
    return w.importer.import_topic(f"acme/prod/{topic}", alias=fresh("partner"))["alias"]


def refusal(call, *arguments, **options):
    with pytest.raises(ClientFailed) as raised:
        call(*arguments, **options)
    return raised.value.reason


def listed(client):
    return [each.name for each in ask(client, m.MetadataRequest(topics=None)).topics]


def test_documented_topic_sharing_commands_work_and_are_audited(w, topic):
    def typed(tenant, *words):
        return json.loads(tenant.rivven("topic", *words, "--output", "json", check=True).stdout)

    typed(w.acme, "export", topic, "--to", "zeta/prod")
    typed(w.zeta, "import", f"acme/prod/{topic}", "--as", "partner-orders")
    assert w.reader.values("partner-orders") == [b"one"]
    assert (topic, "zeta/prod") in [(each["topic"], each["to"]) for each in typed(w.acme, "exports")]
    typed(w.acme, "unexport", topic, "--to", "zeta/prod")
    (entry,) = (each for each in typed(w.zeta, "imports") if each["alias"] == "partner-orders")
    assert (entry["source"], entry["readable"]) == (f"acme/prod/{topic}", False)
    typed(w.zeta, "unimport", "partner-orders")
    assert w.reader.describe_topic("partner-orders").error_code == E.UNKNOWN_TOPIC_OR_PARTITION
    for tenant, resource in ("acme", f"export:{topic}"), ("zeta", "import:partner-orders"):
        events = trail.wait_for(w.broker, lambda event, wanted=resource: event.get("resource") == wanted, 4)
        assert {event["tenant"] for event in events} == {tenant}


def test_topic_sharing_needs_consent_of_both_tenants_and_leaks_no_names_to_either(w, topic):
    sources = f"acme/prod/{topic}", "acme/prod/absent", f"nobody/prod/{topic}"
    w.exporter.export_topic(topic, to="zeta/dev")
    assert len({refusal(w.importer.import_topic, source) for source in sources}) == 1
    real, unreal = (w.exporter.export_topic(topic, to=to) for to in ("zeta/prod", "nobody/prod"))
    assert real.keys() == unreal.keys() == {"topic", "to", "unmask", "created_ms"}
    assert topic not in listed(w.reader)
    by_id = w.reader.fetch("", 0, version=13, topic_id=w.owner.topic_id(topic))
    assert by_id.error_code == E.UNKNOWN_TOPIC_ID
    assert w.importer.import_topic(sources[0])["alias"] == topic
    assert w.reader.values(topic) == [b"one"]


def test_invalid_topic_export_or_import_is_refused(w, topic, alias):
    assert "no such topic" in refusal(w.exporter.export_topic, "absent", to="zeta/prod")
    assert "itself" in refusal(w.exporter.export_topic, topic, to="acme/prod")
    assert "no such topic" in refusal(w.importer.export_topic, alias, to="zeta/dev")
    assert alias in refusal(w.importer.import_topic, f"acme/prod/{topic}", alias="second")
    assert "no such export" in refusal(w.exporter.withdraw_export, topic, to="zeta/dev")
    other = w.owner.create_topic()
    w.exporter.export_topic(other, to="zeta/prod")
    for taken in alias, w.reader.create_topic():
        assert "has this name" in refusal(w.importer.import_topic, f"acme/prod/{other}", alias=taken)
    assert "reserved" in refusal(w.importer.import_topic, f"acme/prod/{other}", alias="__rivven_audit")
    with admin_of(w.broker) as operator:
        assert "only namespaces" in refusal(operator.export_topic, topic, to="zeta/prod")


def test_imported_topic_allows_only_read_and_describe_even_for_an_administrator(w, topic, alias):
    assert (alias in listed(w.reader), topic in listed(w.reader)) == (True, False)
    assert (alias in listed(w.owner), topic in listed(w.owner)) == (False, True)
    assert w.reader.list_offset(alias, -1).offset == 1
    assert w.reader.produce(alias, batch(b"two")).error_code == DENIED
    assert w.reader.delete_topic(alias) == alter(w.reader, 2, alias, "retention.ms", "1") == DENIED
    kind = m.DeleteTopicsRequest
    by_id = kind(topics=[kind.DeleteTopicState(name=None, topic_id=w.reader.topic_id(alias))])
    assert worst(ask(w.reader, by_id)) == DENIED
    assert w.owner.values(topic) == [b"one"]
    assert w.owner.delete_topic(topic) == 0
    assert w.reader.try_create_topic(alias).error_code == DENIED
    assert topic not in listed(w.owner)


def test_importers_acls_apply_to_the_alias_of_a_shared_topic(w, topic, alias):
    bob = w.reader.create_user()
    with Client(w.zeta.connection().as_user(Account(f"{bob.user}@zeta/prod", bob.password))) as client:
        w.reader.allow(bob.user, Operation.READ, ResourceType.TOPIC, topic)
        assert client.fetch(alias, 0).error_code == DENIED
        w.reader.allow(bob.user, Operation.READ, ResourceType.TOPIC, alias)
        assert client.values(alias) == [b"one"]
    decisions = trail.wait_for(w.broker, lambda event: event.get("resource") == f"topic:{alias}")
    assert {event["tenant"] for event in decisions} == {"zeta"}


def test_every_group_type_reads_an_imported_topic_by_its_alias(w, topic, alias):
    login = w.zeta.connection()
    with subscribed(login, topic, alias) as classic:
        assert first(classic) == (alias, b"one")
        classic.commit(asynchronous=False)
        kind = m.OffsetDeleteRequest
        named = kind.OffsetDeleteRequestTopic(name=alias, partitions=[kind.OffsetDeleteRequestPartition()])
        assert worst(ask(w.reader, kind(group_id=topic, topics=[named]))) == E.GROUP_SUBSCRIBED_TO_TOPIC
    assert w.reader.committed(topic, alias).committed_offset == 1
    assert w.owner.committed(topic, topic).committed_offset == -1
    with subscribed(login, fresh(), f"^{alias[:-1]}.$", "consumer") as matching:
        assert first(matching) == (alias, b"one")
    assert sharing.configure(w.reader, alias, auto_offset_reset="earliest") == 0
    assert sharing.Sharer(w.reader, alias).wait() == [(b"one", 1)]
    thread = streaming.Thread(w.reader, fresh(), streaming.part(alias))
    assert thread.join() == 0
    until(lambda: thread.acknowledge() == 0 and thread.partitions == ["0_0"])
    assert thread.described().topology.subtopologies[0].source_topics == [alias]


def test_subscribed_group_member_gets_an_imported_topic_once_its_alias_appears(w, topic):
    member = Member(w.reader, fresh(), topic)
    assert member.join() == 0
    w.exporter.export_topic(topic, to="zeta/prod")
    w.importer.import_topic(f"acme/prod/{topic}")
    member.wait_for(1)
    assert list(member.assigned) == [w.owner.topic_id(topic)]


def test_withdrawn_export_denies_a_waiting_fetch_and_a_new_export_restores_access(w, topic, alias):
    member = Member(w.reader, fresh(), alias)
    assert member.join() == 0
    member.wait_for(1)
    with Client(w.zeta.connection()) as waiting:
        number = waiting.send(ApiKey.FETCH, 12, fetch_request(alias, 1, max_wait_ms=200_000))
        assert w.reader.values(alias) == [b"one"]
        w.exporter.withdraw_export(topic, to="zeta/prod")
        w.owner.produced(topic, b"secret")
        entry = waiting.receive(ApiKey.FETCH, 12, number).responses[0].partitions[0]
    assert (entry.error_code, bytes(entry.records)) == (DENIED, b"")
    assert w.reader.fetch("", 0, version=13, topic_id=w.owner.topic_id(topic)).error_code == DENIED
    assert alias not in listed(w.reader)
    member.wait_for(0)
    assert member.acknowledge() == 0
    assert described(w.reader, member.group).members[0].subscribed_topic_names == [alias]
    w.exporter.export_topic(topic, to="zeta/prod")
    member.wait_for(1)
    w.importer.withdraw_import(alias)
    member.wait_for(0)
    assert member.acknowledge() == 0
    assert described(w.reader, member.group).members[0].subscribed_topic_names == []


def test_topic_export_is_bound_to_one_topic_and_one_importing_namespace(w, topic, alias):
    w.exporter.export_topic(topic, to="zeta/later")
    w.zeta.api(None).post("/v1/tenants/zeta/namespaces", {"name": "later"})
    assert "no such topic" in refusal(
        w.zeta.api("later").post, "/v1/imports", {"source": f"acme/prod/{topic}"}
    )
    assert w.owner.delete_topic(topic) == 0
    w.owner.produced(w.owner.create_topic(topic), b"secret")
    assert w.reader.fetch(alias, 0).error_code == DENIED
    assert topic not in [each["topic"] for each in w.exporter.exports()]


@pytest.mark.parametrize("kind", ["consumer", "share"])
def test_group_reading_an_imported_topic_protects_it_from_deletion(w, topic, alias, kind):
    assert protect(w.owner, topic, "while_read") == 0
    member = sharing.Sharer(w.reader, alias) if kind == "share" else Member(w.reader, fresh(), alias)
    assert kind == "share" or member.join() == 0
    assert w.owner.delete_topic(topic) == E.POLICY_VIOLATION
    member.beat(member_epoch=-1)
    assert w.owner.delete_topic(topic) == 0


def test_importers_offsets_outlast_the_owners_suspension_and_others_expire(w):
    paused = make_tenant(w.broker, "paused")
    with paused.admin() as exporter:
        exporter.create_topic("orders")
        exporter.export_topic("orders", to="zeta/prod")
    alias, own = (
        w.importer.import_topic("paused/prod/orders", alias="paused")["alias"],
        w.reader.create_topic(),
    )
    assert w.reader.commit("joins", alias, 0) == 0

    def outlasts_a_sweep():
        for _ in range(3):  # By then a whole sweep has passed.
            w.reader.commit_for_a_moment("idle", own)
            until(lambda: w.reader.committed("idle", own).committed_offset == -1)
        return w.reader.committed("joins", own).committed_offset == 0

    with admin_of(w.broker) as operator:
        operator.suspend_tenant("paused")
        w.reader.commit_for_a_moment("joins", own)
        assert outlasts_a_sweep()
        operator.resume_tenant("paused")
    assert outlasts_a_sweep()


def test_imported_topic_is_still_readable_after_a_broker_restart(w, alias):
    """This comes last, because it ends the connections of the fixture."""
    w.broker.restart()
    with Client(w.zeta.connection()) as reader:
        until(lambda: reader.fetch(alias, 0).error_code == 0)
        assert reader.values(alias) == [b"one"]
