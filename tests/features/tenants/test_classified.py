"""Every field and route says how it keeps tenants apart, so that the test of isolation can cover it."""

from __future__ import annotations

from pydantic import BaseModel

from rivven.api.permissions import Filter, Reach
from rivven.http.admin.routes import Route
from rivven.protocol import schema as s
from tests.features.tenants.isolation import fields, guards, routes


def test_every_string_blob_and_id_of_a_message_is_marked_as_a_name_or_listed():
    declared, listed = fields.declared(), fields.listed()
    assert not declared - set(listed), (
        "If such a field names a topic, a group or a transactional id, mark it with `entity=`. "
        f"Otherwise add it to {fields.LIST.name}, under what keeps tenants apart in it."
    )
    assert sorted(listed) == sorted(declared), f"{fields.LIST.name} has a field twice, or one that is gone."


def test_a_new_field_is_found_at_any_depth():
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


def test_every_route_and_each_of_its_texts_has_a_case():
    missing = list(routes.unclassified(routes.catalogue()))
    assert not missing, "In tests/features/tenants/isolation/route_cases.py:\n" + "\n".join(missing)


def test_a_new_route_and_a_new_field_tell_their_author_what_to_add():
    class NovelQuery(BaseModel):
        shelf: str = ""

    row = Route("GET", "/v1/novels", Reach.DATA, Filter(), None, "Novels", NovelQuery, query=NovelQuery)
    added = [routes.Listed(row, "", key) for key in ("GET /v1/novels", "GET /v1/whoami")]
    asked = [line for line in routes.unclassified(added) if not line.startswith("There is no")]
    assert asked == [
        'Add "GET /v1/novels" to CASES, with the values that let it succeed beyond VALUES.',
        'GET /v1/whoami takes "shelf". Add it to VALUES, its case, or LEFT_OUT.',
    ]


def test_every_check_of_an_owner_is_switched_off_by_a_test():
    assert not list(guards.unlisted()), "Add these to GUARDS in tests/features/tenants/isolation/guards.py."
    moved = [
        name for name, (guard, _) in guards.GUARDS.items() if guard.path.read_text().count(guard.check) != 1
    ]
    assert not moved, (
        "Tell GUARDS in tests/features/tenants/isolation/guards.py how these checks are written."
    )
