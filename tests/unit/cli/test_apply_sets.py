"""What `rivven apply` decides about resources that several sets list, and what `rivven export` covers."""

import json

import pytest

from rivven.cluster.metadata.image import FAMILIES, MetadataImage
from rivven.cluster.metadata.ownership.labels import Marks, MarkStep
from rivven.cluster.metadata.ownership.notes import parse_note
from rivven.cluster.metadata.tenants.realms import NESTED
from rivven.errors import RivvenError
from rivven_cli.applying.export_omissions import STORED
from rivven_cli.applying.handlers import SECTIONS
from rivven_cli.applying.resources import PlannedChange, ResourceKey
from rivven_cli.applying.sets import NamedSet, digest_values, note_listing
from rivven_cli.applying.shared_resources import find_spared

TOPIC = ResourceKey("topic", "", "cards")


def listing(key, **values):
    other = NamedSet("other", "")
    other.add_label(note_listing("other", key, digest_values(values)).label, "claimed")
    return other


def acl(permission, resource, pattern="literal", principal="User:eve"):
    return ResourceKey(
        "acl", "", json.dumps([principal, "*", "topic", resource, pattern, "read", permission])
    )


def spared(other, deleted):
    return set(
        find_spared({key: PlannedChange(key, before, None) for key, before in deleted.items()}, [other])
    )


def test_export_holds_or_names_every_kind_of_metadata_or_says_why_not():
    assert set(STORED) == {family.__name__ for family in (*FAMILIES, *NESTED)}
    for name, kind in STORED.items():
        assert bool(kind.sections or kind.omissions) != bool(kind.own_state), name
    assert {section for kind in STORED.values() for section in kind.sections} == set(SECTIONS)


def test_note_keeps_a_name_with_colons_and_no_other_label_is_a_note():
    key = ResourceKey("schema", "acme/prod", ":.staging:money")
    note = note_listing("shop", key, digest_values({"policy": "STRICT"}))
    assert parse_note(note.label) == note
    assert parse_note(str(key)) is None
    assert parse_note("listed::short") is None


@pytest.mark.parametrize(
    ("theirs", "mine", "objects"),
    [
        ({}, {"partitions": 2}, False),
        ({"config": {"a": "1"}}, {"partitions": 2}, False),
        ({"partitions": 2}, {"partitions": 2}, False),
        ({"partitions": 1}, {"partitions": 2}, True),
        ({"password": None}, {"password": None}, True),
    ],
)
def test_set_that_lists_a_resource_objects_only_to_other_values_of_its_own_keys(theirs, mine, objects):
    assert listing(TOPIC, **theirs).objects_to(TOPIC, mine, digest_values(mine)) is objects


def test_note_has_no_digest_of_a_password():
    assert digest_values({"password": "secret"}) == {"password": ""}


def test_owner_with_a_label_of_0_6_0_objects_to_every_change():
    owner = NamedSet("old", "")
    owner.add_label("topic::cards", "made")
    assert owner.objects_to(TOPIC, ["config"], {})


def test_spared_topic_keeps_its_masks_and_deny_acls_and_nothing_else():
    staying = {
        TOPIC: {},
        ResourceKey("rule", "", "mask"): {"type": "MaskField", "topics": ["car*"]},
        acl("deny", "cards"): {},
        acl("deny", "ca", "prefixed"): {},
    }
    going = {
        ResourceKey("rule", "", "elsewhere"): {"type": "MaskField", "topics": ["car"]},
        acl("deny", "ca"): {},
        acl("allow", "cards"): {},
        TOPIC._replace(name="other"): {},
    }
    assert spared(listing(TOPIC), staying | going) == set(staying)


def test_spared_user_keeps_its_deny_acls():
    eve, denial = ResourceKey("user", "", "eve"), acl("deny", "cards")
    deleted = {eve: {}, denial: {}, acl("deny", "cards", principal="User:evelyn"): {}}
    assert spared(listing(eve), deleted) == {eve, denial}


def test_spared_user_or_member_keeps_the_deny_acls_of_its_groups_and_role():
    eve, member = ResourceKey("user", "", "eve"), ResourceKey("member", "", "clerks Group:night")
    denials = {
        name: acl("deny", "cards", principal=name) for name in ("Group:night", "Role:clerks", "Group:day")
    }
    deleted = {each: {} for each in denials.values()}
    assert spared(listing(eve), deleted | {eve: {"groups": ["night"]}}) == {eve, denials["Group:night"]}
    assert spared(listing(member), deleted | {member: {}}) == {member, *deleted} - {denials["Group:day"]}


def test_tenant_and_namespace_are_spared_for_what_another_set_has_inside():
    names = {"acme": "tenant", "acme/prod": "namespace", "acme/pro": "namespace", "acm": "tenant"}
    deleted = {ResourceKey(kind, name, name): {} for name, kind in names.items()}
    other = listing(TOPIC._replace(realm="acme/prod"))
    assert {key.name for key in spared(other, deleted)} == {"acme", "acme/prod"}


def test_broker_refuses_the_step_that_prunes_what_another_set_lists():
    image, label, note = MetadataImage(), str(TOPIC), note_listing("other", TOPIC, {}).label
    marks = image.of(Marks)

    def step(name, changes, held=()):
        command = MarkStep(name, marks.revisions.get(name, 0), changes, held)
        [event], _ = marks.decide(command, image, 0)
        marks.apply(event, 1)

    step("owner", {label: "claimed"})
    step("owner", {label: "made"})
    step("other", {note: "claimed"})
    with pytest.raises(RivvenError, match="the set other"):
        step("owner", {}, (label,))
    step("other", {note: "dropped"})
    step("owner", {}, (label,))
