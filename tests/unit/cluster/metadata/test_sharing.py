"""Exports and imports in the metadata machine."""

from uuid import uuid4

import pytest

from rivven.cluster.metadata.commands import CreateTopic, DeleteTopic
from rivven.cluster.metadata.forwarding import pack
from rivven.cluster.metadata.tenants import resource_counts, topic_sharing
from rivven.cluster.metadata.tenants.realms import (
    ChangeTenant,
    CreateNamespace,
    CreateTenant,
    DropRealm,
    InRealm,
    Tenant,
)
from rivven.cluster.metadata.tenants.topic_sharing import ExportTopic, ImportTopic, export_granting_read
from rivven.cluster.metadata.topics import Topics
from rivven.errors import ErrorCode
from rivven.groups.commands import CommitOffsets, ExpireOffsets, OffsetToCommit
from rivven.groups.groups import GroupMachine
from rivven.groups.settings import GroupSettings
from rivven.machine.state_machine import Moment
from tests.unit.cluster.metadata.deciding import FULL, refusal, restored, run
from tests.unit.moments import DAY_MS, TODAY_MS

OWNER, READER = "acme/default", "zeta/prod"


def inside(machine, realm, command):
    return InRealm(realm, machine.image.realms.find(realm).number, command)


def stored(machine, realm, name):
    return machine.image.realms.namespace(realm).prefix + name


def make_reader(machine):
    return run(machine, CreateNamespace(READER))


def exporting(machine, name):
    topic = run(machine, CreateTopic(stored(machine, OWNER, name), uuid4()))
    return inside(machine, OWNER, ExportTopic(topic.name, READER))


def importing(machine, name, alias):
    return inside(machine, READER, ImportTopic(READER, OWNER, name, alias))


@pytest.fixture
def source(machine):
    for name in "acme", "zeta":
        run(machine, CreateTenant(Tenant(name)))
    make_reader(machine)
    run(machine, exporting(machine, "orders"))
    return run(machine, importing(machine, "orders", "their.orders")).source


def test_metadata_snapshot_keeps_both_the_export_and_the_import_of_a_topic(machine, source):
    image = restored(machine).image
    assert (
        export_granting_read(image, READER, source)
        == export_granting_read(machine.image, READER, source)
        is not None
    )
    assert image.translation_for(stored(machine, READER, "")).stored_topic("their.orders") == source


def test_suspended_tenant_shares_no_exported_topics(machine, source):
    run(machine, ChangeTenant("acme", state="suspended"))
    assert export_granting_read(machine.image, READER, source) is None
    run(machine, ChangeTenant("acme", state="active"))
    assert export_granting_read(machine.image, READER, source)


def test_offsets_that_depend_on_a_suspended_tenant_expire_only_a_retention_after_it_resumes(machine, source):
    own = run(machine, CreateTopic(stored(machine, READER, "own"), uuid4())).name
    topics_of = {
        stored(machine, OWNER, "billing"): [source],
        stored(machine, READER, "joins"): [source, own],
        stored(machine, READER, "unrelated"): [own],
    }
    image = machine.image
    groups = GroupMachine(GroupSettings(retention_ms=7 * DAY_MS), lambda: image)

    def ask(command, day):
        date_ms = TODAY_MS + day * DAY_MS
        outcome = groups.decide(command, 0, Moment(1 + day * DAY_MS, date_ms, date_ms))
        for event in outcome.events + outcome.volatile:
            groups.apply(event)

    def offsets_on(day):
        ask(ExpireOffsets(tuple(topics_of)), day)
        return [len(groups.offsets_of(group)) for group in topics_of]

    for group, topics in topics_of.items():
        ask(CommitOffsets(group, tuple(OffsetToCommit(topic, 0, 4, 0, "") for topic in topics)), 0)
    run(machine, ChangeTenant("acme", state="suspended"), TODAY_MS)
    assert offsets_on(100) == [1, 2, 0]
    run(machine, ChangeTenant("acme", state="active"), TODAY_MS + 100 * DAY_MS)
    run(machine, ChangeTenant("acme", state="active", display_name="Acme"), TODAY_MS + 105 * DAY_MS)
    image = restored(machine).image
    assert offsets_on(106) == [1, 2, 0]
    assert offsets_on(107) == [0, 0, 0]


def test_no_reply_has_the_time_of_a_resumption_which_an_older_node_would_refuse(machine, source):
    run(machine, ChangeTenant("acme", state="suspended"))
    for change in {"state": "active"}, {"audit_days": 3}, {}:
        assert b"resumed_ms" not in pack(run(machine, ChangeTenant("acme", **change), TODAY_MS))


def test_recreated_namespace_inherits_no_imports_and_no_right_to_import(machine, source):
    run(machine, DropRealm(READER, machine.image.realms.namespace(READER).number))
    assert not machine.image.translation_for(make_reader(machine).prefix).aliases
    refusal(machine, importing(machine, "orders", "orders"), ErrorCode.RESOURCE_NOT_FOUND)


@pytest.mark.usefixtures("source")
def test_topic_cannot_be_created_with_the_name_of_an_imported_topic(machine):
    for name in "their.orders", "their_orders":
        refusal(
            machine, CreateTopic(stored(machine, READER, name), uuid4()), ErrorCode.INVALID_TOPIC_EXCEPTION
        )


def test_exports_and_imports_are_bounded_and_a_deleted_topic_frees_its_export(machine, source, monkeypatch):
    monkeypatch.setattr(topic_sharing, "EXPORTS_MAX", 1)
    monkeypatch.setattr(topic_sharing, "IMPORTS_MAX", 1)
    second = exporting(machine, "second")
    assert "1 exports" in refusal(machine, second, FULL)
    run(machine, DeleteTopic(machine.image.topics[source].topic_id))
    run(machine, second)
    assert "1 imports" in refusal(machine, importing(machine, "second", "second"), FULL)


def test_limit_on_topic_imports_applies_to_a_tenant_across_all_its_namespaces(machine, source, monkeypatch):
    monkeypatch.setitem(resource_counts.BOUNDS, "exports and imports", 2)
    other = run(machine, CreateNamespace("zeta/dev"))
    run(machine, inside(machine, OWNER, ExportTopic(source, other.name)))
    run(machine, inside(machine, OWNER, ExportTopic(source, other.name)))  # The same one counts once.
    assert "at most 2 exports and imports" in refusal(machine, exporting(machine, "second"), FULL)
    monkeypatch.setitem(resource_counts.BOUNDS, "exports and imports", 1)
    second = inside(machine, other.name, ImportTopic(other.name, OWNER, "orders", "orders"))
    assert "at most 1 exports and imports" in refusal(machine, second, FULL)
    run(machine, inside(machine, READER, topic_sharing.WithdrawImport("their.orders")))
    run(machine, second)


def test_topic_index_by_prefix_follows_topic_changes(machine, source):
    topics, prefix = machine.image.of(Topics), stored(machine, OWNER, "")
    assert list(topics.in_namespace(prefix)) == [source]
    later, plain = (run(machine, CreateTopic(name, uuid4())) for name in (prefix + "later", "plain"))
    run(machine, DeleteTopic(machine.image.topics[source].topic_id))
    assert (list(topics.in_namespace(prefix)), list(topics.in_namespace(""))) == ([later.name], [plain.name])
