"""The routes of live sessions: shown with all that is known of them, ended by their id."""

from __future__ import annotations

from typing import Any

import pytest

from rivven.api.connection_session import Session
from rivven.api.permissions import Permission
from rivven.http.admin.access import client_sessions as module
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest
from rivven.identity.authenticator import Authenticated, Credential
from rivven.identity.sessions import Sessions
from rivven.rights.authorizer import Subject
from rivven.rights.request_access import Access
from rivven.testing.authorizers import AllowAll
from rivven.types import Operation, Principal
from tests.unit.api.requests import LISTENER
from tests.unit.rights.chains import new_chain

ADMIN = Principal("User", "admin")


class World:
    def __init__(self) -> None:
        self.sessions = Sessions()
        self.rows = {row.method: row for row in module.routes(self.sessions)}

    def connect(self, name: str) -> Session:
        session = Session(LISTENER, "10.0.0.7", None, self.sessions, connected_at_ms=5)
        credential = Credential("password", name)
        session.set_identity(
            Authenticated(Principal("User", name), expires_at_ms=9, groups=("g",), credential=credential),
            "PLAIN",
        )
        session.subject_of("my-client")
        session.client_software = "librdkafka/2"
        return session

    async def __call__(self, method: str, session_id: str = "", **query: Any) -> Any:
        row = self.rows[method]
        subject = Subject(ADMIN, "10.0.0.1")
        access = Access(subject, new_chain({"all": AllowAll()}))
        call = AdminRequest(subject, Authenticated(ADMIN), access, {"id": session_id}, 0, "r")
        if row.query is not None:
            call.query = row.query(**query)
        return await row.handler(call)


async def test_sessions_route_shows_all_details_of_a_session() -> None:
    world = World()
    session = world.connect("alice")
    [shown] = (await world("GET")).items
    assert shown.model_dump() == {
        "id": session.id,
        "principal": "User:alice",
        "groups": ["g"],
        "mechanism": "PLAIN",
        "credential": "password",
        "token_id": "",
        "listener": "main",
        "address": "10.0.0.7",
        "client_id": "my-client",
        "client_software": "librdkafka/2",
        "connected_at_ms": 5,
        "expires_at_ms": 9,
    }


async def test_sessions_route_is_paginated() -> None:
    world = World()
    for number in range(5):
        world.connect(f"user-{number}")
    first = await world("GET", limit=3)
    rest = await world("GET", limit=3, after=first.next)
    names = [item.principal for page in (first, rest) for item in page.items]
    assert names == [f"User:user-{number}" for number in range(5)]
    assert rest.next is None


async def test_deleting_a_session_ends_it_and_records_who_did() -> None:
    world = World()
    alice, bob = world.connect("alice"), world.connect("bob")
    assert await world("DELETE", alice.id) is None
    assert (alice.closing, bob.closing) == ("ended by User:admin", "")
    world.sessions.remove(alice)
    with pytest.raises(Problem) as refused:
        await world("DELETE", alice.id)
    assert refused.value.status == 404


def test_session_routes_need_describe_to_list_and_alter_to_end() -> None:
    rows = World().rows
    assert rows["GET"].permission == Permission(Operation.DESCRIBE)
    assert rows["DELETE"].permission == Permission(Operation.ALTER)
    assert rows["DELETE"].named_target({"id": "7"}) == "session:7"
