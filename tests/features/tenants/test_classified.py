"""Every field and route says how it keeps tenants apart, so that the test of isolation can cover it."""

from __future__ import annotations

from pydantic import BaseModel

from rivven.api.permissions import Filter, Reach
from rivven.http.admin.routes import Route
from rivven.protocol import schema as s
from tests.features.tenants.isolation import fields, guards, routes


def test_every_string_bytes_and_id_field_of_the_protocol_is_classified_for_tenant_isolation():
    declared, listed = fields.declared(), fields.listed()
    assert not declared - set(listed), (
        "If such a field names a topic, a group or a transactional id, mark it with `entity=`. "
        f"Otherwise add it to {fields.LIST.name}, under what keeps tenants apart in it."
    )
    assert sorted(listed) == sorted(declared), f"{fields.LIST.name} has a field twice, or one that is gone."


def test_unclassified_protocol_field_is_detected_at_any_nesting_depth():
    class NovelMessage(s.Struct):
        class NovelPart(s.Struct):
            topic: str = s.string(entity="topicName")
            owner: str = s.text()
            cookie: bytes = s.blob()
            producer_id: int = s.i64()
            count: int = s.i32()

        parts: list[NovelPart] = s.array("NovelPart")
        ids: list[object] = s.array("uuid")

    found = list(fields.untranslated(NovelMessage))
    assert found == ["NovelPart.owner", "NovelPart.cookie", "NovelPart.producer_id", "ids"]


def test_every_route_and_each_of_its_string_inputs_has_a_tenant_isolation_case():
    missing = list(routes.unclassified(routes.catalogue()))
    assert not missing, "In tests/features/tenants/isolation/route_cases.py:\n" + "\n".join(missing)


def test_new_route_or_field_without_an_isolation_case_fails_with_instructions():
    class NovelQuery(BaseModel):
        shelf: str = ""

    row = Route("GET", "/v1/novels", Reach.DATA, Filter(), None, "Novels", NovelQuery, query=NovelQuery)
    added = [routes.Listed(row, "", key) for key in ("GET /v1/novels", "GET /v1/whoami")]
    asked = [line for line in routes.unclassified(added) if not line.startswith("There is no")]
    assert asked == [
        'Add "GET /v1/novels" to CASES, with the values that let it succeed beyond VALUES.',
        'GET /v1/whoami takes "shelf". Add it to VALUES, its case, or LEFT_OUT.',
    ]


def test_mutation_test_list_has_every_tenant_isolation_check_of_the_source_code():
    assert not list(guards.unlisted()), "Add these to GUARDS in tests/features/tenants/isolation/guards.py."
    moved = [
        name for name, guard in guards.EVERY_GUARD.items() if guard.path.read_text().count(guard.check) != 1
    ]
    assert not moved, (
        "Tell GUARDS in tests/features/tenants/isolation/guards.py how these checks are written."
    )
