"""Which schema a record is read with: a registry, a topic's plan and the engine, joined as in the broker."""

import asyncio
import json
from hashlib import sha256
from types import SimpleNamespace
from uuid import UUID

import pytest

from rivven.cluster.metadata.registry.id_resolution import IdResolver
from rivven.cluster.metadata.registry.records import (
    SchemaReference,
    SchemaRetired,
    StoredSchema,
    SubjectSettings,
    SubjectVersion,
    split_subject,
)
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.features.bridges.serving.topic_governance import topic_policy
from rivven.features.data_rules.enforcer import Enforcer
from rivven.features.data_rules.plan_builder import TopicPlan
from rivven.features.data_rules.rule_engine_jobs import PlanRunner, schema_shape
from rivven.rules.rule import DataRule, MaskField, Validate
from tests.unit.rules.harness import batch_of, prefixed, records_of

TAG = {"confluent:tags": ["PII"]}
TEXT = {"type": "string"}
TAGGED = TEXT | TAG
EMAIL = MaskField(fields=("email",))
PII = MaskField(tags=("PII",))
ANN = b"\x06ann"
MASKED = b"\x08****"


def avro(*fields, name="Row"):
    listed = [{"name": each, "type": "string"} if isinstance(each, str) else each for each in fields]
    return {"type": "record", "name": name, "fields": listed}


def members(**properties):
    return {"type": "object", "properties": properties}


class Site:
    """A registry, and the rules of the topic `t`."""

    def __init__(self):
        self.registry, self._changes = Subjects(), 0
        self.image = SimpleNamespace(of=lambda _: self.registry, realms=SimpleNamespace(last_number=0))

    def apply(self, event):
        self._changes += 1
        self.registry.apply(event, self._changes)

    def register(self, subject, schema, kind="AVRO", **references):
        """Each reference is a subject, of which it takes the first version."""
        context = split_subject(subject)[0]
        text = f'syntax = "proto3"; {schema}' if kind == "PROTOBUF" else json.dumps(schema)
        number, digest = self.registry.last_ids.get(context, 0) + 1, sha256(text.encode()).hexdigest()
        needed = tuple(SchemaReference(name, each, 1) for name, each in references.items())
        self.apply(StoredSchema(context, number, UUID(digest[:32]), digest, kind, text, needed))
        self.apply(SubjectVersion(subject, len(self.registry.versions(subject)) + 1, number))
        return number

    def delete(self, subject):
        for each in self.registry.versions(subject):
            self.apply(SubjectVersion(subject, each.version, each.id, deleted=True))

    def _run(self, config, work, record, topic="t"):
        async def compile_schema(_job, *arguments):
            return schema_shape(*arguments)

        async def run():
            plan = TopicPlan(0, self.image, topic, (DataRule("r", (topic,), config),), b"secret")
            enforcer = Enforcer(self, SimpleNamespace(run=compile_schema), None, None)
            runner, supplies, unknown = PlanRunner(plan.encoded), [], []
            for _ in range(10):
                state, value = runner.run(supplies + unknown, work, batch_of(record))
                if state == "done":
                    return value
                supplies = await enforcer._missing_schemas(topic, plan, value, unknown, float("inf"))
            raise AssertionError("the engine keeps asking for schemas")

        return asyncio.run(run())

    def read(self, config, record):
        """The value as a masked reader gets it, or None if it is withheld."""
        return next((each.value for each in records_of(self._run(config, "read", record)[0])), None)

    def records(self, config, record, topic):
        """What a masked reader gets of a record in a topic that the mask names."""
        return [(each.key, each.value) for each in records_of(self._run(config, "read", record, topic)[0])]

    def refusals(self, config, record):
        return [each[-1] for each in self._run(config, "write", record)[1]]


@pytest.fixture
def site():
    return Site()


@pytest.mark.parametrize(
    ("subjects", "listed", "meant", "in_doubt"),
    [
        (["other-value", ":.a:t-value"], [], ".a", False),
        (["other-value", ":.a:t-shop.Row"], [], ".a", False),
        (["t-value", ":.a:other-value", ":.b:shop.Row"], [], "", False),
        (["t-value", ":.a:t-value"], [], "", True),
        (["t-value", ":.a:t-key"], [], "", True),
        (["t-value", ":.a:t-value"], [":.:"], "", False),
        (["t-value", ":.a:t-value"], [":.a:"], ".a", False),
        ([":.a:t-value", ":.b:t-value"], [], None, True),
        ([":.a:t-value", ":.b:t-value"], [":.b:t-value"], ".b", True),
        (["shop.Row", ":.a:t-value"], [], ".a", True),
        (["shop.Row", ":.a:t-value"], [":.a:t-value"], ".a", False),
        (["shop.Row", ":.a:other-value"], [], "", False),
        (["shop.Row", ":.a:shop.Row"], [], "", True),
        (["shop.Row", ":.a:shop.Row"], [":.a:"], ".a", False),
        (["other-value", ":.a:another-value"], [], "", True),
        (["other-value", ":.a:another-value"], ["other-value"], "", False),
        (["other-value", ":.a:t-eu-value"], [":.:"], "", False),
        ([":.a:other-value"], [], None, False),
    ],
)
def test_subjects_of_the_topic_decide_what_an_id_means(site, subjects, listed, meant, in_doubt):
    for at, subject in enumerate(subjects):
        assert site.register(subject, avro(f"field{at}")) == 1
    found = IdResolver(site.registry, "t", listed).resolve(1)
    assert (found.schema and found.schema.context, found.in_doubt) == (meant, in_doubt)


def test_same_schema_in_two_contexts_is_no_doubt_but_a_deleted_other_one_is(site):
    for subject in ("t-value", ":.a:t-value"):
        site.register(subject, avro("email"))
    assert site.read(EMAIL, prefixed(1, ANN)) == prefixed(1, MASKED)
    site.register("t-value", avro("name"))
    site.register(":.a:t-value", avro("email", name="Second"))
    site.delete(":.a:t-value")
    assert site.read(EMAIL, prefixed(2, ANN)) is None
    site.register("other-value", avro("title"))
    assert site.read(EMAIL, prefixed(3, ANN)) == prefixed(3, ANN)
    site.apply(SchemaRetired(".b", 3, "erased"))
    site.register(":.b:unrelated", "int")
    assert site.read(EMAIL, prefixed(3, ANN)) is None


@pytest.mark.parametrize(
    ("staying", "going", "listed", "in_doubt"),
    [
        ("t-value", ":.a:t-value", [], True),
        (":.a:t-value", "t-value", [], True),
        ("shop.Row", ":.a:t-value", [], True),
        ("shop.Row", ":.a:shop.Row", [], True),
        ("t-value", ":.a:t-value", [":.:"], False),
        ("t-value", ":.a:other-value", [], False),
        ("shop.Row", ":.a:other-value", [], False),
    ],
)
def test_permanent_deletion_neither_ends_nor_begins_a_doubt(site, staying, going, listed, in_doubt):
    site.register(staying, avro("title"))
    site.register(going, avro("email"))
    assert IdResolver(site.registry, "t", listed).resolve(1).in_doubt == in_doubt
    for event in site.registry._removal_events(site.registry.versions(going)):
        site.apply(event)
    seen = site.read(MaskField(fields=("email",), subjects=tuple(listed)), prefixed(1, ANN))
    assert (seen is None) == in_doubt


def test_alias_of_the_topics_subject_leads_the_mask_into_another_context(site):
    site.register("other-value", avro("title"))
    site.register(":.a:people-value", avro("email"))
    site.apply(SubjectSettings("t-value", json.dumps({"alias": ":.a:people-value"})))
    assert site.read(EMAIL, prefixed(1, ANN)) == prefixed(1, MASKED)


def test_id_in_doubt_passes_no_mask_but_its_guid_does_and_validate_alone_goes_on(site):
    site.register("t-value", avro("name"))
    site.register(":.a:t-value", avro("email"))
    on_write = MaskField(when="write", fields=("email",))
    assert site.read(EMAIL, prefixed(1, ANN)) is None
    assert site.read(EMAIL, (None, ANN, [("__value_schema_id", prefixed(1, b""))])) is None
    assert "contexts" in site.refusals(on_write, prefixed(1, ANN))[0]
    assert not site.refusals(Validate(), prefixed(1, ANN))
    for context, expected in (("", ANN), (".a", MASKED)):
        guid = b"\1" + site.registry.by_id(1, context).guid.bytes
        assert site.read(EMAIL, guid + ANN) == guid + expected


def test_key_in_doubt_is_refused_instead_of_getting_another_token(site):
    site.register("t-key", avro("name"))
    site.register(":.a:t-key", avro("email"))
    assert site.refusals(MaskField(when="write", fields=("email",)), (prefixed(1, ANN), b"{}"))


def test_topic_in_another_context_is_validated_and_masked_by_that_contexts_references(site):
    for subject in ("other-value", "another-value", "third-value"):
        site.register(subject, avro(subject[:3]))
    site.register(":.a:contact", avro("email", name="Contact"))
    order = site.register(":.a:t-value", avro({"name": "to", "type": "Contact"}), Contact="contact")
    site.register(":.a:contact", avro({"name": "email", **TAGGED}, name="Contact"))
    assert site.read(PII, prefixed(order, ANN)) == prefixed(order, MASKED)
    assert not site.refusals(Validate(), prefixed(order, ANN)) + site.refusals(Validate(), b"{}")
    assert site.refusals(Validate(), prefixed(1, ANN))
    site.register("t-value", avro("name"))
    assert site.refusals(Validate(), prefixed(order, ANN))


def test_mask_with_tags_passes_no_plain_json_once_any_context_has_the_topics_schema(site):
    plain = b'{"email": "ann"}'
    site.register(":.a:t-value", avro({"name": "email", **TAGGED}))
    assert site.read(PII, plain) is None
    assert site.refusals(MaskField(when="write", tags=("PII",)), plain)
    assert json.loads(site.read(EMAIL, plain)) == {"email": "****"}
    assert site.read(MaskField(tags=("PII",), subjects=(":.:",)), plain) == plain


def test_tag_counts_although_only_a_later_version_references_its_subject(site):
    contact = avro("email", name="Contact")
    old = site.register("t-value", avro({"name": "to", "type": contact}))
    site.register("contact", contact)
    site.register("t-value", avro({"name": "to", "type": "Contact"}), Contact="contact")
    site.register("contact", avro({"name": "email", **TAGGED}, name="Contact"))
    assert site.read(PII, prefixed(old, ANN)) == prefixed(old, MASKED)


def defined(**definitions):
    return {"definitions": definitions}


@pytest.mark.parametrize(
    ("fragment", "plain", "tagged", "used", "masked"),
    [
        ("", members(name=TEXT), members(name=TAGGED), {"name": "a", "b": "c"}, {"name": "****", "b": "c"}),
        ("", TEXT, TAGGED, "a", "****"),
        ("#/properties/name", members(name=TEXT), members(name=TAGGED), "a", "****"),
        ("#/properties/b", members(name=TEXT, b=TEXT), members(name=TAGGED, b=TEXT), "a", "a"),
        ("#/definitions/A", defined(A=TEXT, B=TEXT), defined(A=TEXT, B=TAGGED), "a", "a"),
        (
            "#/definitions/A",
            defined(A=members(name=TEXT)),
            defined(A=members(name={"$ref": "#/definitions/B"}), B=TAGGED),
            {"name": "a"},
            {"name": "****"},
        ),
        ("#/schemas/A", {"schemas": {"A": TEXT}}, {"schemas": {"A": TAGGED}}, "a", "****"),
    ],
)
def test_later_tag_of_a_referenced_json_schema_masks_exactly_where_it_is_used(
    site, fragment, plain, tagged, used, masked
):
    site.register("contact", plain, "JSON")
    site.register("item", members(name=TEXT), "JSON")
    order = members(name=TEXT, item={"$ref": "item"}, to={"items": {"$ref": f"contact{fragment}"}})
    number = site.register("t-value", order, "JSON", contact="contact", item="item")
    site.register("contact", tagged, "JSON")
    value = {"name": "n", "item": {"name": "tea"}, "to": [used]}
    seen = site.read(PII, prefixed(number, json.dumps(value).encode()))
    assert json.loads(seen[5:]) == value | {"to": [masked]}


def test_tag_of_a_json_schema_that_only_a_later_reference_uses_masks_by_name(site):
    site.register("contact", members(phone=TEXT), "JSON")
    number = site.register("t-value", members(to={"$ref": "contact"}), "JSON", contact="contact")
    site.register("phone", TEXT, "JSON")
    site.register("contact", members(phone={"$ref": "phone"}), "JSON", phone="phone")
    site.register("phone", TAGGED, "JSON")
    seen = site.read(PII, prefixed(number, b'{"id":"7","to":{"phone":"555"}}'))
    assert seen[5:] == b'{"id":"7","to":{"phone":"****"}}'


CUSTOMER = "message Customer { string id = 1; string email = 2; }"
NESTED = "message Customer { message In { string email = 1; } In inner = 2; }"
SECOND_FIELD = b"\x12\x05\x0a\x03ann"


@pytest.mark.medium
@pytest.mark.parametrize(
    ("config", "old", "added", "passes"),
    [
        (EMAIL, CUSTOMER, "string city = 2;", False),
        (EMAIL, CUSTOMER, "repeated int32 counts = 2;", False),
        (EMAIL, NESTED, "bytes raw = 2;", False),
        (EMAIL, NESTED, "message In { string city = 1; } In inner = 2;", False),
        (MaskField(except_=("id", "city")), CUSTOMER, "string city = 2;", False),
        (EMAIL, CUSTOMER, "string email = 2;", True),
        (EMAIL, CUSTOMER, "string street = 1;", True),
        (EMAIL, NESTED, "message In { string email = 1; } In other = 2;", True),
    ],
)
@pytest.mark.parametrize("subject", ["t-value", "shop.Customer"])
def test_moved_message_is_withheld_only_if_its_masked_field_would_show(
    site, subject, config, old, added, passes
):
    first = site.register(subject, old, "PROTOBUF")
    second = site.register(subject, f"message Added {{ {added} }} {old}", "PROTOBUF")
    moved = site.read(config, prefixed(second, b"\0" + SECOND_FIELD))
    assert (moved is not None) == passes and b"ann" not in (moved or b"")
    for head in (prefixed(first, b"\0"), prefixed(second, b"\2\2")):
        assert b"****" in site.read(config, head + SECOND_FIELD)


def test_value_that_fits_both_its_header_and_its_prefix_is_in_doubt(site):
    site.register("t-value", avro("name"))
    prefix = site.register("t-value", avro("email", "name"))
    header = site.register("t-value", avro("a", "b", "c", "d", {"name": "e", "type": "int"}, "f", "g"))
    headers = [("__value_schema_id", prefixed(header, b""))]
    assert site.read(EMAIL, (None, prefixed(prefix, ANN + ANN), headers)) is None
    assert site.read(EMAIL, (None, prefixed(1, ANN + ANN), headers)) == prefixed(1, ANN + ANN)


def test_validate_goes_by_the_versions_that_exist_and_masks_by_all(site):
    old = prefixed(site.register("t-value", avro({"name": "email", **TAGGED})), ANN)
    site.delete("t-value")
    assert site.refusals(Validate(), old) and not site.refusals(Validate(), b"{}")
    assert site.read(PII, old) == old[:5] + MASKED
    new = prefixed(site.register("t-value", avro("name")), ANN)
    assert site.refusals(Validate(), old) and site.refusals(Validate(), b"{}")
    assert not site.refusals(Validate(), new)


def test_subject_in_another_context_crosses_a_bridge_with_the_mask_that_reads_it(site):
    site.register(":.a:t-value", avro("email"))
    for config, expected in ((EMAIL, [":.a:t-value"]), (Validate(), [])):
        terms = topic_policy("t", (DataRule("r", ("t",), config),), site.registry, ())
        assert [version.subject for version, _ in terms.versions] == expected


def test_mirrored_dead_letters_are_masked_by_the_schemas_of_their_origin(site):
    value = prefixed(site.register("t-value", avro({"name": "email", **TAGGED})), ANN)
    key = prefixed(site.register("t-key", avro({"name": "id", **TAGGED}, name="Key")), ANN)
    terms = topic_policy("dlq.t", (DataRule("r", ("t",), PII),), site.registry, ())
    assert terms.rules == (DataRule("r", ("dlq.t",), PII),)
    target = Site()
    for version, schema in terms.versions:
        target.apply(schema)
        target.apply(version)

    [in_the_queue] = site.records(PII, (key, value, []), "t")
    assert in_the_queue[0] != key and in_the_queue[1] == value[:5] + MASKED
    for each in (site, target):
        assert each.records(PII, (key, value, []), "dlq.t") == [in_the_queue]
        assert each.records(PII, b'{"email": "ann"}', "dlq.t") == []
