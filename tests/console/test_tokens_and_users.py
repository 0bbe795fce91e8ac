"""In Chromium: a token opens a production listener, its denials get true advice, and people retire."""

import json
from contextlib import contextmanager

import pytest
from confluent_kafka import KafkaError, Producer

from tests.conformance.client import Client, fresh
from tests.conformance.web import web_of
from tests.console.pages import Console
from tests.console.visitor import Visitor
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.connection import Account
from tests.shipped.registry import user_with
from tests.shipped.tenants import rivven_as

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

ONLY_SCRAM = {
    "listeners": [
        {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl", "sasl": ["SCRAM-SHA-256"]}
    ],
    "auth": {"scram": {"iterations": 4096}},
}
PASSWORD = " Spaces at both ends, 42! "


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("tokens"), extra=ONLY_SCRAM).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@contextmanager
def opened(broker, directory):
    with Console(directory, broker.pki.certificate) as browser:
        browser.open(f"{broker.admin_url()}/console")
        browser.sees("Log in")
        browser.log_in(broker.admin)
        yield browser
        assert not browser.errors


@pytest.fixture(scope="module")
def console(broker, tmp_path_factory):
    with opened(broker, tmp_path_factory.mktemp("chromium")) as browser:
        yield browser


def produce(broker, account, topic):
    """The error of one message from librdkafka, or None."""
    errors = []
    producer = Producer(broker.connection(account=account).librdkafka())
    producer.produce(topic, b"one", on_delivery=lambda error, _: errors.append(error and error.code()))
    assert producer.flush(60) == 0
    return errors[0]


def new_token(console, **values):
    console.go("tokens")
    console.click("New token")
    console.submit("Create", **values)
    return console.token()


def login_of(shown):
    return Account(shown["SCRAM user"], shown["SCRAM password"])


def test_new_and_rotated_token_open_a_listener_that_offers_only_scram(console, broker, kafka):
    topic = kafka.create_topic()
    first = new_token(console, name="checkout")
    assert produce(broker, login_of(first), topic) is None
    console.click("Rotate", row="checkout")
    console.submit("Rotate")
    console.sees("A Kafka client logs in by SCRAM", "The bearer token for the Admin API")
    assert console.fits()
    second = console.token()
    assert second["SCRAM password"] != first["SCRAM password"]
    assert produce(broker, login_of(second), topic) is None
    assert web_of(broker).with_token(second["Token"]).get("/v1/whoami").status == 200


def why_from_the_list(console, _broker, topic):
    console.go("denials")
    console.click("Why?", row=f"describetopic:{topic}")


def why_from_the_audit_page(console, broker, topic):
    trail.wait_for(broker, lambda event: (event["resource"], event["result"]) == (f"topic:{topic}", "denied"))
    console.go(f"audit?result=denied&text={topic}")
    row = f"topic:{topic}denied"
    times = zip(console.texts("tbody button"), console.texts("tbody tr"), strict=True)
    console.click(next(time for time, text in times if row in text), row=row)
    console.click("Why?")


@pytest.mark.parametrize("ask_why", [why_from_the_list, why_from_the_audit_page])
def test_why_denied_advises_only_grants_that_the_scope_covers(console, broker, kafka, ask_why):
    covered, outside = kafka.create_topic(), kafka.create_topic()
    owner = user_with(broker, {"group:other": ["describe"]})
    scope = f"topic:{covered}:produce"
    login = login_of(new_token(console, name=fresh(), owner=owner.user, scope=scope))
    for topic in covered, outside:
        assert produce(broker, login, topic) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    reason = f"outside the scope of the token ({scope})"
    assert f"scope: {reason}" in rivven_as(broker, None, "authz", "denials", check=True).stdout
    console.go("denials")
    [row] = [text for text in console.texts("tbody tr") if f"topic:{outside}" in text]
    assert f"scope: {reason}" in row and "rivven acl" not in row

    ask_why(console, broker, outside)
    console.sees(f"may not DESCRIBE on topic:{outside}")
    [card] = console.texts(".card")
    assert reason in card and "Add this ACL" not in card and "rivven " not in card

    ask_why(console, broker, covered)
    console.sees(f"may not WRITE on topic:{covered}")
    [to_consume] = [text for text in console.texts(".card") if "may not READ" in text]
    assert reason in to_consume and "Add this ACL" not in to_consume
    console.click("Add this ACL")
    console.submit("Add ACL")
    assert produce(broker, login, covered) is None


def test_token_cannot_ask_what_another_scope_would_allow_it(console, broker):
    owner = user_with(broker, {"topic:*": ["consume"]})
    shown = new_token(console, name=fresh(), owner=owner.user, scope="topic:a:consume")
    web = web_of(broker).with_token(shown["Token"])
    question = "/v1/authz/explain?action=consume&resource=topic:b&scope="
    assert web.get(f"{question}topic:a:consume").json["allowed"] is False
    assert web.get(f"{question}topic:b:consume").status == 403


def test_forms_trim_names_but_no_password(console, broker):
    console.go("users")
    console.click("New user")
    console.submit("Create", name=" shop ", password=PASSWORD)
    assert web_of(broker).as_user(Account("shop", PASSWORD)).get("/v1/whoami").status == 200
    web = web_of(broker).with_token(new_token(console, name="till ", owner="shop ")["Token"])
    [token] = [each for each in web_of(broker).get("/v1/tokens").json["items"] if each["name"] == "till"]
    assert token["owner"] == "User:shop"
    console.go("users")
    console.click("Delete", row="shop")
    console.submit("Delete")
    assert web.get("/v1/whoami").status == 401

    # A name that a link has filled in is asked about as it is.
    console.go("denials?action=join&resource=group:night%20")
    assert all(title.endswith("on group:night ") for title in console.texts(".card h2") or [""])


def test_token_form_shows_how_a_scope_is_written(console):
    console.go("tokens")
    console.click("New token")
    console.enter(name="mistyped", scope="topic:orders")
    console.click("Create")
    console.sees("as in topic:orders:produce")
    console.click("Cancel")


def test_audit_list_tells_a_grant_from_the_creation_of_its_role(console, broker):
    admin = Visitor(web_of(broker))
    admin.do("POST", "/v1/roles", name="clerk", permissions=[{"resource": "topic:a", "actions": ["consume"]}])
    admin.do("POST", "/v1/roles/clerk/members", members=["group:night"])
    admin.do("DELETE", "/v1/roles/clerk/members/group:night")
    trail.wait_for(broker, lambda event: "taken_from" in json.dumps(event))
    console.go("audit?text=clerk")
    console.sees("role:clerk grant to group:night", "role:clerk revoke from group:night")


def test_console_asks_before_people_retire_themselves_and_then_lets_them(tmp_path):
    with ShippedBroker(tmp_path / "broker", extra=ONLY_SCRAM) as broker, opened(broker, tmp_path) as console:
        first, heir = web_of(broker), Account("heir", PASSWORD)
        second = first.as_user(heir)
        assert first.post("/v1/users", {"name": heir.user, "password": PASSWORD}).status == 201
        assert first.post("/v1/roles/admin/members", {"members": ["user:heir"]}).status < 300
        console.go("users")
        console.click("Edit", row="super user")
        console.click("May log in")
        console.click("Save")
        console.sees("Disable yourself?", "If no other administrator is left")
        console.click("Cancel")
        console.loses("Disable yourself?")
        assert first.get("/v1/whoami").status == 200
        console.until("!document.querySelector('dialog form').ariaBusy")
        console.click("Save")
        console.click("Disable myself")
        console.sees("Your session has ended")
        assert first.get("/v1/whoami").status == 401

        assert second.ask("PATCH", f"/v1/users/{broker.admin.user}", {"enabled": True}).status == 200
        console.user = ""
        console.log_in(broker.admin)
        console.go("users")
        console.click("Delete", row="heir")
        console.sees("Delete heir?")
        assert "your own user" not in console.text()
        console.click("Cancel")
        console.click("Delete", row="super user")
        console.sees("Delete yourself?", "If no other administrator is left")
        console.click("Delete myself")
        broker.until(lambda: [each["name"] for each in second.get("/v1/users").json["items"]] == ["heir"])
