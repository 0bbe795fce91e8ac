"""The shipped broker has each check of a login attached: on Kafka's listeners, over HTTP and in the console.

Unit tests cover what each check decides. These tests fail if a check is not called, or sees stale files.
"""

from __future__ import annotations

import http.client
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Any

import pytest
from cryptography import x509
from msgspec import msgpack

from rivven.errors import ErrorCode
from rivven.http.relay.relayed_requests import DataCall, KafkaCall
from rivven.peers.certificates import node_name
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.scram import client_first, parse_server_first
from rivven.rights.authorizer import Subject
from rivven.types import Operation, Principal, ResourceType
from tests.cli.in_process import run_command
from tests.conformance import bearer, delegation
from tests.conformance.client import Client, batch, fresh
from tests.conformance.live import is_refused
from tests.conformance.scram import SCRAM
from tests.conformance.tls_peers import served_by
from tests.conformance.web import Web
from tests.conformance.wire import TIMEOUT_S, Closed, Refused
from tests.console.visitor import Visitor
from tests.promises.logins import (
    CLIENT_HOST,
    MTLS,
    OBSERVED,
    OUTSIDER,
    PASSWORD,
    PROXY,
    SASL,
    SASL_OVER_MTLS,
    Site,
)
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.connection import Account

WHOAMI = "/v1/whoami"
TOKEN_MECHANISMS = [*SCRAM, "PLAIN", "OAUTHBEARER"]


@pytest.fixture(scope="module")
def site(tmp_path_factory, issuer) -> Iterator[Site]:
    made = Site(tmp_path_factory.mktemp("logins"), issuer)
    with made.broker.unharmed():
        yield made


@pytest.fixture(scope="module")
def admin(site) -> Iterator[Client]:
    with site.client() as client:
        yield client


@pytest.fixture(scope="module")
def topic(admin) -> str:
    return admin.create_topic()


@pytest.fixture
def keep():
    """Keeps a connection open until the test ends."""
    with ExitStack() as stack:
        yield stack.enter_context


def new_token(web: Web, **terms: Any) -> dict[str, Any]:
    answer = web.post("/v1/tokens", {"name": "test", **terms})
    assert answer.status == 201, answer.text
    return answer.json


def revoke(site: Site, token: dict[str, Any]) -> None:
    assert site.web.ask("DELETE", f"/v1/tokens/{token['info']['id']}").status == 200


def token_client(site: Site, token: dict[str, Any], mechanism: str = "PLAIN") -> Client:
    with ExitStack() as unless_logged_in:
        client = unless_logged_in.enter_context(Client(site.connection(), login=False))
        if mechanism == "OAUTHBEARER":
            client.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism=mechanism))
            if client.token(bearer.message(token["token"])):
                client.token(b"\x01")  # The refusal comes once the client has acknowledged the error.
        else:
            password = token["token" if mechanism == "PLAIN" else "kafka_password"]
            client.login(Account(token["info"]["id"], password), mechanism, token_auth=True)
        unless_logged_in.pop_all()
    return client


def rest(site: Site, web: Web) -> Web:
    return replace(web, url=f"https://localhost:{site.port('rest')}")


def https(
    site: Site, listener: str, files: ClientFiles | None = None, source: str = "127.0.0.1"
) -> closing[http.client.HTTPSConnection]:
    context = site.connection().with_certificate(files).ssl_context()
    port = site.port(listener)
    return closing(
        http.client.HTTPSConnection(
            "localhost", port, context=context, timeout=TIMEOUT_S, source_address=(source, 0)
        )
    )


def status_on(connection: http.client.HTTPSConnection, path: str, **headers: str) -> int:
    connection.request("GET", path, headers=headers)
    with connection.getresponse() as answer:
        answer.read()
        return answer.status


def assert_refused_over_http(site: Site, web: Web) -> None:
    assert web.get(WHOAMI).status == 401
    assert web.post("/console/session", None).status == 401
    assert rest(site, web).get("/topics/any/records").status == 401


def assert_token_is_refused(site: Site, token: dict[str, Any]) -> None:
    for mechanism in (SCRAM[0], "PLAIN", "OAUTHBEARER"):
        with pytest.raises(Refused):
            token_client(site, token, mechanism).close()
    assert_refused_over_http(site, site.web.with_token(token["token"]))
    assert site.web.as_user(Account("token", token["token"])).get(WHOAMI).status == 401


def certificate_clients(site: Site, files: ClientFiles) -> Iterator[Client]:
    for listener in (MTLS, SASL_OVER_MTLS):
        client = Client(site.connection(listener).with_certificate(files))
        assert bearer.works(client)
        yield client


def assert_certificate_is_refused(site: Site, files: ClientFiles) -> None:
    for listener in (MTLS, SASL_OVER_MTLS):
        assert is_refused(replace(site.connection(listener), client=files))


def test_http_serves_nothing_without_a_login(site, topic, keep):
    nobody = site.web.as_nobody()
    assert_refused_over_http(site, nobody)
    assert nobody.get("/console/api/me").status == 401
    assert rest(site, nobody).post(f"/topics/{topic}/records", b"value").status == 401
    reused = keep(https(site, "admin"))
    assert status_on(reused, WHOAMI, Authorization=site.web.authorization) == 200
    assert status_on(reused, WHOAMI) == 401


def test_client_certificate_does_not_replace_the_sasl_login(site):
    files = site.files(site.clients.issue("shop"))
    assert is_refused(replace(site.connection(SASL_OVER_MTLS), client=files, account=None))


def test_listener_refuses_a_mechanism_that_only_another_listener_offers(site):
    files = site.files(site.clients.issue("shop"))
    with pytest.raises(Refused) as caught:
        Client(replace(site.connection(SASL_OVER_MTLS), client=files, mechanism="PLAIN")).close()
    assert caught.value.code == ErrorCode.UNSUPPORTED_SASL_MECHANISM


@pytest.mark.parametrize("listener", [SASL, MTLS, "admin", "rest", "schema_registry"])
def test_listener_admits_only_addresses_on_both_the_brokers_list_and_its_own(site, keep, listener):
    def is_admitted(source: str) -> bool:
        connection = keep(https(site, listener, files, source))
        try:
            connection.connect()
        except ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError:
            return False
        return True

    files = site.files(site.clients.issue("shop"))
    assert is_admitted("127.0.0.1")
    assert is_admitted(CLIENT_HOST) is (listener not in (MTLS, "admin"))
    assert not is_admitted(OUTSIDER)


@pytest.mark.parametrize(
    ("listener", "path"),
    [
        ("admin", WHOAMI),
        ("admin", "/rest/topics/any/records"),
        ("rest", "/topics/any/records"),
        ("schema_registry", "/subjects"),
    ],
)
def test_http_listener_checks_the_host_header_and_believes_only_its_proxy(site, keep, listener, path):
    def status(source: str, **headers: str) -> int:
        return status_on(keep(https(site, listener, source=source)), path, **headers)

    assert status("127.0.0.1", Host="other.example") == 421
    assert status("127.0.0.1", **{"X-Forwarded-For": OUTSIDER}) == 401
    assert status(PROXY, **{"X-Forwarded-For": "127.0.0.1"}) == 401
    assert status(PROXY, **{"X-Forwarded-For": OUTSIDER}) == 403


def test_listener_has_the_configured_login_lifetime_and_frame_limit(site, admin, keep):
    assert 0 < admin.session_lifetime_ms <= 3_600_000
    client = keep(Client(site.connection(), login=False))
    client.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism="PLAIN"))
    with pytest.raises((Closed, OSError)):
        client.token(bytes(65_537))


def test_authorizers_get_the_whole_identity_on_every_path(site, admin, issuer, keep):
    admin.produced(admin.create_topic(OBSERVED), b"value")
    admin.allow("sso:olga", Operation.ALL, ResourceType.TOPIC, OBSERVED)
    jwt, groups = issuer.token("olga", groups=["ops"]), ("sso:ops",)
    scope = f"topic:{OBSERVED}:consume", f"topic:{OBSERVED}:produce"
    token = new_token(site.web.with_token(jwt), scope=scope)
    user = Subject(Principal("User", "sso:olga"), "127.0.0.1", tls=True)
    subjects = {
        jwt: replace(user, groups=groups),
        token["token"]: replace(user, scope=scope, token_id=token["info"]["id"], owner_groups=(groups,)),
    }

    def seen() -> set[Subject]:
        return {replace(each, client_id="") for each in site.take_subjects()}

    site.take_subjects()
    for secret, subject in subjects.items():
        keep(token_client(site, {"token": secret}, "OAUTHBEARER")).produced(OBSERVED, b"value")
        assert seen() == {replace(subject, listener=SASL, mechanism="OAUTHBEARER")}
        web = site.web.with_token(secret)
        for listener, caller, *request in (
            ("admin", web, "GET", f"/v1/topics/{OBSERVED}"),
            ("admin", Visitor(web), "POST", f"/topics/{OBSERVED}/search"),
            ("rest", rest(site, web), "POST", f"/topics/{OBSERVED}/records", b"value"),
            ("rest", rest(site, web), "GET", f"/topics/{OBSERVED}/records?from=earliest"),
        ):
            assert caller.ask(*request).status == 200
            assert seen() == {replace(subject, listener=listener, mechanism="BEARER")}, request


def test_request_that_is_forwarded_to_another_node_keeps_the_whole_identity():
    user = Principal("User", "ann", "acme/prod")
    subject = Subject(user, "192.0.2.1", "rest", ("a",), "BEARER", True, "app", (), "token", (("b",),))
    for call in KafkaCall(subject, "1", b""), DataCall(subject, "1", b"", "orders", False):
        received = msgpack.decode(msgpack.encode(call), type=type(call)).subject
        assert (received, received.session_key) == (subject, subject.session_key)


@pytest.mark.parametrize("handshake", [0, 1])
@pytest.mark.parametrize("mechanism", [*SCRAM, "PLAIN"])
def test_wrong_password_closes_the_connection(site, keep, mechanism, handshake):
    right, wrong = (keep(Client(site.connection(), login=False)) for _ in range(2))
    right.login(site.broker.admin, mechanism, handshake=handshake)
    assert bearer.works(right)
    with pytest.raises(Refused if handshake else Closed):
        wrong.login(replace(site.broker.admin, password="wrong"), mechanism, handshake=handshake)
    assert wrong.is_closed()


def test_nonces_salts_passwords_tokens_and_cookies_are_new_each_time(site, keep):
    def new_values() -> dict[str, object]:
        name = fresh()
        values = {"password": site.web.post("/v1/users", {"name": name}).json["password"]}
        for mechanism in SCRAM:
            client, first = keep(Client(site.connection(), login=False)), client_first(name, "same")
            client.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism=mechanism))
            challenge = parse_server_first(client.token(first.message), first)
            values |= {f"{mechanism} nonce": challenge.nonce, f"{mechanism} salt": challenge.salt}
        visitor = Visitor(site.web)
        return values | visitor.cookie | visitor.token | {"token": new_token(site.web)["kafka_password"]}

    assert not new_values().items() & new_values().items()


def test_console_needs_both_its_cookie_and_its_csrf_token_until_the_logout(site):
    visitor, other = Visitor(site.web), Visitor(site.web)
    assert visitor.get("/me")
    for headers, status in ((visitor.token, 401), (visitor.cookie, 403), (visitor.cookie | other.token, 403)):
        assert replace(visitor.web, headers=headers).get("/console/api/me").status == status
    assert visitor.web.ask("DELETE", "/console/session").status == 204
    assert visitor.ask("GET", "/me").status == 401


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [("DELETE", "", {}), ("PATCH", "", {"enabled": False}), ("PUT", "/password", {})],
    ids=["deleted", "disabled", "new password"],
)
def test_changed_user_loses_its_sessions_and_its_cached_password(site, admin, keep, method, path, body):
    user = admin.create_user()
    clients = {mechanism: keep(site.client(user, mechanism)) for mechanism in (SCRAM[0], "PLAIN")}
    visitor = Visitor(site.web.as_user(user))
    assert site.web.ask(method, f"/v1/users/{user.user}{path}", body).status < 300
    for mechanism, client in clients.items():
        assert client.is_closed()
        with pytest.raises(Refused):
            keep(site.client(user, mechanism))
    assert visitor.ask("GET", "/me").status == 401
    assert_refused_over_http(site, site.web.as_user(user))


def test_user_removed_from_a_group_loses_its_sessions_and_those_of_its_tokens(site, admin, keep):
    user = admin.create_user()
    assert site.web.ask("PATCH", f"/v1/users/{user.user}", {"add_groups": ["ops"]}).status == 200
    clients = [keep(site.client(user)), keep(token_client(site, new_token(site.web.as_user(user))))]
    assert site.web.ask("PATCH", f"/v1/users/{user.user}", {"remove_groups": ["ops"]}).status == 200
    assert all(client.is_closed() for client in clients)


def test_user_removed_from_the_users_file_loses_its_session(site, keep):
    kept, removed = (keep(site.client(Account(name, PASSWORD))) for name in ("kept", "removed"))
    token = new_token(site.web.as_user(Account("removed", PASSWORD)))
    with site.expect_recheck("the users file changed"):
        site.write_users("kept")
    assert removed.is_closed()
    assert bearer.works(kept)
    site.write_users("kept", removed="a namesake's password")
    site.broker.logs("user:removed is back")
    assert_token_is_refused(site, token)


def test_installed_mechanism_neither_takes_nor_keeps_a_local_name(site, admin, keep):
    impostor, visitor = (keep(Client(site.connection(), login=False)) for _ in range(2))
    for client in impostor, visitor:
        assert not client.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism="BADGE")).error_code
    with pytest.raises(Refused):
        impostor.token(b"admin")
    visitor.token(b"visitor")
    assert bearer.works(visitor)
    admin.create_user("visitor")
    assert visitor.is_closed()


def test_killed_session_is_disconnected(site, admin, keep):
    user = admin.create_user()
    client = keep(site.client(user))
    sessions = site.web.get("/v1/sessions").json["items"]
    [session] = [each for each in sessions if each["principal"] == f"User:{user.user}"]
    assert site.web.ask("DELETE", f"/v1/sessions/{session['id']}").status < 300
    assert client.is_closed()


def test_user_whom_the_password_provider_drops_loses_its_session_and_tokens(site, keep):
    (site.staff / "leaver").touch()
    account = Account("leaver", PASSWORD)
    token = new_token(site.web.as_user(account))
    clients = [keep(site.client(account, "PLAIN")), keep(token_client(site, token))]
    assert site.web.as_user(Account("leaver", "wrong")).get(WHOAMI).status == 401
    (site.staff / "leaver").unlink()
    with site.provider_rounds():
        assert all(client.is_closed() for client in clients)
    assert_token_is_refused(site, token)


def test_user_whose_groups_the_password_provider_changes_loses_its_session(site, keep):
    (site.staff / "mover").write_text("ops")
    client = keep(site.client(Account("mover", PASSWORD), "PLAIN"))
    with site.provider_rounds(), site.expect_recheck("the password provider has changed a user"):
        (site.staff / "mover").write_text("")
        assert client.is_closed()  # The rounds must go on: the logged line may be an earlier test's.


def test_revoked_jwt_loses_its_session_and_tokens(site, issuer, keep):
    jwt = issuer.token(jti="stolen")
    token = new_token(site.web.with_token(jwt))
    clients = [keep(token_client(site, each, "OAUTHBEARER")) for each in ({"token": jwt}, token)]
    revocation = {"kind": "jwt-id", "issuer": issuer.url, "value": "stolen"}
    assert site.web.post("/v1/revocations", revocation).status == 201
    assert all(client.is_closed() for client in clients)
    assert_refused_over_http(site, site.web.with_token(jwt))
    assert_token_is_refused(site, token)


def test_token_scope_limits_a_super_user_on_every_path(site, admin, topic, keep):
    token, other = new_token(site.web, scope=[f"topic:{topic}:produce"]), admin.create_topic()
    for mechanism in TOKEN_MECHANISMS:
        client = keep(token_client(site, token, mechanism))
        assert client.produce(topic, batch(b"value")).error_code == ErrorCode.NONE
        assert client.produce(other, batch(b"value")).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    for web in (site.web.with_token(token["token"]), site.web.as_user(Account("token", token["token"]))):
        assert web.get("/v1/users").status == 403
        assert Visitor(web).ask("GET", "/v1/users").status == 403
        assert Visitor(web).ask("POST", f"/topics/{topic}/search").status == 403
        assert rest(site, web).post(f"/topics/{topic}/records", b"value").status == 200
        assert rest(site, web).post(f"/topics/{other}/records", b"value").status == 403
        assert rest(site, web).get(f"/topics/{topic}/records").status == 403


def test_token_cannot_create_or_rotate_tokens(site):
    token = new_token(site.web)
    for path, body in (("", {"name": "child"}), (f"/{token['info']['id']}/rotate", {})):
        answer = site.web.with_token(token["token"]).post(f"/v1/tokens{path}", body)
        assert answer.json["error"] == ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED.name


def test_token_of_a_bridge_lists_no_tokens_and_is_refused_over_http(site, keep):
    made = site.web.post("/v1/bridge-consents", {"name": "copy", "topics": ["*"]}).json
    client = keep(site.client(Account(made["token_id"], made["token"]), "PLAIN"))
    listing = client.call(ApiKey.DESCRIBE_DELEGATION_TOKEN, 3, m.DescribeDelegationTokenRequest(owners=None))
    assert listing.error_code == ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED
    assert_refused_over_http(site, site.web.with_token(made["token"]))


def test_token_is_refused_outside_its_address_ranges(site):
    assert_token_is_refused(site, new_token(site.web, allowed_cidrs=["192.0.2.0/24"]))


@pytest.mark.parametrize("change", ["revoked", "rotated", "overlap over", "owner disabled", "owner deleted"])
def test_ended_token_loses_its_sessions_on_every_path(site, admin, keep, change):
    user = admin.create_user()
    token = new_token(site.web.as_user(user))
    clients = [keep(token_client(site, token, mechanism)) for mechanism in TOKEN_MECHANISMS]
    visitor = Visitor(site.web.with_token(token["token"]))
    reused = keep(https(site, "admin"))
    assert status_on(reused, WHOAMI, Authorization=f"Bearer {token['token']}") == 200
    path = f"/v1/tokens/{token['info']['id']}"
    requests = {
        "revoked": ("DELETE", path),
        "rotated": ("POST", f"{path}/rotate"),
        "overlap over": ("POST", f"{path}/rotate", {"overlap_ms": 300}),
        "owner disabled": ("PATCH", f"/v1/users/{user.user}", {"enabled": False}),
        "owner deleted": ("DELETE", f"/v1/users/{user.user}"),
    }
    assert site.web.ask(*requests[change]).status < 300
    assert all(client.is_closed() for client in clients)
    assert status_on(reused, WHOAMI, Authorization=f"Bearer {token['token']}") == 401
    assert visitor.ask("GET", "/me").status == 401
    assert_token_is_refused(site, token)


def test_enabling_a_user_again_does_not_revive_its_tokens(site, admin):
    user = admin.create_user()
    token = new_token(site.web.as_user(user))
    for enabled in (False, True):
        assert site.web.ask("PATCH", f"/v1/users/{user.user}", {"enabled": enabled}).status == 200
    assert_token_is_refused(site, token)


def test_user_cannot_create_rotate_or_revoke_the_tokens_of_another(site, admin):
    web, path = site.web.as_user(admin.create_user()), f"/v1/tokens/{new_token(site.web)['info']['id']}"
    assert web.post("/v1/tokens", {"name": "test", "owner": "User:admin"}).status == 403
    assert web.post(f"{path}/rotate", {}).status == 403
    assert web.ask("DELETE", path).status == 403


def test_token_expires_and_limits_the_lifetime_of_its_sessions(site, keep):
    expired, valid = new_token(site.web, ttl_ms=1), new_token(site.web, ttl_ms=600_000)
    for mechanism in TOKEN_MECHANISMS:
        assert 0 < keep(token_client(site, valid, mechanism)).session_lifetime_ms <= 600_000
    site.broker.until(lambda: time.time() * 1000 > expired["info"]["expires_at_ms"])
    assert_token_is_refused(site, expired)


def test_http_requests_in_progress_are_refused_once_their_token_is_revoked(site, admin, keep):
    token, topic = new_token(site.web), admin.create_topic()
    login = {"Authorization": f"Bearer {token['token']}"}
    reader, writer = keep(https(site, "rest")), keep(https(site, "rest"))
    reader.request("GET", f"/topics/{topic}/records?from=earliest&wait=8", headers=login)
    writer.request("POST", f"/topics/{topic}/records", b"la", login | {"Content-Length": "4"})
    assert rest(site, site.web).get(f"/topics/{topic}/records").status == 200
    revoke(site, token)
    writer.send(b"te")
    assert keep(writer.getresponse()).status == 401
    assert admin.produced(topic, b"secret") == 0
    assert keep(reader.getresponse()).status == 401


def test_certificate_is_mapped_to_a_prefixed_principal_on_kafka_and_http(site, keep):
    files = site.files(site.clients.issue("admin"))
    client = keep(Client(site.connection(MTLS).with_certificate(files)))
    assert delegation.made(client).principal_name == "x509:admin"
    assert site.web.with_certificate(files).get(WHOAMI).json["principal"] == "User:x509:admin"


def test_certificate_of_a_node_logs_no_client_in(site):
    files = site.files(site.clients.issue("shop", dns=(node_name(1),)))
    assert_certificate_is_refused(site, files)
    assert_refused_over_http(site, site.web.with_certificate(files))


@pytest.mark.parametrize("how", ["certificate-fingerprint", "certificate-serial", "denied_file"])
def test_revoked_certificate_loses_its_sessions_and_tokens(site, keep, how):
    files = site.files(site.clients.issue(fresh()))
    web = site.web.with_certificate(files)
    with_password = replace(site.web, certificate=files)
    token, visitors = new_token(web), [Visitor(web), Visitor(with_password)]
    clients = [*map(keep, certificate_clients(site, files)), keep(token_client(site, token))]
    clients.append(keep(delegation.logged_in(site.connection(), delegation.made(clients[0]))))
    if how == "denied_file":
        with site.expect_recheck("denied changed"):
            site.deny(f"sha256:{files.fingerprint}")
    else:
        by_serial = {"value": files.serial, "issuer": "CN=clients"}
        facts = by_serial if how == "certificate-serial" else {"value": files.fingerprint}
        assert site.web.post("/v1/revocations", {"kind": how, **facts}).status == 201
    assert all(client.is_closed() for client in clients)
    assert [visitor.ask("GET", "/me").status for visitor in visitors] == [401, 401]
    assert_certificate_is_refused(site, files)
    assert_refused_over_http(site, web)
    assert_refused_over_http(site, with_password)
    assert_token_is_refused(site, token)


def test_certificate_with_an_unreadable_extension_counts_beside_a_password_until_it_is_revoked(site):
    odd = x509.UnrecognizedExtension(x509.ExtensionOID.ISSUER_ALTERNATIVE_NAME, b"not DER")
    files = site.files(site.without_crl.issue(fresh(), extension=odd))
    web = replace(site.web, certificate=files)
    assert web.get(WHOAMI).status == 200
    assert site.web.with_certificate(files).get(WHOAMI).status == 401
    revocation = {"kind": "certificate-fingerprint", "value": files.fingerprint}
    assert site.web.post("/v1/revocations", revocation).status == 201
    assert_refused_over_http(site, web)


def test_deny_list_keeps_its_configured_entries_and_survives_an_invalid_file(site, keep):
    configured, files = site.files(site.always_denied), site.files(site.clients.issue(fresh()))
    clients = list(map(keep, certificate_clients(site, files)))
    site.deny(f"sha256:{files.fingerprint}")
    assert all(client.is_closed() for client in clients)
    site.deny("nonsense")
    site.broker.logs("the previous list stays in use")
    assert_certificate_is_refused(site, files)
    assert_certificate_is_refused(site, configured)


@pytest.mark.parametrize("file", ["crl_path", "ca_path"])
def test_reloaded_trust_closes_and_refuses_a_certificate_on_every_listener(site, keep, file):
    issued = (site.clients if file == "crl_path" else site.partners).issue(fresh())
    files = site.files(issued)
    clients = list(map(keep, certificate_clients(site, files)))
    bystanders = list(map(keep, certificate_clients(site, site.files(site.clients.issue(fresh())))))
    of_rest = keep(https(site, "rest", files))
    of_admin = keep(https(site, "admin", files))
    assert (status_on(of_admin, WHOAMI), status_on(of_rest, "/topics/any/records")) == (200, 403)
    closed = "closed a connection to the "
    closed_before = site.broker.logged().count(closed)
    with site.expect_recheck(f"{file} changed"):
        if file == "crl_path":
            site.publish_crl(issued)
        else:
            site.trust(site.clients)
    assert all(client.is_closed() for client in clients)
    site.broker.until(lambda: site.broker.logged().count(closed) == closed_before + 2)
    assert_certificate_is_refused(site, files)
    for connection in (
        of_admin,
        of_rest,
        keep(https(site, "admin", files)),
        keep(https(site, "rest", files)),
    ):
        with pytest.raises(OSError):
            status_on(connection, WHOAMI)
    assert all(map(bearer.works, bystanders))


def test_crl_revokes_the_tokens_of_its_certificates_and_no_others(site, keep):
    stolen, other = site.clients.issue(fresh()), site.clients.issue(fresh())
    token, kept = (new_token(site.web.with_certificate(site.files(each))) for each in (stolen, other))
    client = keep(token_client(site, token))
    with site.expect_crl_reloads():  # A late one would count for the next test.
        site.publish_crl(stolen)
    assert client.is_closed()
    assert_token_is_refused(site, token)
    assert site.web.get(f"/v1/tokens/{token['info']['id']}").json["state"] == "revoked"
    assert site.web.with_token(kept["token"]).get(WHOAMI).status == 200


@pytest.mark.medium
def test_token_for_another_warns_of_its_tie_survives_a_renewal_and_follows_a_rotation(site):
    name, owner = fresh(), f"User:{fresh()}"
    old, new = (site.clients.issue(name) for _ in range(2))
    with_old, with_new = (site.web.with_certificate(site.files(each)) for each in (old, new))
    assert site.web.post("/v1/roles/admin/members", {"members": [f"user:x509:{name}"]}).status < 300
    left, moved = (new_token(with_old, owner=owner) for _ in range(2))
    tie = left["info"]["certificate"]
    assert (tie["holder"], int(tie["serial"], 16)) == (f"User:x509:{name}", old.certificate.serial_number)
    assert tie["serial"] in left["owner_warning"]
    assert new_token(with_old)["owner_warning"] == ""
    assert "certificate" not in new_token(site.web, owner=owner)["info"]

    with site.expect_crl_reloads():
        site.publish_crl((old, "superseded"))
    assert_certificate_is_refused(site, site.files(old))
    assert site.web.with_token(left["token"]).get(WHOAMI).status == 200

    moved = with_new.post(f"/v1/tokens/{moved['info']['id']}/rotate", {}).json
    assert f"{new.certificate.serial_number:x}" in moved["owner_warning"]
    site.publish_crl((old, "keyCompromise"))  # Its second entry
    site.broker.until(lambda: site.web.with_token(left["token"]).get(WHOAMI).status == 401)
    assert site.web.with_token(moved["token"]).get(WHOAMI).status == 200


@pytest.mark.medium
def test_commands_and_the_log_tell_of_a_tie_to_somebody_elses_certificate(site):
    name, owner = fresh(), fresh()
    issued = site.clients.issue(name)
    serial = f"{issued.certificate.serial_number:x}"
    assert site.web.post("/v1/roles/admin/members", {"members": [f"user:x509:{name}"]}).status < 300
    connection = site.connection(MTLS).with_certificate(site.files(issued))
    login = connection.librdkafka_file(site.directory / f"{name}.properties")
    command = ["--command-config", str(login), "--admin-url", site.web.url, "auth", "token"]
    for words in ["create", "--name", name, "--owner", owner], ["rotate", name]:
        assert f"(serial number {serial})" in run_command([*command, *words]).err
    assert f"{serial} of User:x509:{name}" in run_command([*command, "list", "--owner", owner]).out
    with Client(connection) as client:
        made = delegation.made(client, owner_principal_type="User", owner_principal_name=owner)
    site.broker.until(lambda: f"{made.token_id} of User:{owner}: the token is tied" in site.broker.logged())


def test_renewed_server_certificate_is_served_on_every_listener_and_drops_no_client(site, admin):
    ports = [site.port(name) for name in (SASL, MTLS, SASL_OVER_MTLS, "admin", "rest")]
    assert len(set(map(served_by, ports))) == 1
    for _ in range(2):
        leaf = site.root.issue()
        site.serve(leaf)
        site.broker.until(lambda leaf=leaf: all(served_by(port) == leaf.der for port in ports))
        for name in SASL, "admin", "rest":  # A rustls listener serves TLS 1.2 with the other engine.
            assert served_by(site.port(name), version=ssl.TLSVersion.TLSv1_2) == leaf.der, name
    assert bearer.works(admin)
