"""The PROXY protocol on Kafka listeners: who is believed, what then sees the client, and what is refused."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from dataclasses import replace

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, PatternType, Permission, ResourceType
from tests.conformance import bearer
from tests.conformance.client import Client, fresh
from tests.conformance.process import LogTail
from tests.conformance.proxied import ClientFrom, connect_from
from tests.conformance.wire import Closed, Refused
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection
from tests.shipped.issuer import ScriptedIssuer, SigningKey
from tests.shipped.pki import make_pki
from tests.shipped.proxy_headers import LOCAL, UNKNOWN, binary, version_1, version_2
from tests.shipped.tls_engines import engine_of_this_run, handshakes

PROXY, OTHER_PEER = "127.0.0.2", "127.0.0.3"
CLIENT_NETWORKS = ["192.0.2.0/24", "2001:db8::/32"]
PER_ADDRESS = 8
POLICY = """
@id("office")
permit (principal, action, resource == Topic::"office")
when { context.tls && context.address.isInRange(ip("192.0.2.128/25")) };
"""
BOTH_VERSIONS = pytest.mark.parametrize("header_of", [version_1, version_2])


def proxied(protocol: str, **keys: object) -> dict[str, object]:
    return {"protocol": protocol, "trusted_proxies": [PROXY], **keys}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShippedBroker]:
    """Its listeners `sasl_ssl` and `sasl_plaintext` have no proxy, and the three others have one."""
    policies = tmp_path_factory.mktemp("policies")
    (policies / "office.cedar").write_text(POLICY)
    listeners = {
        "sasl_ssl": {"protocol": "sasl_ssl"},
        "sasl_plaintext": {"protocol": "sasl_plaintext"},
        "passed_ssl": proxied("sasl_ssl"),
        "narrow": proxied("sasl_plaintext", allowed_cidrs=CLIENT_NETWORKS),
        "ended": proxied("sasl_plaintext", tls_ends_at_proxy=True, sasl=["PLAIN"]),
    }
    extra = {
        "listeners": [{"name": name, "bind": "127.0.0.1:0"} | keys for name, keys in listeners.items()],
        "limits": {"max_connections_per_ip": PER_ADDRESS},
        "authorization": {
            "super_users": ["User:admin"],
            "authorizers": ["acl", "rbac", "cedar"],
            "cedar": {"policy_dir": str(policies)},
        },
    }
    with ShippedBroker(tmp_path_factory.mktemp("broker"), extra=extra).unharmed() as made:
        yield made


def way_to(broker: ShippedBroker, listener: str) -> Connection:
    mechanism = "PLAIN" if listener == "ended" else "SCRAM-SHA-256"
    return replace(broker.connection(listener), account=broker.admin, mechanism=mechanism)


def send_and_wait_for_the_close(broker: ShippedBroker, listener: str, source: str, data: bytes) -> None:
    with connect_from(source, way_to(broker, listener)) as sock, contextlib.suppress(ConnectionError):
        sock.sendall(data)
        with contextlib.suppress(OSError):  # The broker may have closed already.
            sock.shutdown(socket.SHUT_WR)
        while sock.recv(4096):
            pass


def address_in_the_trail(broker: ShippedBroker, client: Client) -> str:
    topic = client.create_topic()
    events = trail.wait_for(broker, lambda each: each["event_type"] == "topic_create" and topic in str(each))
    return events[0]["client_ip"]


@BOTH_VERSIONS
@pytest.mark.parametrize("listener", ["passed_ssl", "narrow", "ended"])
@pytest.mark.parametrize("address", ["192.0.2.7", "2001:db8::7"])
def test_audit_trail_names_the_client_of_a_trusted_proxy(broker, listener, header_of, address) -> None:
    with ClientFrom(PROXY, way_to(broker, listener), header_of(address)) as client:
        assert address_in_the_trail(broker, client) == address


def test_proxied_client_gets_the_usual_tls_engine(broker) -> None:
    with ClientFrom(PROXY, way_to(broker, "passed_ssl"), version_2("192.0.2.8")):
        assert set(handshakes(broker, "passed_ssl")) == {engine_of_this_run()}


def test_other_peer_connects_directly_under_its_own_address(broker) -> None:
    with ClientFrom(OTHER_PEER, way_to(broker, "passed_ssl")) as client:
        assert address_in_the_trail(broker, client) == OTHER_PEER


def test_requests_after_a_local_header_are_the_proxys_own(broker) -> None:
    with ClientFrom(PROXY, way_to(broker, "passed_ssl"), LOCAL) as client:
        assert address_in_the_trail(broker, client) == PROXY


@pytest.mark.parametrize(
    ("header", "refused"),
    [(version_2("203.0.113.9"), "203.0.113.9"), (LOCAL, PROXY)],
    ids=["a client", "LOCAL"],
)
def test_allowed_networks_refuse_a_client_behind_the_proxy(broker, header, refused) -> None:
    log = LogTail(broker)
    with pytest.raises(Closed):
        ClientFrom(PROXY, way_to(broker, "narrow"), header)
    log.wait_for(f"refused {refused} on narrow: its network is not allowed")


def test_limit_on_connections_counts_each_client_and_not_the_proxy(broker) -> None:
    way, log = replace(way_to(broker, "narrow"), account=None), LogTail(broker)
    with contextlib.ExitStack() as stack:
        for _ in range(PER_ADDRESS + 1):
            stack.enter_context(ClientFrom(PROXY, way, version_1("192.0.2.20")))
        # Either the newest is refused, or on a slow host the oldest makes room for it.
        broker.until(
            lambda: log.lines("192.0.2.20 holds 8 connections") or log.lines("192.0.2.20: the client has not")
        )
        with ClientFrom(PROXY, way_to(broker, "narrow"), version_1("192.0.2.21")) as other:
            assert other.metadata().brokers


def test_failed_login_is_held_against_the_client(broker) -> None:
    with pytest.raises(Refused):
        ClientFrom(PROXY, way_to(broker, "ended").with_password("wrong"), version_2("192.0.2.30"))
    events = trail.wait_for(broker, lambda each: each["client_ip"] == "192.0.2.30")
    assert (events[0]["event_type"], events[0]["result"]) == ("authentication", "failure")


def test_acl_for_a_host_matches_the_client(broker, admin, user) -> None:
    topic = admin.create_topic(fresh())
    rule = m.CreateAclsRequest.AclCreation(
        resource_type=ResourceType.TOPIC,
        resource_name=topic,
        resource_pattern_type=PatternType.LITERAL,
        principal=f"User:{user.user}",
        host="192.0.2.40",
        operation=Operation.READ,
        permission_type=Permission.ALLOW,
    )
    assert admin.call(ApiKey.CREATE_ACLS, 3, m.CreateAclsRequest(creations=[rule])).results[0].error_code == 0
    codes = []
    for address in ("192.0.2.40", "::ffff:192.0.2.40", "192.0.2.41"):
        with ClientFrom(PROXY, way_to(broker, "narrow").as_user(user), version_2(address)) as client:
            codes.append(client.fetch(topic, 0).error_code)
    assert codes == [0, 0, ErrorCode.TOPIC_AUTHORIZATION_FAILED]


def test_policy_sees_the_clients_address_and_tls_that_ended_at_the_proxy(broker, admin, user) -> None:
    admin.create_topic("office")
    codes = []
    for listener, address in (("ended", "192.0.2.200"), ("ended", "192.0.2.50"), ("narrow", "192.0.2.200")):
        with ClientFrom(PROXY, way_to(broker, listener).as_user(user), version_2(address)) as client:
            codes.append(client.fetch("office", 0).error_code)
    assert codes == [0, ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.TOPIC_AUTHORIZATION_FAILED]


@pytest.mark.parametrize("header", [b"", version_2("192.0.2.7")], ids=["no header", "a header"])
def test_listener_whose_tls_ends_at_the_proxy_refuses_other_peers(broker, header) -> None:
    log = LogTail(broker)
    with pytest.raises((Closed, ConnectionError)):
        ClientFrom(OTHER_PEER, way_to(broker, "ended"), header)
    log.wait_for(f"refused {OTHER_PEER} on ended: TLS ends at a proxy here")
    assert "insecure" not in broker.logged()


@BOTH_VERSIONS
@pytest.mark.parametrize("listener", ["sasl_ssl", "sasl_plaintext", "passed_ssl"])
def test_header_from_an_untrusted_peer_is_logged_as_unexpected(broker, listener, header_of) -> None:
    log = LogTail(broker)
    send_and_wait_for_the_close(broker, listener, OTHER_PEER, header_of("192.0.2.60"))
    assert f"{listener}:{OTHER_PEER}" in log.wait_for("unexpected PROXY header")


@pytest.mark.parametrize("listener", ["passed_ssl", "ended"])
def test_header_that_a_client_sends_through_the_proxy_is_not_believed(broker, listener) -> None:
    log = LogTail(broker)
    send_and_wait_for_the_close(broker, listener, PROXY, version_2("192.0.2.61") + version_1("192.0.2.62"))
    assert f"{listener}:192.0.2.61" in log.wait_for("unexpected PROXY header")


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\0\0\0\x0a\0\x12", "did not begin with a PROXY header"),
        (b"PROXY TCP4 192.0.2", "ended within its PROXY header"),
        (b"PROXY TCP4 nonsense\r\n", "is not TCP4 or TCP6"),
        (binary(0x21, 0x11, bytes(5000)), "longer than 4096 bytes"),
    ],
    ids=["missing", "cut off", "malformed", "too long"],
)
def test_bad_header_of_a_trusted_proxy_is_refused_with_its_reason(broker, data, reason) -> None:
    log = LogTail(broker)
    send_and_wait_for_the_close(broker, "passed_ssl", PROXY, data)
    assert f"refused {PROXY} on passed_ssl" in log.wait_for(reason)


def test_health_checks_are_neither_logged_nor_refused(broker) -> None:
    log = LogTail(broker)
    refused = broker.metric("rivven_connections_refused_total", required=False)
    for listener in ("passed_ssl", "narrow", "ended"):
        for check in (b"", LOCAL, UNKNOWN, version_1(PROXY)):
            send_and_wait_for_the_close(broker, listener, PROXY, check)
    for listener in ("sasl_ssl", "sasl_plaintext", "passed_ssl"):
        send_and_wait_for_the_close(broker, listener, OTHER_PEER, b"")
    assert broker.metric("rivven_connections_refused_total", required=False) == refused

    # The log is written in order, so all lines about the checks would come before this one.
    send_and_wait_for_the_close(broker, "sasl_plaintext", OTHER_PEER, b"GET / HTTP/1.1\r\n")
    marker = log.wait_for("HTTP request on a Kafka listener")
    assert log.lines("rivven.server") == [marker]


@pytest.mark.slow
def test_broker_closes_a_connection_whose_header_does_not_arrive(own_directory) -> None:
    listener = {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl", "trusted_proxies": [PROXY]}
    extra = {"listeners": [listener], "limits": {"handshake_timeout_secs": 0.2}}
    with (
        ShippedBroker(own_directory, extra=extra).unharmed() as own,
        connect_from(PROXY, own.connection()) as sock,
    ):
        assert sock.recv(1) == b""
        assert own.logs("its PROXY header did not arrive in time")


@pytest.mark.slow
def test_bearer_token_logs_in_behind_a_proxy_that_is_not_on_the_allowlist(own_directory, tmp_path) -> None:
    listener = proxied("sasl_plaintext", tls_ends_at_proxy=True, sasl=[bearer.MECHANISM])
    with ScriptedIssuer(make_pki(tmp_path / "issuer"), SigningKey("ES256", "es")) as issuer:
        own = bearer.broker_for(own_directory, issuer.settings())
        own.change(
            listeners=[listener | {"name": "ended", "bind": "127.0.0.1:0"}],
            security={"ip_allowlist": {"enabled": True, "cidrs": CLIENT_NETWORKS}},
        )
        with own.unharmed():
            assert own.logs("keys of")
            with ClientFrom(PROXY, own.connection("ended"), version_2("192.0.2.70")) as client:
                client.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism=bearer.MECHANISM))
                assert not client.token(bearer.message(issuer.token()))
                assert bearer.works(client)
            with pytest.raises(Closed), ClientFrom(PROXY, own.connection("ended"), LOCAL) as itself:
                itself.metadata()
