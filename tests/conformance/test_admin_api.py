"""The Admin API of the shipped broker: the ways in, who may what, and every route of its own document."""

from __future__ import annotations

import hashlib
import http.client
import json
import re
import socket
import ssl
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from rivven.testing.canary import leaks
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.conformance.web import Answer, Web, web_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.connection import Account
from tests.shipped.on_disk import contents

SETTINGS = {"connection.failed.authentication.delay.ms": 0}  # Any other delay doubles with each failure.
READ_ONLY = ["/v1/cluster", "/v1/listeners", "/v1/tls/certificates", "/metrics"]


@pytest.fixture(scope="module")
def extra(tmp_path_factory: pytest.TempPathFactory, authority: ClientAuthority) -> dict[str, object]:
    """Certificates are welcome on the Admin API, and on no other listener."""
    pki = tmp_path_factory.getbasetemp() / "admin-api"
    return {
        "admin": {
            "bind": "127.0.0.1:0",
            "names": ["admin.example"],
            "tls": {
                "cert_path": str(pki / "server.crt"),
                "key_path": str(pki / "server.key"),
                "client_auth": "optional",
                "ca_path": str(authority.ca),
            },
        },
        "auth": {"mtls_mapping": {"type": "common_name"}},
    }


@pytest.fixture(scope="module")
def broker(
    tmp_path_factory: pytest.TempPathFactory, extra: dict[str, object], settings: dict[str, object]
) -> Iterator[ShippedBroker]:
    directory = tmp_path_factory.mktemp("broker")
    made = ShippedBroker(directory, settings=settings, protocols=("sasl_ssl", "sasl_plaintext"))
    admin = dict(extra["admin"])  # type: ignore[call-overload]
    admin["tls"] |= {"cert_path": str(made.pki.certificate), "key_path": str(made.pki.key)}
    made.change(**(extra | {"admin": admin}))
    with made.unharmed():
        yield made


@pytest.fixture
def web(broker: ShippedBroker) -> Web:
    return web_of(broker)


def refused(answer: Answer, status: int) -> None:
    assert answer.status == status, answer.text
    assert answer.headers["content-type"] == "application/problem+json"
    assert answer.json["status"] == status


def test_admin_api_accepts_a_password_login(web: Web) -> None:
    found = web.get("/v1/whoami").json
    assert (found["principal"], found["mechanism"], found["credential"]) == (
        "User:admin",
        "BASIC",
        "password",
    )


def test_admin_api_accepts_a_token_until_it_is_revoked(web: Web) -> None:
    made = web.post("/v1/tokens", {"name": "scraper", "ttl_ms": 3_600_000})
    assert made.status == 201, made.text
    token, token_id = made.json["token"], made.json["info"]["id"]
    assert token.startswith("rvn_")
    bearer = web.with_token(token)
    found = bearer.get("/v1/whoami").json
    assert (found["principal"], found["mechanism"], found["credential"]) == ("User:admin", "BEARER", "token")
    # The same token in a password's place: for clients that know no other way.
    by_password = web.as_user(Account("token", token)).get("/v1/whoami")
    assert (by_password.status, by_password.json["credential"]) == (200, "token")
    wrong = token[:-1] + ("a" if token[-1] != "a" else "b")
    refused(web.with_token(wrong).get("/v1/whoami"), 401)
    gone = web.ask("DELETE", f"/v1/tokens/{token_id}")
    assert gone.status in (200, 204), gone.text
    refused(bearer.get("/v1/whoami"), 401)


def test_admin_api_accepts_a_client_certificate(web: Web, authority: ClientAuthority) -> None:
    shown = web.with_certificate(authority.issue("admin"))
    # A name from outside that equals a user's is nobody's.
    refused(shown.get("/v1/whoami"), 401)
    found = web.with_certificate(authority.issue("robot")).get("/v1/whoami")
    assert found.status == 200, found.text
    assert (found.json["mechanism"], found.json["credential"]) == ("MTLS", "certificate")
    assert found.json["principal"] == "User:robot"
    refused(web.with_certificate(authority.issue("robot")).get("/v1/cluster"), 403)


def test_admin_api_refuses_expired_and_untrusted_client_certificates(
    web: Web, authority: ClientAuthority, tmp_path: Path
) -> None:
    expired = authority.issue("robot", seconds=-60)
    foreign = ClientAuthority(tmp_path / "foreign").issue("robot")
    for files in (expired, foreign):
        with pytest.raises((ssl.SSLError, ConnectionError, http.client.HTTPException)):
            web.with_certificate(files).get("/v1/whoami")


def test_admin_api_answers_every_bad_credential_with_the_same_401(web: Web, user: Account) -> None:
    nobody = web.as_nobody().get("/v1/whoami")
    refused(nobody, 401)
    wrong = [
        web.as_user(replace(user, password="wrong")),
        web.as_user(Account("no-such-user", user.password)),
        web.with_token("rvn_unknown"),
        web.with_token("eyJhbGciOiJub25lIn0.e30."),
        replace(web, authorization="Digest x"),
    ]
    for caller in wrong:
        answer = caller.get("/v1/cluster")
        refused(answer, 401)
        assert answer.text == nobody.text
        assert answer.headers["www-authenticate"] == nobody.headers["www-authenticate"]


def test_admin_api_allows_a_user_only_what_acls_grant(web: Web, admin: Client, user: Account) -> None:
    caller = web.as_user(user)
    assert caller.get("/v1/whoami").json["principal"] == f"User:{user.user}"
    for path in READ_ONLY:
        refused(caller.get(path), 403)
    admin.allow(user.user, Operation.DESCRIBE, ResourceType.CLUSTER, "kafka-cluster")
    for path in READ_ONLY:
        assert caller.get(path).status == 200


def test_health_probes_need_no_login_and_reveal_nothing(web: Web) -> None:
    nobody = web.as_nobody()
    assert nobody.get("/healthz").json == {"healthy": True}
    assert nobody.get("/readyz").json == nobody.get("/syncedz").json == {"ready": True}
    refused(nobody.get("/metrics"), 401)


def test_admin_api_serves_the_same_metrics_as_the_loopback_listener(web: Web, broker: ShippedBroker) -> None:
    loopback = broker.metrics()
    answer = web.get("/metrics")
    assert answer.headers["content-type"].startswith("text/plain")
    names = [
        set(re.findall(r"^# TYPE (\w+) ", text, re.MULTILINE)) for text in (loopback, answer.text.decode())
    ]
    assert names[0] == names[1]
    assert len(names[0]) > 15


def test_admin_api_reports_the_brokers_cluster_id_listeners_and_certificates(
    web: Web, broker: ShippedBroker
) -> None:
    cluster = web.get("/v1/cluster").json
    assert (cluster["cluster_id"], cluster["node_id"]) == (broker.ready["cluster_id"], 1)
    listeners = {item["name"]: item for item in web.get("/v1/listeners").json["items"]}
    assert {name: listener["address"] for name, listener in listeners.items()} == broker.ready["listeners"]
    certificates = {item["key"]: item for item in web.get("/v1/tls/certificates").json["items"]}
    der = ssl.PEM_cert_to_DER_cert(broker.pki.certificate.read_text())
    assert certificates["admin.tls"]["sha256"] == hashlib.sha256(der).hexdigest()
    assert certificates["admin.tls"]["not_after"].endswith("Z")


def routes_of(web: Web) -> list[tuple[str, str, str]]:
    """(method, path, permission) of every route, by the broker's own document."""
    document = web.get("/openapi.json").json
    return [
        (method.upper(), path, operation["x-rivven-permission"])
        for path, operations in document["paths"].items()
        for method, operation in operations.items()
    ]


@pytest.mark.medium
def test_every_admin_route_refuses_a_user_without_rights(web: Web, user: Account) -> None:
    """The body is broken on purpose: whoever may not use a route must not hear that."""
    routes = routes_of(web)
    assert len(routes) > 15
    for method, path, permission in routes:
        target = re.sub(r"\{\w+\}", "x", path)
        anonymous = web.as_nobody().ask(method, target, ["broken"])
        caller = web.as_user(user).ask(method, target, ["broken"])
        if path.endswith(("}/initialize", "}/token")):  # They take an invitation, or a form with the login.
            assert {anonymous.status, caller.status} <= {400, 401}, path
            continue
        if permission == "nobody has to log in":
            status = 404 if "{tenant}" in path else 200  # This broker has no tenant.
            assert (anonymous.status, caller.status) == (status, status), path
            continue
        assert anonymous.status == 401, (method, path)
        if "{tenant}" in path:
            assert caller.status == 403, (method, path)
        elif permission == "any user":
            assert caller.status == 200, (method, path)
        elif permission.endswith(("on the cluster", "}")):
            assert caller.status == 403, (method, path, permission, caller.text)
        else:  # the handler asks, once it knows what about
            assert caller.status in (200, 403, 422), (method, path, caller.text)
            if caller.status == 200 and not permission.startswith("any user about himself"):
                assert caller.json["items"] == [], (method, path)


def test_admin_api_answers_421_for_a_host_name_that_is_not_configured(web: Web) -> None:
    place = urlsplit(web.url)
    for name, status in (("admin.example", 200), ("evil.example", 421), ("127.0.0.1", 200)):
        context = ssl.create_default_context(cafile=str(web.ca))
        connection = http.client.HTTPSConnection(
            place.hostname or "", place.port, context=context, timeout=10
        )
        connection.putrequest("GET", "/v1/whoami", skip_host=True)
        connection.putheader("Host", name)
        connection.putheader("Authorization", web.authorization or "")
        connection.endheaders()
        assert connection.getresponse().status == status
        connection.close()


def test_admin_api_does_not_answer_plain_http(web: Web) -> None:
    place = urlsplit(web.url)
    with socket.create_connection((place.hostname or "", place.port or 0), timeout=10) as sock:
        sock.sendall(
            f"GET /healthz HTTP/1.1\r\nHost: localhost\r\nAuthorization: {web.authorization}\r\n\r\n".encode()
        )
        received = b""
        try:
            while chunk := sock.recv(4096):
                received += chunk
        except ConnectionError:
            pass
    assert b"HTTP" not in received


@pytest.fixture
def delaying(own_directory: Path) -> Iterator[ShippedBroker]:
    with ShippedBroker(own_directory, settings={"connection.failed.authentication.delay.ms": 1}) as broker:
        yield broker
        broker.kill()  # A stop would wait for the delayed answers.


@pytest.mark.medium
def test_admin_api_accepts_the_right_password_during_a_guessing_attack(delaying: ShippedBroker) -> None:
    """From the same address: failures are answered late, not successes."""
    web = web_of(delaying)
    with Client(delaying.connection()) as admin:
        user = admin.create_user()
    place = urlsplit(web.url)
    attackers = []
    for number in range(20):
        context = ssl.create_default_context(cafile=str(web.ca))
        one = http.client.HTTPSConnection(place.hostname or "", place.port, context=context, timeout=30)
        bad = web.as_user(Account(f"guess-{number}", "wrong")).authorization or ""
        one.request("GET", "/v1/whoami", headers={"Authorization": bad})
        attackers.append(one)
    assert web.as_user(user).get("/v1/whoami").status == 200
    for one in attackers:
        one.close()


def test_admin_api_leaks_no_password_to_responses_logs_metrics_or_the_audit_trail(
    web: Web, broker: ShippedBroker, user: Account
) -> None:
    secret = "Canary-8471-password!"
    answers = [web.as_user(Account(user.user, secret)).get("/v1/whoami")]
    answers.append(web.post("/v1/users", {"name": "", "password": secret, "colour": secret}))
    outputs = {f"answer {number}": answer.text for number, answer in enumerate(answers)}
    outputs |= {"log": broker.log.read_bytes(), "metrics": web.get("/metrics").text}
    outputs |= {
        "audit": b"".join(content for path, content in contents(broker.data) if path.name.startswith("audit"))
    }
    assert not leaks([secret, broker.admin.password], outputs)
    assert leaks([secret], {"control": json.dumps({"x": secret})})
