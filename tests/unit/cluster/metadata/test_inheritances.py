"""What a target takes from a source that is large, or that lies."""

import asyncio
from types import SimpleNamespace
from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.commands import DeleteTopic, RestoreTopic
from rivven.cluster.metadata.data_rules import DataRules, PutDataRules
from rivven.cluster.metadata.mirrors import inherited_rules
from rivven.cluster.metadata.mirrors.bridges import CreateBridge, DeleteBridge
from rivven.cluster.metadata.mirrors.inherited_rules import CopiedSchemas, Inheritances, Inherited
from rivven.cluster.metadata.registry.records import (
    CopySchemas,
    SchemaReference,
    StoredSchema,
    SubjectVersion,
)
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.cluster.metadata.tenants.realms import CreateTenant, InRealm, Tenant
from rivven.errors import RivvenError
from rivven.features.bridges.mirror_plan import SourceTopic
from rivven.features.bridges.serving.topic_governance import topic_policy
from rivven.features.data_rules.enforcer import Enforcer
from rivven.features.data_rules.plan_builder import TopicPlan
from rivven.features.transforms.rights import TransformRights
from rivven.rules.rule import DataRule, MaskField
from tests.unit.cluster.metadata.bridging import THEIRS, WEST, follow, run
from tests.unit.cluster.metadata.deciding import restored

DIGEST = "d" * 64
VERSION, SCHEMA = SubjectVersion("orders-value", 1, 7), StoredSchema("", 7, UUID(int=7), DIGEST, "AVRO", "1")
CARDS = DataRule("cards", ("orders",), MaskField(fields=("card",)))
REALM, STORED = "acme/default", "@acme/default.2/orders"


def test_inherited_mask_on_read_covers_the_mirrors_dead_letters_once(machine):
    run(machine, CreateBridge(WEST))
    follow(machine, orders=SourceTopic(THEIRS, 1))
    on_write = replace(CARDS, name="stored", config=MaskField(when="write", fields=("card",)))
    run(machine, Inherited(machine.image.topics["orders"].topic_id, rules=(CARDS, on_write)))
    assert machine.image.rules_covering("dlq.orders") == (CARDS,)
    run(machine, PutDataRules((CARDS,), "user:ann", 0))
    assert machine.image.rules_covering("dlq.orders") == (CARDS,)


def test_total_size_of_rules_and_schemas_that_mirrors_inherit_is_bounded(machine, monkeypatch):
    monkeypatch.setattr(inherited_rules, "INHERITED_BYTES_MAX", 150)
    run(machine, CreateBridge(WEST))
    follow(machine, orders=SourceTopic(THEIRS, 1), orders2=SourceTopic(UUID(int=3), 1))
    first, second = (Inherited(each.topic_id, rules=(CARDS,)) for each in machine.image.topics.values())
    run(machine, first)
    run(machine, replace(first, stamp="12345678"))
    with pytest.raises(RivvenError, match="inherit at most"):
        run(machine, second)
    run(machine, DeleteTopic(first.topic_id))
    run(machine, second)


@pytest.mark.parametrize(
    "lie",
    [
        CopySchemas(((replace(VERSION, id=8), SCHEMA),)),
        CopySchemas(((VERSION, replace(SCHEMA, context=".other")),)),
        CopySchemas(((replace(VERSION, version=2**40), SCHEMA),)),
        CopySchemas(((VERSION, replace(SCHEMA, text="x" * 600_000)),)),
        CopySchemas(((VERSION, replace(SCHEMA, type="XML")),)),
        CopySchemas(ids=((2**40, DIGEST),)),
        CopySchemas(highest_ids=(("", 2**40),)),
        CopySchemas(highest_ids=(("no context", 1),)),
        CopySchemas(ids=((1, DIGEST * 10_000),)),
    ],
)
def test_schema_registry_refuses_a_mirrored_schema_that_it_would_not_register(machine, lie):
    with pytest.raises(RivvenError, match="source"):
        run(machine, lie)


def test_undeleted_mirror_topic_keeps_its_inherited_masks_as_ordinary_data_rules(machine):
    run(machine, CreateBridge(WEST))
    follow(machine, orders=SourceTopic(THEIRS, 1))
    image, topic_id = machine.image, machine.image.topics["orders"].topic_id
    run(machine, Inherited(topic_id, rules=(CARDS,)))
    run(machine, DeleteTopic(topic_id, grace_ms=1000))
    run(machine, RestoreTopic(topic_id, image.topics_by_id[topic_id].kept.deleted_ms, "again"))
    assert image.of(DataRules).rules == (replace(CARDS, topics=("again",)),)
    assert not image.inherited


def test_versions_in_one_command_share_their_schema_and_must_not_contradict_each_other(machine):
    second, registry = replace(VERSION, version=2), machine.image.of(Subjects)
    assert registry.copied(CopySchemas(((VERSION, SCHEMA), (second, SCHEMA)))) == (SCHEMA, VERSION, second)
    with pytest.raises(RivvenError, match="schema id 7"):
        run(machine, CopySchemas(((VERSION, SCHEMA), (second, replace(SCHEMA, digest="e" * 64)))))
    assert not registry.subjects


def test_confirmed_schema_ids_outlast_a_snapshot_and_count_for_their_source_alone(machine):
    run(machine, CopySchemas(((VERSION, SCHEMA),)))
    assert not machine.image.of(Subjects).is_confirmed(("", 7), "west")
    copy = CopySchemas(((VERSION, SCHEMA),), source="west", equal_ids=(("", 8),))
    run(machine, copy)
    registry = restored(machine).image.of(Subjects)
    assert registry.is_confirmed(("", 7), "west") and not registry.copied(copy)
    assert not registry.is_confirmed(("", 7), "east") and not registry.is_confirmed(("", 8), "west")


def test_note_on_copied_schemas_outlasts_a_snapshot_and_ends_with_its_bridge(machine):
    bridge, copied = run(machine, CreateBridge(WEST)), CopiedSchemas("stamped", (("shop.Paid", "why"),))
    run(machine, Inherited(bridge.bridge_id, schemas=copied))
    assert restored(machine).image.of(Inheritances).schemas_of(bridge.bridge_id) == copied
    run(machine, DeleteBridge(bridge.name, bridge.bridge_id))
    run(machine, Inherited(bridge.bridge_id, schemas=copied))
    assert not machine.image.of(Inheritances).schemas


def test_chained_bridges_pass_on_the_schema_ids_reserved_for_a_masked_topic(machine):
    run(machine, CopySchemas(((VERSION, SCHEMA),), ((9, "e" * 64),)))
    assert topic_policy("orders", (CARDS,), machine.image.of(Subjects), ()).other_ids == ((9, "e" * 64),)


def test_bridge_copies_all_versions_of_a_referenced_schema_along_with_a_mask(machine):
    for number in (1, 2):
        card = replace(SCHEMA, id=number, guid=UUID(int=number), digest=str(number) * 64)
        run(machine, CopySchemas(((SubjectVersion("card", number, number), card),)))
    run(machine, CopySchemas(((VERSION, replace(SCHEMA, references=(SchemaReference("c", "card", 2),))),)))
    for rules, ids in (((CARDS,), [2, 7, 1]), ((), [2, 7])):
        terms = topic_policy("orders", rules, machine.image.of(Subjects), ())
        assert [schema.id for _, schema in terms.versions] == ids


def test_bridge_copies_a_record_name_subject_that_shares_the_masked_topics_schema(machine):
    new = replace(SCHEMA, type="AVRO")
    old = replace(new, id=1, guid=UUID(int=1), digest="1" * 64)
    for subject, number, schema in (("shop.Order", 1, old), ("shop.Order", 2, new), ("other-value", 1, new)):
        run(machine, CopySchemas(((SubjectVersion(subject, number, schema.id), schema),)))
    run(machine, CopySchemas(((VERSION, new),)))
    for rules, more in (((CARDS,), ["shop.Order"] * 2), ((), [])):
        terms = topic_policy("orders", rules, machine.image.of(Subjects), ())
        assert [version.subject for version, _ in terms.versions] == ["orders-value", *more]


def test_forged_schema_digest_in_one_namespace_does_not_affect_masking_in_another(machine):
    run(machine, CreateTenant(Tenant("acme")))
    run(machine, CopySchemas(((VERSION, SCHEMA),)))
    run(machine, InRealm(REALM, 2, CopySchemas(((VERSION, replace(SCHEMA, text="false")),))))

    async def shape(_job, source, _metadata):
        return source[1].encode()

    async def shapes():
        enforcer = Enforcer(machine, SimpleNamespace(run=shape), None, None)
        plans = {topic: TopicPlan(0, machine.image, topic, (CARDS,), b"") for topic in (STORED, "orders")}
        return [
            await enforcer._missing_schemas(topic, plan, [7], [], float("inf"))
            for topic, plan in plans.items()
        ]

    assert asyncio.run(shapes()) == [[(7, 7, b"false", ((), (), ()))], [(7, 7, b"1", ((), (), ()))]]


def test_masks_of_a_transforms_input_include_those_inherited_by_a_mirror(machine):
    run(machine, CreateTenant(Tenant("acme")))
    run(machine, CreateBridge(replace(WEST, realm=REALM)))
    follow(machine, orders=SourceTopic(THEIRS, 1))
    run(machine, Inherited(machine.image.topics[STORED].topic_id, REALM, rules=(CARDS,)))
    metadata = SimpleNamespace(image=machine.image)
    rights = TransformRights(REALM, metadata, chain=None, roles=None, tokens=None, authentication=None)
    assert [mask.name for mask in rights.own_masks("orders")] == ["cards"]
