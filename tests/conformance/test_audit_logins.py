"""A real broker counts repeated HTTP logins, behind a trusted proxy and on new connections."""

import http.client
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from urllib.parse import urlsplit

import pytest

from tests.conformance.web import web_of
from tests.features.tenants.trails import own_events
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.pki import https_context
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

PROXY, CLIENTS = "127.0.0.1", ("192.0.2.1", "192.0.2.2")
DIRECT = "127.0.1.7"
"""A source address that is no trusted proxy."""

ROUTES = {
    "cache": ("PUT", "/v1/caches/carts/ann", 204),
    "store": ("POST", "/rest/topics/orders/records", 200),
    "read": ("GET", "/rest/topics/orders/records", 200),
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    broker = ShippedBroker(
        tmp_path_factory.mktemp("logins"), settings={"connection.failed.authentication.delay.ms": 0}
    )
    broker.change(admin={"bind": "127.0.0.1:0", "trusted_proxies": [PROXY]}, rest={"bind": "127.0.0.1:0"})
    with broker.unharmed():
        with admin_of(broker) as admin:
            admin.create_cache("carts", timedelta(hours=1), partitions=1)
            admin.create_topic("orders", partitions=1)
        yield broker


def new_token(api, name):
    made = api.post("/v1/tokens", {"name": name})
    return made["info"]["id"], made["token"]


def connect(broker, source):
    port, context = urlsplit(broker.admin_url()).port, https_context(broker.pki.ca)
    return closing(
        http.client.HTTPSConnection(
            "localhost", port, timeout=60, source_address=(source, 0), context=context
        )
    )


def send(connection, route, token, client=None):
    method, path, status = ROUTES[route]
    forwarded = {"X-Forwarded-For": client} if client else {}
    content = None if method == "GET" else b"tea"
    connection.request(method, path, content, {"Authorization": f"Bearer {token}", **forwarded})
    answer = connection.getresponse()
    body = answer.read()
    assert answer.status == status, body


def logins(events, token_id, address):
    """Returns how many logins were written singly, and how many were counted."""
    lines = [
        event["details"]
        for event in events
        if (event["action"], event["client_ip"]) == ("login", address)
        and event.get("details", {}).get("token_id") == token_id
    ]
    assert len(lines) <= 4, "the first, and a count for a report, for a stop, and if an hour has ended"
    return sum("count" not in line for line in lines), sum(line.get("count", 0) for line in lines)


@pytest.mark.parametrize("route", ROUTES)
def test_proxied_requests_and_new_connections_are_counted_for_each_address(broker, route):
    token_id, token = new_token(api_of(broker), route)
    with connect(broker, PROXY) as connection:
        for client in CLIENTS * 25:
            send(connection, route, token, client)
    for _ in range(10):
        with connect(broker, DIRECT) as connection:
            send(connection, route, token)
    trail.wait_for(broker, lambda event: event.get("details") == {"token_id": token_id}, 3)
    with admin_of(broker) as admin:
        report = admin.audit_report()
    assert [row["state"] for row in report["tokens"] if token_id in row["name"]] == ["used"]
    found = [logins(trail.events(broker), token_id, address) for address in (*CLIENTS, DIRECT)]
    assert found == [(1, 24), (1, 24), (1, 9)]


def test_first_login_on_each_port_is_written(broker):
    token_id, token = new_token(api_of(broker), "ports")
    caller = web_of(broker).with_token(token)
    own_port = replace(caller, url=f"https://{broker.ready['rest']}")
    for _ in range(2):
        assert caller.post("/rest/topics/orders/records", b"tea").status == 200
        assert own_port.post("/topics/orders/records", b"tea").status == 200
    firsts = trail.wait_for(broker, lambda event: event.get("details") == {"token_id": token_id}, 2)
    assert [event["listener"] for event in firsts] == ["admin", "rest"]


def test_every_failed_login_is_still_written(broker):
    stranger = web_of(broker).with_token("wrong")
    for _ in range(3):
        assert stranger.get("/v1/whoami").status == 401
    failures = trail.wait_for(
        broker, lambda event: (event["action"], event["result"]) == ("login", "failure"), 3
    )
    assert not any("details" in event for event in failures)


def test_counts_reach_a_tenants_trail_and_the_operators_for_a_report_and_at_a_stop(broker):
    acme = make_tenant(broker, "acme")
    with acme.admin() as admin:
        admin.create_cache("carts", timedelta(hours=1), partitions=1)
    token_id, token = new_token(acme.api(), "theirs")
    root_id, root_token = new_token(api_of(broker), "ours")
    with connect(broker, PROXY) as connection:
        for _ in range(5):
            send(connection, "cache", token, CLIENTS[0])
    with acme.admin(None) as admin:
        admin.audit_report()
    assert logins(own_events(acme), token_id, CLIENTS[0]) == (1, 4)

    with connect(broker, PROXY) as connection:
        for each in (token, root_token) * 3:
            send(connection, "cache", each, CLIENTS[0])
    broker.restart()
    assert logins(own_events(acme), token_id, CLIENTS[0]) == (1, 7)
    assert logins(trail.events(broker), token_id, CLIENTS[0]) == (1, 7)
    assert logins(trail.events(broker), root_id, CLIENTS[0]) == (1, 2)
    assert root_id not in str(own_events(acme))
