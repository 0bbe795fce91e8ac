"""A user without any right asks for as much as one request may name, and nobody else waits for it.

Counted are turns, not seconds: how many requests of another client are answered before the long one is.
"""

from __future__ import annotations

import select

import pytest

from benches.harness.wide_requests import wide_request, wide_requests
from rivven.protocol.api import APIS, ApiKey
from rivven.protocol.messages import REQUESTS as DECLARED
from rivven.protocol.schema import fields_of
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account, Connection
from tests.shipped.trail import events

pytestmark = pytest.mark.slow

ELEMENTS = 10_000
LONG_ELEMENTS = 50_000
"""Turns are slices of time, so the cheapest request must have enough of them on a fast machine too."""
CREATED = 3_000
ANSWERS_BETWEEN_MIN = 20
LINES_MAX = 1_000
WIDE = {
    ApiKey.PRODUCE,
    ApiKey.FETCH,
    ApiKey.LIST_OFFSETS,
    ApiKey.METADATA,
    ApiKey.OFFSET_FETCH,
    ApiKey.FIND_COORDINATOR,
    ApiKey.DESCRIBE_GROUPS,
    ApiKey.CREATE_TOPICS,
    ApiKey.DELETE_TOPICS,
    ApiKey.DESCRIBE_CONFIGS,
}
IN_CI = (ApiKey.FETCH,)
REQUESTS = [
    pytest.param(key, name, id=key.name, marks=[pytest.mark.nightly] * (key not in IN_CI))
    for key, name, _, _ in wide_requests(0)
    if key in WIDE and name != "forgotten_topics_data"
]


def filled(key: ApiKey, name: str, elements: int) -> tuple[int, object]:
    """The newest version, and its request with so many elements in the list `name`."""
    version = APIS[key].max
    [field] = [field for field in fields_of(DECLARED[key], version) if field.name == name]
    return version, wide_request(key, field, version, elements)


def answered_between(other: Client, wide: Client) -> int:
    """Requests of one client that are answered while another waits for its answer."""
    count = 0
    while not select.select([wide.sock], [], [], 0)[0]:
        other.metadata()
        count += 1
    return count


@pytest.mark.parametrize(("key", "name"), REQUESTS)
def test_other_clients_are_served_while_a_huge_request_is_processed(
    key: ApiKey, name: str, plain: Connection, user: Account, admin: Client
) -> None:
    version, request = filled(key, name, LONG_ELEMENTS)
    with Client(plain.as_user(user)) as wide:
        correlation = wide.send(key, version, request)
        assert answered_between(admin, wide) >= ANSWERS_BETWEEN_MIN
        wide.receive(key, version, correlation, timeout=120)


@pytest.mark.nightly
def test_huge_request_of_an_administrator_does_not_block_other_clients(
    plain: Connection, admin: Client
) -> None:
    version, request = filled(ApiKey.CREATE_TOPICS, "topics", CREATED)
    request.validate_only = True
    with Client(plain) as wide:
        correlation = wide.send(ApiKey.CREATE_TOPICS, version, request)
        assert answered_between(admin, wide) >= ANSWERS_BETWEEN_MIN
        answer = wide.receive(ApiKey.CREATE_TOPICS, version, correlation, timeout=120)
    assert len(answer.topics) == CREATED and not any(topic.error_code for topic in answer.topics)


def test_flood_of_denied_invented_topic_names_neither_fills_the_audit_trail_nor_drops_other_events(
    broker: ShippedBroker, plain: Connection, admin: Client
) -> None:
    greedy, modest = admin.create_user(), admin.create_user()
    version, request = filled(ApiKey.METADATA, "topics", ELEMENTS)
    with Client(plain.as_user(greedy)) as wide, Client(plain.as_user(modest)) as other:
        correlation = wide.send(ApiKey.METADATA, version, request)
        other.metadata("not-mine")
        answer = wide.receive(ApiKey.METADATA, version, correlation, timeout=120)
        assert len(answer.topics) == len(request.topics)
    admin.create_user()  # recorded before it is answered, and everything before it too
    recorded = events(broker)
    denied = {
        account.user: [
            event["resource"]
            for event in recorded
            if event["principal"] == f"user:{account.user}" and event["result"] == "denied"
        ]
        for account in (greedy, modest)
    }
    assert 0 < len(denied[greedy.user]) < LINES_MAX
    assert denied[modest.user] == ["topic:not-mine"]
    assert not [event for event in recorded if event["action"] == "gap"]
