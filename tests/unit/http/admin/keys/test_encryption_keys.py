"""The routes of keys: what they show, what they ask for, and that a broker without encryption says so."""

from __future__ import annotations

from typing import Any

import pytest
from pydantic import ValidationError

from rivven.api.permissions import Permission
from rivven.http.admin.problem_details import Problem, from_error
from rivven.http.admin.routes import UNSAFE
from rivven.keys.operations import (
    KeysBusy,
    NotFound,
)
from rivven.keys.shredding.record import Step
from rivven.types import Operation
from tests.unit.http.admin.key_world import Keys, World
from tests.unit.keys.erasure_samples import an_erasure


@pytest.fixture
def keys() -> Keys:
    return Keys()


@pytest.fixture
def world(keys: Keys) -> World:
    return World(keys)


async def test_keys_route_lists_keks_with_their_usage_and_the_running_operation(
    world: World, keys: Keys
) -> None:
    shown = await world("GET", "")
    assert (shown.provider, shown.newest_percent, shown.running) == ("file", 0.0, None)
    assert [(key.key_id, key.topic_keys, key.bytes, key.current) for key in shown.keys] == [
        ("k1", 1, 200, False),
        ("k2", 0, 0, True),
    ]
    assert (shown.plain_segments, shown.plain_bytes) == (1, 50)
    keys.running, keys.problem = an_erasure().at(Step.FORGOTTEN), "the provider is down"
    running = (await world("GET", "")).running
    assert (running.topic, running.step, running.problem) == ("orders", "forgotten", "the provider is down")


async def test_key_topics_route_lists_each_topics_keys_and_segments(world: World) -> None:
    [shown] = (await world("GET", "/topics")).items
    assert (shown.topic, shown.topic_keys, shown.keks) == ("orders", 1, ["k1"])
    assert (shown.segments, shown.bytes, shown.plain_segments, shown.newest_percent) == (3, 250, 1, 80.0)
    assert shown.plaintext_history and shown.may_hold_plain
    assert shown.reencrypting


async def test_key_rotation_response_says_when_it_takes_effect(world: World, keys: Keys) -> None:
    made = await world("POST", "/rotate", key="payments")
    assert keys.asked == [("rotate", "payments")]
    assert (made.key_id, made.previous_key_id, made.older_topic_keys) == ("k3", "k2", 4)
    assert "now" in made.effect
    assert world.last is not None
    assert world.last.made == "kek:k3"


async def test_key_rewrap_response_warns_about_backups(world: World) -> None:
    made = await world("POST", "/rewrap")
    assert (made.rewrapped, made.unchanged, made.retirable) == (4, 1, ["k1", "k2"])
    assert "Backups" in made.warning


async def test_reencrypt_route_starts_the_job_and_reports_its_progress(world: World) -> None:
    started = await world("POST", "/reencrypt", topic="orders")
    assert (started.done_bytes, started.left_bytes, started.finished) == (10, 90, False)
    [shown] = (await world("GET", "/reencryption")).items
    assert shown.finished
    with pytest.raises(NotFound) as caught:
        await world("POST", "/reencrypt", topic="nothing")
    assert from_error(caught.value).status == 404


async def test_admin_route_that_replaces_lost_topic_keys_reports_which_data_stays_unreadable(
    world: World, keys: Keys
) -> None:
    made = await world("POST", "/start-over", topic="orders")
    assert keys.asked == [("start over", "orders")]
    assert (made.topic, made.topic_key) == ("orders", "t2")
    assert "unreadable" in made.effect


async def test_shred_route_passes_the_caller_and_the_accept_plaintext_option_to_the_key_service(
    world: World, keys: Keys
) -> None:
    assert await world("POST", "/shred", topic="orders") == {"state": "complete"}
    await world("POST", "/shred", topic="orders", accept_plaintext_history=True)
    assert keys.asked == [
        ("shred", "orders", "user:alice", False),
        ("shred", "orders", "user:alice", True),
    ]


async def test_shredding_certificates_are_listed_in_order(world: World) -> None:
    first, second = (await world("GET", "/certificates")).items
    assert (first.id, first.completes, second.id, second.completed_by) == ("1", "2", "2", "1")
    assert second.problem == "called off"
    assert await world("GET", "/certificates/{id}", {"id": "1"}) == {"certificate_id": "1"}


async def test_signing_key_routes_list_public_keys_and_rotate_them(world: World, keys: Keys) -> None:
    shown = await world("GET", "/signing/{name}", {"name": "erasure"})
    assert [(item.key_id, item.current) for item in shown.items] == [("aa", True), ("bb", False)]
    assert (await world("POST", "/signing/{name}/rotate", {"name": "audit"})).key_id == "cc"
    assert keys.asked == [("sign", "audit")]


async def test_every_key_route_reports_when_encryption_is_off() -> None:
    world = World(None)
    for (method, path), row in world.rows.items():
        body = {name: "x" for name in (row.request.model_fields if row.request else {}) if name == "topic"}
        with pytest.raises(Problem) as caught:
            await world(method, path.removeprefix("/v1/keys"), {"name": "erasure"}, **body)
        assert caught.value.status == 501


async def test_audit_signing_key_is_available_without_encryption() -> None:
    world, name = World(None), {"name": "audit"}
    [shown] = (await world("GET", "/signing/{name}", name)).items
    assert (shown.key_id, shown.current) == ("dd", True)
    assert (await world("POST", "/signing/{name}/rotate", name)).key_id == "ee"


def test_key_route_answers_conflict_while_another_operation_runs() -> None:
    assert from_error(KeysBusy("shredding orders")).status == 409


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/shred", {}),
        ("/shred", {"topic": ""}),
        ("/shred", {"topic": "t" * 300}),
        ("/shred", {"topic": "t", "accept_plaintext_history": "perhaps"}),
        ("/reencrypt", {"topic": "t", "fast": True}),
        ("/rotate", {"key": "k" * 3_000}),
    ],
)
async def test_key_routes_refuse_invalid_request_bodies(
    world: World, path: str, body: dict[str, Any]
) -> None:
    with pytest.raises(ValidationError):
        await world("POST", path, **body)


def test_key_routes_need_describe_to_read_and_alter_to_change_and_audit_changes(world: World) -> None:
    for (method, _), row in world.rows.items():
        unsafe = method in UNSAFE
        assert row.permission == Permission(Operation.ALTER if unsafe else Operation.DESCRIBE)
        assert row.audited == ("key_change" if unsafe else None)
