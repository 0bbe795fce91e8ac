"""From the request or the change of a file that withdraws a credential, to the end of its connections."""

from __future__ import annotations

import contextlib
import hashlib
import time
from collections.abc import Callable
from functools import partial

from confluent_kafka import KafkaError, Producer

from benches.scenarios.budgets.site import BUSY, CERTIFIED, CRL, DENIED, QUIET, USERS, Site
from benches.scenarios.budgets.timing import (
    PROMISED_S,
    REST_S,
    ROUNDS,
    Cases,
    seconds_of,
    seconds_until,
    seconds_until_closed,
)
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fetch_request, fresh
from tests.conformance.live import KINDS, Live
from tests.conformance.process import LogTail
from tests.conformance.scram import scram_hash
from tests.conformance.tls_peers import connected
from tests.conformance.web import web_of
from tests.shipped.authority import Authority
from tests.shipped.connection import Account
from tests.shipped.issuer import ScriptedIssuer

CONNECTIONS = 21
"""Of each credential. A third each is idle, produces, or waits in a fetch."""

LIBRDKAFKA_REFUSED_S = 5.0


def cases(site: Site) -> Cases:
    withdrawals: dict[str, Callable[[Site], float]] = {
        "a user is deleted": partial(_user_changed, method="DELETE", body=None),
        "a user is disabled": partial(_user_changed, method="PATCH", body={"enabled": False}),
        "a user joins a group": partial(_user_changed, method="PATCH", body={"add_groups": ["ops"]}),
        "a user gets a new password": _new_password,
        "a user who reads no answers is deleted": _deleted_without_reading,
        "a local user takes a certificate's name": _name_taken,
        "three sessions are killed": _killed,
        "an API token is revoked": _token_revoked,
        "a certificate is revoked": _certificate_revoked,
        "a JWT is revoked": _jwt_revoked,
        "the JWT that made an API token is revoked": _makers_jwt_revoked,
        "a user leaves the users file": _left_users_file,
        "a certificate enters the deny list": _denied,
        "a certificate enters the CRL": _listed_in_crl,
        "a certificate enters the CRL, Admin API": _listed_in_crl_over_http,
        "a CA is removed": _authority_removed,
    }
    for name, withdraw in withdrawals.items():
        yield f"closed: {name}", max(withdraw(site) for _ in range(ROUNDS)), PROMISED_S
    with ScriptedIssuer(site.issuer.pki) as second:
        slowest = max(_issuer_removed(site, second) for _ in range(ROUNDS))
    yield "closed: an issuer is removed", slowest, PROMISED_S
    slowest = max(_librdkafka_refused(site) for _ in range(ROUNDS))
    yield "librdkafka reports that its API token is revoked", slowest, LIBRDKAFKA_REFUSED_S


def _until_closed(
    log_in: Callable[[], Client], withdraw: Callable[[], object], count: int = CONNECTIONS
) -> float:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(log_in()) for _ in range(count)]
        time.sleep(REST_S)
        kinds = KINDS * (count // len(KINDS))
        lives = [
            Live(client, kind, BUSY if kind == "busy" else QUIET)
            for client, kind in zip(clients, kinds, strict=True)
        ]
        assert all(live.is_open for live in lives), "a connection has ended for another reason"
        began = time.perf_counter()
        withdraw()
        for live in lives:
            live.wait_until_closed()
        return time.perf_counter() - began


def _user_changed(site: Site, method: str, body: object) -> float:
    user = site.admin.create_user()
    change = partial(site.ask, method, f"/v1/users/{user.user}", body)
    return _until_closed(partial(site.by_password, user), change)


def _new_password(site: Site) -> float:
    user = site.admin.create_user()
    change = partial(site.admin.create_user, user.user, "Another word 42!")
    return _until_closed(partial(site.by_password, user), change)


def _deleted_without_reading(site: Site) -> float:
    """The client cannot see the close behind its unread answer, so the broker's log tells the moment."""
    user, topic = site.admin.create_user(), site.admin.create_topic()
    site.admin.allow(user.user, Operation.READ, ResourceType.TOPIC, topic)
    for _ in range(8):
        site.admin.produced(topic, bytes(900_000))
    with Client(site.broker.connection(account=user), receive_buffer=4096) as client:
        client.send(ApiKey.FETCH, 12, fetch_request(topic, 0))
        assert client.sock.recv(1)
        log = LogTail(site.broker)
        asking = seconds_of(partial(site.ask, "DELETE", f"/v1/users/{user.user}"))
        return asking + seconds_until(partial(log.lines, "closed sasl_ssl"))


def _name_taken(site: Site) -> float:
    name = fresh("service")
    log_in = partial(site.by_certificate, site.authority.issue(name))
    return _until_closed(log_in, partial(site.admin.create_user, CERTIFIED + name))


def _killed(site: Site) -> float:
    user = site.admin.create_user()

    def kill() -> None:
        for session in site.ask("GET", "/v1/sessions")["items"]:
            if session["principal"] == f"User:{user.user}":
                site.ask("DELETE", f"/v1/sessions/{session['id']}")

    return _until_closed(partial(site.by_password, user), kill, len(KINDS))  # Each costs a request.


def _new_token(site: Site) -> tuple[str, Callable[[], object]]:
    """An API token, and what revokes it."""
    made = site.ask("POST", "/v1/tokens", {"name": fresh()})
    return made["token"], partial(site.ask, "DELETE", f"/v1/tokens/{made['info']['id']}")


def _token_revoked(site: Site) -> float:
    token, revoke = _new_token(site)
    return _until_closed(partial(site.by_token, token), revoke)


def _certificate_revoked(site: Site) -> float:
    certificate = site.authority.issue(fresh("service"))
    entry = {"kind": "certificate-fingerprint", "value": hashlib.sha256(certificate.der).hexdigest()}
    revoke = partial(site.ask, "POST", "/v1/revocations", entry)
    return _until_closed(partial(site.by_certificate, certificate), revoke)


def _new_jwt(site: Site) -> tuple[str, Callable[[], object]]:
    """A JWT, and what revokes it."""
    jti = fresh()
    entry = {"kind": "jwt-id", "value": jti, "issuer": site.issuer.url}
    return site.issuer.token(jti=jti), partial(site.ask, "POST", "/v1/revocations", entry)


def _jwt_revoked(site: Site) -> float:
    jwt, revoke = _new_jwt(site)
    return _until_closed(partial(site.by_token, jwt), revoke)


def _makers_jwt_revoked(site: Site) -> float:
    jwt, revoke = _new_jwt(site)
    made = web_of(site.broker).with_token(jwt).post("/v1/tokens", {"name": fresh()}).json
    return _until_closed(partial(site.by_token, made["token"]), revoke)


def _left_users_file(site: Site) -> float:
    user = Account(fresh("filed"), "Bench-mark 42!")
    site.put(USERS, f'users:\n  {user.user}: {{password_hash: "{scram_hash(user.password)}"}}\n')
    return _until_closed(partial(site.by_password, user), partial(site.put, USERS, "users: {}\n"))


def _denied(site: Site) -> float:
    certificate = site.authority.issue(fresh("service"))
    deny = partial(site.put, DENIED, f"sha256:{hashlib.sha256(certificate.der).hexdigest()}\n")
    return _until_closed(partial(site.by_certificate, certificate), deny)


def _listed_in_crl(site: Site) -> float:
    certificate = site.authority.issue(fresh("service"))
    revoke = partial(site.put, CRL, site.authority.crl(certificate).decode())
    return _until_closed(partial(site.by_certificate, certificate), revoke)


def _listed_in_crl_over_http(site: Site) -> float:
    certificate = site.authority.issue(fresh("operator"))
    port = int(site.broker.ready["admin"].rpartition(":")[2])
    with connected(site.certified(certificate), port) as sock:
        sock.sendall(b"GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert sock.recv(65_536).startswith(b"HTTP/1.1 200")
        time.sleep(REST_S)
        site.put(CRL, site.authority.crl(certificate).decode())
        return seconds_until_closed(sock)


def _authority_removed(site: Site) -> float:
    other = Authority(fresh("authority"))
    site.trust(other)
    return _until_closed(partial(site.by_certificate, other.issue(fresh("service"))), site.trust)


def _issuer_removed(site: Site, second: ScriptedIssuer) -> float:
    site.trust_issuers(site.issuer, second)
    return _until_closed(partial(site.by_token, second.token()), partial(site.trust_issuers, site.issuer))


def _librdkafka_refused(site: Site) -> float:
    token, revoke = _new_token(site)
    connection = site.broker.connection(account=Account("admin", token)).with_mechanism("PLAIN")
    errors: list[KafkaError] = []
    settings = connection.librdkafka(reconnect_backoff_ms=10, reconnect_backoff_max_ms=50)
    producer = Producer(settings | {"error_cb": errors.append, "log_level": 0})
    producer.produce(BUSY, b"before")
    assert producer.flush(20) == 0

    def is_refused() -> bool:
        producer.poll(0)
        return any(error.code() == KafkaError._AUTHENTICATION for error in errors)

    return seconds_of(revoke) + seconds_until(is_refused)
