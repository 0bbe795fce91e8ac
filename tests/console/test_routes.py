"""The console of the shipped broker, without a browser: sessions, rights, audit, and finding messages."""

from __future__ import annotations

import hashlib
import http.client
import json
import re
import time
from base64 import b64decode
from contextlib import closing
from dataclasses import replace

import pytest
from confluent_kafka import Consumer, Producer
from kafka.partitioner.default import murmur2

from rivven.config.admin import AdminConfig
from rivven.records.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD
from rivven.telemetry.usage_history import STEP_MS
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, batch, fresh, now_ms, read_all
from tests.conformance.streaming import Thread, part
from tests.conformance.web import Web, web_of
from tests.console.visitor import Visitor
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.dev import DevBroker
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def broker(tmp_path_factory, authority):
    made = ShippedBroker(tmp_path_factory.mktemp("console"))
    tls = {"cert_path": str(made.pki.certificate), "key_path": str(made.pki.key)}
    made.change(
        admin={"bind": "127.0.0.1:0", "tls": tls | {"client_auth": "optional", "ca_path": str(authority.ca)}},
        auth={"mtls_mapping": {"type": "common_name"}},
    )
    with made.unharmed():
        yield made


@pytest.fixture(scope="module")
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture(scope="module")
def admin(broker):
    return Visitor(web_of(broker))


@pytest.fixture
def guest(broker, kafka):
    """A user without rights."""
    account = kafka.create_user()
    visitor = Visitor(web_of(broker).as_user(account))
    visitor.name = account.user
    return visitor


def audited(broker, **fields):
    return trail.wait_for(broker, lambda event: fields.items() <= event.items())


def test_console_pages_need_no_login_and_have_a_strict_content_security_policy(broker):
    web = web_of(broker).as_nobody()
    assert web.get("/console").headers["location"] == "/console/"
    policy = web.get("/console/").headers["content-security-policy"]
    assert policy.startswith("default-src 'none'; script-src 'self';") and "unsafe" not in policy
    for path in ("/console/../logins.py", "/console/%2e%2e/logins.py", "/consoles", "/console/pages"):
        assert web.get(path).status == 404


def test_session_cookie_is_valid_only_under_console_and_only_with_the_csrf_token(broker, admin, guest):
    attributes = admin.login.headers["set-cookie"].split("; ")[1:]
    assert attributes == ["Path=/console", "HttpOnly", "SameSite=Strict", "Secure"]
    assert admin.web.get("/console/api/v1/users").status == 200
    assert admin.web.get("/v1/users").status == 401
    assert admin.web.post("/console/api/v1/keys/shred", {"topic": "any"}).status == 404
    assert web_of(broker).get("/console/api/v1/users").status == 401
    for headers, status in [
        (admin.cookie, 403),
        (admin.cookie | guest.token, 403),
        (admin.cookie | {"X-CSRF-Token": "é"}, 403),
        (admin.cookie | admin.token | {"Origin": "https://localhost:1"}, 403),
        (admin.token, 401),
    ]:
        web = replace(admin.web, headers=headers)
        assert web.post("/console/api/v1/users", {"name": "forged"}).status == status
        assert web.get("/console/api/me").status == web.ask("DELETE", "/console/session").status == status
    assert admin.ask("GET", "/v1/users/forged").status == 404


def test_wrong_console_password_is_audited_and_opens_no_browser_login_dialog(broker):
    answer = web_of(broker).as_user(Account("admin", "wrong")).post("/console/session", None)
    assert answer.status == 401 and not {"set-cookie", "www-authenticate"} & answer.headers.keys()
    audited(broker, action="login", result="failure", listener="admin")


@pytest.mark.parametrize(
    ("method", "route", "body"),
    [
        ("PUT", "/v1/users/{user}/password", {}),
        ("PATCH", "/v1/users/{user}", {"enabled": False}),
        ("DELETE", "/v1/users/{user}", {}),
        ("DELETE", "/v1/sessions/{session}", {}),
        ("DELETE", "/console/session", {}),
    ],
)
def test_ended_console_session_gets_401_and_is_audited(broker, guest, method, route, body):
    session = guest.get("/me")["session"]
    web = web_of(broker) if route.startswith("/v1") else guest.web
    assert web.ask(method, route.format(user=guest.name, session=session), body).status < 300
    assert guest.ask("GET", "/me").status == 401
    audited(broker, action="end", resource=f"session:{session}")


@pytest.mark.nightly
def test_console_charts_include_metrics_from_before_the_console_was_first_opened(tmp_path):
    with ShippedBroker(tmp_path).unharmed() as broker, Client(broker.connection()) as client:
        client.produced(client.create_topic(), *[b"x"] * 100)
        steps_later = (now_ms() // STEP_MS + 2) * STEP_MS
        broker.until(lambda: now_ms() > steps_later, 90)
        rates = Visitor(web_of(broker)).get("/history")["charts"]["produced_records"]
    assert rates[0] is None and rates[-1] == 0 and max(filter(None, rates)) >= 100 / 30


def test_removing_a_user_from_a_group_ends_the_console_session(broker, admin):
    password = admin.do("POST", "/v1/users", name="erin", groups=["staff"])["password"]
    visitor = Visitor(web_of(broker).as_user(Account("erin", password)))
    admin.do("PATCH", "/v1/users/erin", remove_groups=["staff"])
    assert visitor.ask("GET", "/me").status == 401


def test_console_login_by_token_keeps_its_scope_and_ends_with_its_revocation(broker, kafka, admin):
    inside, outside = kafka.create_topic(), kafka.create_topic()
    made = admin.do("POST", "/v1/tokens", name="narrow", scope=[f"topic:{inside}:consume"])
    visitor = Visitor(web_of(broker).with_token(made["token"]))
    assert [topic["name"] for topic in visitor.get("/topics")["items"]] == [inside]
    assert visitor.ask("DELETE", f"/topics/{outside}").status == 403
    assert visitor.ask("POST", "/v1/tokens", name="wider").status == 403
    admin.do("DELETE", f"/v1/tokens/{made['info']['id']}")
    assert visitor.ask("GET", "/me").status == 401


def test_console_session_by_certificate_requires_the_certificate_and_ends_with_it(broker, authority):
    files = authority.issue("carol")
    visitor = Visitor(web_of(broker).with_certificate(files))
    assert visitor.get("/me")["principal"] == "user:carol"
    assert visitor.web.as_nobody().get("/console/api/me").status == 401
    revocation = {"kind": "certificate-fingerprint", "value": hashlib.sha256(files.der).hexdigest()}
    assert web_of(broker).post("/v1/revocations", revocation).status == 201
    assert visitor.ask("GET", "/me").status == 401


def test_console_user_without_rights_sees_and_changes_nothing(kafka, admin, guest):
    topic, group = kafka.create_topic(), fresh()
    assert kafka.commit(group, topic, 0) == 0
    rule = {
        "principal": f"user:{guest.name}",
        "resource": "topic:*",
        "action": "admin",
        "permission": "allow",
    }
    admin.do("POST", "/acls", **rule | {"principal": "user:other"})
    for route in ("/topics", "/partitions", "/groups"):
        assert guest.get(route)["total"] == 0 < admin.get(route)["total"]
    for name in (topic, "missing"):
        for method, route, values in [
            ("GET", f"/topics/{name}", {}),
            ("GET", "/partitions", {"topic": name}),
            ("POST", "/topics", {"name": name, "partitions": 1}),
            ("POST", f"/topics/{name}/search", {}),
            ("PATCH", f"/topics/{name}", {"name": "retention.ms", "value": "1"}),
            ("POST", f"/topics/{name}/messages", {"value": {"text": "v"}}),
            ("GET", f"/topics/{name}/messages/plan", {"to": "latest"}),
            ("GET", f"/topics/{name}/settings/plan", {"name": "retention.ms", "value": "1"}),
            ("GET", f"/topics/{name}/deletion/plan", {}),
            ("DELETE", f"/topics/{name}/messages", {"offsets": {0: 0}}),
            ("PUT", f"/topics/{name}/partitions", {"partitions": 2}),
            ("DELETE", "/group", {"group": group}),
            ("DELETE", f"/topics/{name}", {}),
            ("GET", "/group", {"group": group}),
            ("GET", "/group/plan", {"group": group, "topic": name, "to": "latest"}),
            ("PUT", "/group/offsets", {"group": group, "topic": name, "offsets": {0: 0}}),
        ]:
            assert guest.ask(method, route, **values).status == 403, route
    for route in (
        "/acls",
        "/audit",
        "/audit/verification",
        "/expiries",
        "/sessions",
        "/v1/users",
        "/v1/keys",
    ):
        assert guest.ask("GET", route, node=1).status == 403, route
    assert guest.ask("POST", "/acls", **rule).status == 403
    assert guest.ask("DELETE", "/acls", rule=admin.get("/acls")["items"][0]["rule"]).status == 403
    assert guest.ask("DELETE", f"/sessions/{admin.get('/me')['session']}", node=1).status == 403


def test_reading_messages_in_the_console_needs_read_and_is_audited(broker, kafka, guest):
    topic = kafka.create_topic()
    kafka.produced(topic, b"confidential")
    kafka.allow(guest.name, Operation.DESCRIBE, ResourceType.TOPIC, topic)
    described = guest.get(f"/topics/{topic}")
    assert (described["end"], described["bytes"], described["settings"]) == (1, None, None)
    assert guest.ask("POST", f"/topics/{topic}/search").status == 403
    kafka.allow(guest.name, Operation.READ, ResourceType.TOPIC, topic)
    assert guest.found(topic, text="confidential") == [(0, 0)]
    for result in ("denied", "allowed"):
        event = audited(broker, principal=f"user:{guest.name}", action="consume", result=result)[0]
        assert (event["resource"], event["details"]["client_id"]) == (f"topic:{topic}", "rivven-console")
    assert b"confidential" not in trail.log_of(broker).read_bytes()


def test_reading_messages_in_the_console_is_charged_to_the_quota(broker, kafka, guest):
    topic, web = kafka.create_topic(), web_of(broker)
    kafka.produced(topic, bytes(100_000))
    kafka.allow(guest.name, Operation.READ, ResourceType.TOPIC, topic)
    quota = {"entity": {"user": guest.name}, "values": {"consumer_byte_rate": 1000}}
    assert web.post("/v1/quotas", quota).status < 300
    throttled = re.compile(rb'throttle\w+\{quota="consumer_byte_rate"\} [1-9]')
    assert not throttled.search(web.get("/metrics").text)
    assert guest.found(topic) == [(0, 0)]
    assert throttled.search(web.get("/metrics").text)


def test_console_change_is_audited_like_the_same_change_over_kafka(broker, kafka, admin):
    ours, theirs = fresh(), kafka.create_topic()
    admin.do("POST", "/topics", name=ours, partitions=1)
    first, second = (
        [
            (event["principal"], event["action"], event["result"], event["details"].keys())
            for event in audited(broker, event_type="topic_create", resource=f"topic:{name}")
        ]
        for name in (ours, theirs)
    )
    assert first == second and len(first) == 2


def test_console_lists_are_paginated(kafka, admin):
    names = [kafka.create_topic(f"Paged-{number}") for number in range(3)]
    first = admin.get("/topics", text="paged-", limit=2)
    second = admin.get("/topics", text="paged-", limit=2, after=first["next"])
    assert [topic["name"] for topic in first["items"] + second["items"]] == names
    assert (first["total"], second["next"]) == (3, None)


@pytest.mark.parametrize("newest_first", [True, False])
def test_console_search_returns_each_message_once_in_timestamp_order(kafka, admin, newest_first):
    topic, began = kafka.create_topic(partitions=3), now_ms()
    for block, codec in enumerate((NONE, GZIP, SNAPPY, LZ4, ZSTD)):
        for partition in range(3):
            numbers = range(30 * block + partition, 30 * block + 30, 3)
            keys, times = [b"k%d" % (n % 11) for n in numbers], [began + n for n in numbers]
            values = [b"Value %d." % n for n in numbers]
            kafka.produced(topic, *values, partition=partition, keys=keys, timestamps=times, codec=codec)
    for wanted, numbers in [
        ({}, range(150)),
        ({"key": "k1"}, range(1, 150, 11)),
        ({"text": "vALUE 14"}, [14, *range(140, 150)]),
        ({"partition": 1, "offset": 45}, range(136, 150, 3)),
        ({"time_ms": began + 131}, range(131, 150)),
        ({"time_ms": began + 150}, []),
        ({"since": {0: 50, 1: 49, 2: 50}}, [148]),
    ]:
        expected = [(n % 3, n // 3) for n in sorted(numbers, reverse=newest_first)]
        assert admin.found(topic, newest_first=newest_first, limit=13, **wanted) == expected, wanted


def test_console_shows_only_committed_messages_of_transactions(broker, kafka, admin):
    topic = kafka.create_topic()
    producer = Producer(broker.connection().librdkafka(transactional_id=fresh()))
    producer.init_transactions(60)
    for end in (producer.commit_transaction, producer.abort_transaction, producer.commit_transaction, None):
        producer.begin_transaction()
        for _ in range(2):
            producer.produce(topic, b"v")
            assert producer.flush(60) == 0
        if end:
            end(60)
    committed = [(0, 0), (0, 1), (0, 6), (0, 7)]
    for limit in (1, 50):
        assert admin.found(topic, newest_first=False, limit=limit) == committed
        assert admin.found(topic, limit=limit) == committed[::-1]
    producer.abort_transaction(60)


def test_console_search_truncates_large_messages_and_misses_none(kafka, admin):
    topic = kafka.create_topic()
    for size in (10, 900_000, 10, 10, 300_000, 300_000, 900_000, 10):
        kafka.produced(topic, b"x" * size)
    (page,) = admin.pages(topic)
    assert [item["offset"] for item in page["items"]] == list(range(7, -1, -1))
    assert len(json.dumps(page)) < 5_000
    (page,) = admin.pages(topic, left={0: [1, 2]}, whole=True)
    assert b64decode(page["items"][0]["value"]["data"]) == b"x" * 900_000


def test_console_search_pauses_after_a_bounded_amount_of_decompression(kafka, admin):
    topic = kafka.create_topic()
    kafka.produced(topic, b"needle")
    for _ in range(5):
        kafka.produced(topic, bytes(9 << 20), codec=ZSTD)
    first, *_, last = admin.pages(topic, text="needle")
    assert first["paused_at"] == 0 and not first["items"] and first["searched"] <= 4
    assert [item["offset"] for item in last["items"]] == [0]


def test_console_search_reaches_the_last_partition_despite_large_earlier_ones(kafka, admin):
    topic, began = kafka.create_topic(partitions=5), now_ms()
    large = batch(bytes(9 << 20), codec=ZSTD, timestamps=[began])
    for partition in [0, 1, 2, 3] * 2:
        assert kafka.produce(topic, large, partition=partition).error_code == 0
    kafka.produced(topic, b"needle", partition=4, timestamps=[began + 1])
    assert next(admin.pages(topic, limit=1))["items"][0]["partition"] == 4
    pages = admin.pages(topic, text="needle")
    assert next(pages)["paused_at"] == next(pages)["items"][0]["partition"] == 4


def test_console_api_shows_group_lag_and_resets_offsets(broker, kafka, admin, guest):
    topic, group, began = kafka.create_topic(), "..", now_ms()
    kafka.produced(topic, *[b"v"] * 10, timestamps=range(began, began + 10))
    assert kafka.commit(group, topic, 4) == 0
    assert [each["lag"] for each in admin.get("/groups", text=group)["items"]] == [6]
    for to, value, offset in [
        ("earliest", 0, 0),
        ("latest", 0, 10),
        ("offset", 99, 10),
        ("shift", -3, 1),
        ("time", began + 7, 7),
        ("time", began + 99, 10),
    ]:
        plan = admin.get("/group/plan", group=group, topic=topic, to=to, value=value)
        counts = {"skips": max(0, offset - 4), "repeats": max(0, 4 - offset)}
        assert plan["items"] == [{"partition": 0, "from": 4, "to": offset, **counts}]
        assert plan["effects"][-1]["records"] == abs(offset - 4)
    assert admin.ask("GET", "/group/plan", group=group, topic=topic, to="latest", partition=1).status == 404
    kafka.allow(guest.name, Operation.READ, ResourceType.GROUP, group)
    assert guest.get("/group", group=group)["topics"] == []
    assert guest.ask("PUT", "/group/offsets", group=group, topic=topic, offsets={0: 7}).status == 403
    kafka.allow(guest.name, Operation.READ, ResourceType.TOPIC, topic)
    guest.do("PUT", "/group/offsets", group=group, topic=topic, offsets={0: 7})
    assert kafka.committed(group, topic).committed_offset == 7
    audited(broker, event_type="group_change", principal=f"user:{guest.name}", result="success")


def test_console_api_shows_and_resets_a_group_of_the_new_consumer_protocol(broker, kafka, admin, guest):
    topic, group = kafka.create_topic(), fresh()
    reset = {"group": group, "topic": topic, "offsets": {0: 0}}
    kafka.produced(topic, b"a", b"b")
    kafka.allow(guest.name, Operation.DESCRIBE, ResourceType.GROUP, group)
    admin.do("PUT", "/group/offsets", **reset)
    settings = broker.connection().librdkafka(
        group_id=group, group_protocol="consumer", client_id="new", enable_auto_commit=False
    )
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe([topic])
        consumer.commit(consumer.poll(60), asynchronous=False)
        seen = admin.get("/group", group=group)
        assert (seen["type"], seen["lag"], seen["members"][0]["client_id"]) == ("Consumer", 1, "new")
        assert seen["items"][0]["member"] == seen["members"][0]
        assert guest.get("/group", group=group)["members"] == []
        assert admin.ask("PUT", "/group/offsets", **reset).status == 409
    while admin.get("/group", group=group)["state"] != "Empty":
        time.sleep(0.05)
    admin.do("PUT", "/group/offsets", **reset)
    assert admin.get("/groups", text=group)["items"][0]["lag"] == 2


def test_console_api_refuses_invalid_input_with_the_right_status(kafka, admin):
    topic = kafka.create_topic()
    search, rule = (
        f"/topics/{topic}/search",
        {"resource": "topic:a", "action": "produce", "permission": "deny"},
    )
    messages = f"/topics/{topic}/messages"
    assert kafka.commit(fresh(), topic, 0) == 0
    admin.do("POST", "/acls", principal="user:x", **rule)
    stored = admin.get("/acls")["items"][0]["rule"]
    for method, route, values, status in [
        ("POST", search, {"partition": 1}, 404),
        ("POST", search, {"left": {7: [0, 1]}}, 404),
        ("POST", search, {"offset": 2**63}, 422),
        ("POST", search, {"field": "= 1"}, 422),
        ("POST", messages, {}, 422),
        ("POST", messages, {"value": None, "partition": 1}, 404),
        ("POST", messages, {"value": {"text": "\ud800"}}, 422),
        ("POST", messages, {"value": {"text": "abc", "format": "hex"}}, 422),
        ("POST", messages, {"value": {"text": "{}", "format": "schema"}}, 404),
        ("POST", messages, {"value": None, "key": {"text": "k" * 70_000}}, 422),
        ("POST", "/topics/__consumer_offsets/messages", {"value": None}, 422),
        ("DELETE", messages, {"offsets": {1: 0}}, 404),
        ("DELETE", messages, {"offsets": {0: 1}}, 422),
        ("GET", f"{messages}/plan", {"to": "latest", "partition": 1}, 404),
        ("GET", "/topics", {"sort": "bytes", "after": "x"}, 422),
        ("DELETE", "/group", {"group": "missing"}, 404),
        ("POST", search, {"text": "\ud800"}, 422),
        ("POST", "/topics", {"name": "<b>", "partitions": 1}, 422),
        ("PATCH", f"/topics/{topic}", {"name": "retention.ms", "value": "soon"}, 422),
        ("POST", "/acls", rule | {"principal": "nobody"}, 422),
        ("DELETE", "/acls", {"rule": stored | {"host": "\ud800"}}, 422),
        ("GET", "/group", {"group": "missing"}, 404),
        ("GET", "/audit", {"node": 1, "after": "x"}, 422),
        ("GET", "/audit", {"node": 9}, 503),
    ]:
        assert admin.ask(method, route, **values).status == status, values


def test_console_audit_verification_finds_a_changed_line(broker, admin):
    assert admin.get("/audit/verification", node=1)["findings"] == []
    with trail.log_of(broker).open("r+b", buffering=0) as file:
        position = file.read().index(b"user:admin")
        for name, findings in ((b"user:nimda", 1), (b"user:admin", 0)):
            file.seek(position)
            file.write(name)
            assert len(admin.get("/audit/verification", node=1)["findings"]) == findings


@pytest.mark.slow
@pytest.mark.no_fork
def test_development_server_prints_the_console_url_and_imports_the_console_lazily(tmp_path):
    dev = DevBroker(tmp_path)
    dev.server_environment["PYTHONPROFILEIMPORTTIME"] = "1"
    with dev:
        url, user, key = re.search(r"Console: (\S+) \(log in as (\w+), with (\S+)", dev.printed()).groups()
        web = Web(url, tmp_path / "data/dev/ca.crt").as_user(Account(user, dev.client_settings()[key]))
        assert web.get("/v1/whoami").status == 200
        assert "rivven.http.console" not in dev.printed()
        assert Visitor(web).get("/me")["principal"] == "user:admin"
        assert "rivven.http.console" in dev.printed()


def test_console_on_a_non_loopback_address_is_served_only_when_enabled():
    assert AdminConfig().serves_console
    assert not AdminConfig(bind="0.0.0.0:9094").serves_console
    assert AdminConfig(bind="0.0.0.0:9094", console=True).serves_console


def test_console_can_be_switched_off(tmp_path):
    with ShippedBroker(tmp_path, extra={"admin": {"bind": "127.0.0.1:0", "console": False}}) as broker:
        web = web_of(broker)
        assert web.get("/console/").status == web.post("/console/session", None).status == 404
        assert "admin.console" in web.get("/console").json["detail"]
        assert "admin.console" not in web.get("/consoles").json["detail"]


def test_console_without_tls_treats_every_visitor_as_anonymous(tmp_path):
    with ShippedBroker(tmp_path, protocols=("plaintext",), extra={"server": {}}) as broker:
        connection = http.client.HTTPConnection(broker.ready["admin"])
        connection.request("POST", "/console/session", headers={"Content-Type": "application/json"})
        login = connection.getresponse()
        cookie, token = login.getheader("set-cookie"), json.load(login)["csrf_token"]
        headers = {"Cookie": cookie.partition(";")[0], "X-CSRF-Token": token}
        connection.request("GET", "/console/api/me", headers=headers)
        assert json.load(connection.getresponse())["principal"] == "user:ANONYMOUS"
        connection.close()
        assert "Secure" not in cookie


def test_console_shows_the_members_of_a_streams_group(admin, kafka):
    thread = Thread(kafka, fresh(), part(kafka.create_topic()))
    assert thread.join() == 0
    seen = admin.get("/group", group=thread.group)
    assert (seen["type"], seen["members"][0]["id"]) == ("Streams", thread.id)
    until(lambda: thread.beat() == 0 and thread.partitions)
    assert [row["member"]["id"] for row in admin.get("/group", group=thread.group)["items"]] == [thread.id]


def test_console_produces_with_the_callers_rights_quota_and_audit_trail(broker, kafka, guest):
    topic, web = kafka.create_topic(partitions=7, max_message_bytes="200000"), web_of(broker)
    route, index = f"/topics/{topic}/messages", (murmur2("schlüssel".encode()) & 0x7FFF_FFFF) % 7
    message = {
        "key": {"text": "schlüssel"},
        "value": {"text": "ff 00\n0d", "format": "hex"},
        "headers": [["a", "confidential"], ["a", None], ["", ""]],
    }
    kafka.allow(guest.name, Operation.READ, ResourceType.TOPIC, topic)
    assert guest.ask("POST", route, **message).status == 403
    kafka.allow(guest.name, Operation.WRITE, ResourceType.TOPIC, topic)
    for headers in (guest.cookie, guest.cookie | guest.token | {"Origin": "https://localhost:1"}):
        assert replace(guest.web, headers=headers).post(f"/console/api{route}", message).status == 403
    assert guest.do("POST", route, **message) == {"partition": index, "offset": 0}
    assert guest.do("POST", route, key={"text": ""}, value=None, partition=index)["offset"] == 1
    first, second = read_all(kafka.fetch(topic, 0, partition=index).records)
    assert (first.key.decode(), first.value) == ("schlüssel", b"\xff\0\r")
    assert list(first.headers) == [("a", b"confidential"), ("a", None), ("", b"")]
    assert (second.key, second.value) == (b"", None)
    for result in ("denied", "allowed"):
        event = audited(broker, principal=f"user:{guest.name}", action="produce", result=result)[0]
        assert (event["resource"], event["details"]["client_id"]) == (f"topic:{topic}", "rivven-console")
    assert b"confidential" not in trail.log_of(broker).read_bytes()
    assert guest.ask("POST", route, value={"text": "x" * 300_000}).json["error"] == "MESSAGE_TOO_LARGE"
    quota = {"entity": {"user": guest.name}, "values": {"producer_byte_rate": 1000}}
    assert web.post("/v1/quotas", quota).status < 300
    throttled = re.compile(rb'throttle\w+\{quota="producer_byte_rate"\} [1-9]')
    assert not throttled.search(web.get("/metrics").text)
    guest.do("POST", route, value={"text": "x" * 100_000})
    assert throttled.search(web.get("/metrics").text)


def test_console_produces_for_a_user_whose_client_has_overdrawn_its_quota(broker, kafka):
    topic, account = kafka.create_topic(), kafka.create_user()
    kafka.allow(account.user, Operation.WRITE, ResourceType.TOPIC, topic)
    quota = {"entity": {"user": account.user}, "values": {"producer_byte_rate": 100}}
    assert web_of(broker).post("/v1/quotas", quota).status < 300
    with Client(broker.connection(account=account)) as client:
        client.produced(topic, bytes(100_000))
    visitor = Visitor(web_of(broker).as_user(account))
    visitor.do("POST", f"/topics/{topic}/messages", value={"text": "small"})
    assert kafka.list_offset(topic, -1).offset == 2


def test_console_asks_for_the_partition_of_a_key_if_the_caller_may_not_read(broker, kafka, admin, guest):
    topic = kafka.create_topic(partitions=7)
    route, tombstone = f"/topics/{topic}/messages", {"key": {"text": "schlüssel"}, "value": None}
    admin.do("POST", route, key=tombstone["key"], value={"text": "v"}, partition=5)
    kafka.allow(guest.name, Operation.WRITE, ResourceType.TOPIC, topic)
    refused = guest.ask("POST", route, **tombstone)
    assert refused.status == 409 and "could not be read" in refused.json["detail"]
    kafka.allow(guest.name, Operation.READ, ResourceType.TOPIC, topic)
    assert guest.do("POST", route, **tombstone) == {"partition": 5, "offset": 1}


def test_console_asks_for_the_partition_of_a_key_whose_record_a_mask_withholds(broker, kafka, admin, guest):
    topic = kafka.create_topic(partitions=7)
    route, tombstone = f"/topics/{topic}/messages", {"key": {"text": "schlüssel"}, "value": None}
    admin.do("POST", route, key=tombstone["key"], value={"text": "plain text"}, partition=5)
    mask = {"name": topic, "topics": [topic], "type": "MaskField", "config": {"fields": ["card"]}}
    with admin_of(broker) as rules:
        rules.add_data_rules([mask])
    for operation in Operation.READ, Operation.WRITE:
        kafka.allow(guest.name, operation, ResourceType.TOPIC, topic)
    refused = guest.ask("POST", route, **tombstone)
    assert refused.status == 409 and "a mask" in refused.json["detail"]
    assert admin.do("POST", route, **tombstone) == {"partition": 5, "offset": 1}


def test_console_api_deletes_messages_and_groups(broker, kafka, admin):
    topic, group, began = kafka.create_topic(partitions=2), fresh(), now_ms()
    route = f"/topics/{topic}/messages"
    kafka.produced(topic, *[b"v"] * 10, timestamps=range(began, began + 10))
    assert kafka.commit(group, topic, 1) == 0
    for cut, offset in [
        ({"to": "latest"}, 10),
        ({"to": "offset", "value": 99}, 10),
        ({"to": "time", "value": began + 7}, 7),
    ]:
        assert admin.get(f"{route}/plan", **cut)["items"] == [{"partition": 0, "from": 0, "to": offset}]
    assert admin.get(f"{route}/plan", to="latest", partition=1)["items"] == []
    admin.do("DELETE", route, offsets={0: 7})
    assert admin.found(topic) == [(0, 9), (0, 8), (0, 7)] and admin.get("/group", group=group)["lag"] == 3
    admin.do("DELETE", "/group", group=group)
    assert kafka.committed(group, topic).committed_offset == -1
    for resource in (f"topic:{topic}", f"group:{group}"):
        audited(broker, resource=resource, listener="admin", result="success")
    compacted = kafka.create_topic(cleanup_policy="compact")
    assert (
        "cleanup.policy"
        in admin.ask("DELETE", f"/topics/{compacted}/messages", offsets={0: 0}).json["detail"]
    )


def in_order(visitor, route, field="name", **query):
    """The rows of all pages, of two rows each."""
    page = visitor.get(route, limit=2, **query)
    rest = in_order(visitor, route, field, **query | {"after": page["next"]}) if page["next"] else []
    return [item[field] for item in page["items"]] + rest


def test_console_sorts_entire_lists_and_not_single_pages(kafka, admin):
    prefix = fresh()
    a, b, c = names = [kafka.create_topic(f"{prefix}-{n}", partitions=n) for n in (1, 2, 3)]
    for name, count, size in [(a, 2, 10), (b, 1, 900), (c, 3, 30)]:
        kafka.produced(name, *[bytes(size)] * count)
        assert kafka.commit(name, name, 0) == 0
    assert in_order(admin, "/topics", text=prefix, sort="bytes") == [b, c, a]
    assert in_order(admin, "/topics", text=prefix, sort="messages", ascending=True) == [b, a, c]
    assert in_order(admin, "/topics", text=prefix, sort="partitions") == names[::-1]
    assert in_order(admin, "/partitions", "topic", text=prefix, sort="bytes")[:3] == [b, c, a]
    assert in_order(admin, "/groups", text=prefix, sort="lag") == [c, a, b]
    assert kafka.commit(a, c, 0) == 0
    assert in_order(admin, "/group", "topic", group=a, sort="lag") == [c, a]
    assert [(row["name"], row["lag"]) for row in admin.get("/groups", topic=c)["items"]] == [(a, 3), (c, 3)]


@pytest.mark.slow
def test_console_can_sort_topics_by_rate_on_its_first_request(kafka, admin):
    prefix = fresh()
    *_, busy = [kafka.create_topic(f"{prefix}-{n}") for n in range(3)]

    def first():
        kafka.produced(busy, b"v")
        return admin.get("/topics", text=prefix, sort="rate", limit=1)["items"][0]

    assert first()["rate"] == 0
    assert until(lambda: (topic := first())["rate"] and topic)["name"] == busy


def test_console_creates_a_topic_with_settings_in_units_and_adds_partitions(admin):
    name, settings = fresh(), {"retention.ms": "3d", "segment.bytes": "1GiB", "cleanup.policy": "compact"}
    assert admin.ask("POST", "/topics", name=name, partitions=1, replicas=2).status == 422
    admin.do("POST", "/topics", name=name, partitions=2, replicas=1, settings=settings)
    admin.do("PATCH", f"/topics/{name}", name="retention.bytes", value="1.5 KiB")
    admin.do("PUT", f"/topics/{name}/partitions", partitions=3)
    topic = admin.get(f"/topics/{name}")
    assert topic["partitions"] == 3
    assert {each["name"]: each["value"] for each in topic["settings"] if each["own"]} == settings | {
        "retention.ms": "259200000",
        "segment.bytes": str(1 << 30),
        "retention.bytes": "1536",
    }


def test_console_returns_untruncated_messages_in_bounded_steps(kafka, admin):
    topic = kafka.create_topic()
    kafka.produced(topic, *[bytes(1 << 20)] * 6, codec=ZSTD)
    pages = admin.pages(topic, left={0: [0, 6]}, whole=True, newest_first=False)
    assert [[item["offset"] for item in page["items"]] for page in pages] == [[0, 1, 2, 3], [4, 5]]
