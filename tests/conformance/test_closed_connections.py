"""However a connection ends, the broker frees it without the garbage collector."""

import socket
import ssl
import struct
from base64 import b64encode
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer, Producer

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from tests.conformance import bearer
from tests.conformance.client import Client, batch, fetch_request, fresh, produce_request
from tests.conformance.member import classic_join
from tests.conformance.sharing import Sharer, in_session
from tests.conformance.web import web_of
from tests.conformance.wire import Closed, Refused, frame
from tests.console.visitor import Visitor
from tests.shipped.broker import QUICK_DECOYS, ShippedBroker
from tests.shipped.census import (
    ENGINES_AND_LOOPS,
    TLS_STATE,
    take_census,
    wait_until_freed,
    without_collector,
)
from tests.shipped.connection import Account
from tests.shipped.pki import https_context
from tests.shipped.registry import RegistryHttp, record
from tests.shipped.tls_engines import handshakes

pytestmark = pytest.mark.slow

OF_A_CONNECTION = ("ClientConnection", "HttpConnection", "PlainTransport", "ProtocolCore", *TLS_STATE)
MECHANISMS = ["SCRAM-SHA-256", "PLAIN", "OAUTHBEARER"]

MAY_OUTLIVE_IT = ("AdminRequest", "HttpPeer", "RequestContext", "Session")
"""A console login or a task that began in a request keeps these. None may become garbage."""


@pytest.fixture(scope="module", params=ENGINES_AND_LOOPS)
def broker(request, tmp_path_factory, authority, issuer):
    engine, loop = request.param
    directory = tmp_path_factory.mktemp("broker")
    made = ShippedBroker(directory, protocols=("sasl_ssl", "sasl_plaintext"))
    listeners = [
        {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl", "sasl": MECHANISMS},
        {"name": "sasl_plaintext", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"},
        {"name": "ssl", "bind": "127.0.0.1:0", "protocol": "ssl", "tls": authority.required_by(directory)},
    ]
    logins = {
        "mtls_mapping": {"type": "common_name", "prefix": "x509:"},
        "oidc": {"issuers": [issuer.settings(prefix="idp-")]},
    }
    made.change(listeners=listeners, auth=QUICK_DECOYS["auth"] | logins)
    made.choose_tls_engine(engine)
    with without_collector(made, loop).unharmed():
        bearer.login(made, issuer.token()).close()  # httpx leaves cycles when it fetches the issuer's keys.
        assert handshakes(made, "sasl_ssl") == {engine: 1}
        take_census(made)
        yield made


@pytest.fixture(params=["sasl_ssl", "sasl_plaintext"])
def connection(request, broker):
    return broker.connection(request.param)


def assert_all_freed(broker):
    wait_until_freed(broker, OF_A_CONNECTION, MAY_OUTLIVE_IT)


def address_of(text):
    host, _, port = text.rpartition(":")
    return host, int(port)


def reset(sock):
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


def close(sock):
    sock.close()


def read_to_end(sock):
    try:
        while sock.recv(1 << 16):
            pass
    except ConnectionError, ssl.SSLError:
        pass


def test_census_sees_an_open_connection(broker):
    with Client(broker.connection()):
        assert take_census(broker).alive["ClientConnection"] == 1
    assert_all_freed(broker)


def test_connections_of_a_real_client_are_freed(broker, connection):
    with Client(connection) as admin:
        topic = admin.create_topic()
    producer = Producer(connection.librdkafka(enable_idempotence=True))
    for _ in range(5):
        producer.produce(topic, b"value")
        assert producer.flush(60) == 0
    del producer
    consumer = Consumer(connection.librdkafka(group_id=fresh(), auto_offset_reset="earliest"))
    try:
        consumer.subscribe([topic])
        assert len(consumer.consume(5, 60)) == 5
    finally:
        consumer.close()
    assert_all_freed(broker)


@pytest.mark.parametrize("listener", ["sasl_ssl", "sasl_plaintext", "ssl", "admin", "metrics"])
def test_connections_that_never_get_to_a_request_are_freed(broker, listener):
    address = address_of((broker.ready | broker.ready["listeners"])[listener])
    for start in (
        b"",
        b"\x16\x03\x01\x01\x00cut off",
        b"neither TLS nor Kafka\r\n\r\n",
        b"PROXY UNKNOWN\r\n",
    ):
        for leave in (close, reset):
            sock = socket.create_connection(address)
            sock.sendall(start)
            leave(sock)
    with socket.create_connection(address, 60) as last:  # Its end shows that the others were accepted.
        last.shutdown(socket.SHUT_WR)
        read_to_end(last)
    assert_all_freed(broker)


def test_connections_with_and_without_a_client_certificate_are_freed(broker, authority):
    with Client(broker.connection("ssl").with_certificate(authority.issue("somebody"))) as client:
        client.metadata()
    with pytest.raises((Closed, ssl.SSLError)), Client(broker.connection("ssl")) as client:
        client.metadata()
    with pytest.raises(ssl.SSLCertVerificationError):
        Client(broker.connection().with_ca(authority.ca))
    assert_all_freed(broker)


def test_connections_that_are_refused_are_freed(broker, connection):
    with pytest.raises(Refused):
        Client(connection.as_user(Account(fresh(), "wrong")))
    with Client(connection, login=False) as client, pytest.raises(Closed):
        client.metadata()
    versions = frame(ApiKey.API_VERSIONS, 0, m.ApiVersionsRequest())
    for malformed in (b"\xff" * 4, versions + b"\xff" * 4, b"\0\0\0\x0a\0\x03" + b"\xff" * 8):
        with Client(connection) as client:
            client.send_raw(malformed)
            read_to_end(client.sock)
    assert_all_freed(broker)


def test_connections_with_a_password_or_a_token_are_freed(broker, issuer):
    plain = broker.connection().with_mechanism("PLAIN")
    Client(plain).close()
    with pytest.raises(Refused):
        Client(plain.as_user(Account(fresh(), "wrong")))
    bearer.login(broker, issuer.token()).close()
    for token in ("no token", issuer.token()[:-8]):
        with pytest.raises(Refused):
            bearer.login(broker, token)
    assert_all_freed(broker)


def parked_share_fetch(client, topic):
    sharer = Sharer(client, topic)
    assert sharer.fetch() == []
    request = in_session(m.ShareFetchRequest, sharer.names, sharer.epoch, max_records=1, max_wait_ms=600_000)
    client.send(ApiKey.SHARE_FETCH, 2, request)


def parked_fetch(client, topic):
    client.send(ApiKey.FETCH, 12, fetch_request(topic, 0, max_wait_ms=600_000))


def parked_repeated_fetch(client, topic):
    for _ in range(3):
        client.fetch(topic, 0, max_wait_ms=1)
    parked_fetch(client, topic)


def pending_produces(client, topic):
    for _ in range(3):
        client.produced(topic, b"value")
    client.send_raw(frame(ApiKey.PRODUCE, 9, produce_request(topic, batch(b"value"))) * 20)


def long_produce(client, topic):
    client.send(ApiKey.PRODUCE, 9, produce_request(topic, *[batch(b"value")] * 3000))


def half_a_large_request(client, topic):
    client.send_raw(frame(ApiKey.PRODUCE, 9, produce_request(topic, batch(bytes(600_000))))[:300_000])


def unread_answer(client, topic):
    for _ in range(8):
        client.produced(topic, bytes(900_000))
    client.send(ApiKey.FETCH, 12, fetch_request(topic, 0))
    client.sock.recv(1)


def waiting_join(client, topic):
    assert classic_join(client, topic, topic).error_code == 0
    protocol = m.JoinGroupRequest.JoinGroupRequestProtocol(name="range", metadata=b"")
    times = {"session_timeout_ms": 600_000, "rebalance_timeout_ms": 600_000}
    second = m.JoinGroupRequest(group_id=topic, protocol_type="consumer", protocols=[protocol], **times)
    client.send(ApiKey.JOIN_GROUP, 3, second)  # It waits for the first member.


def kill_all_sessions(broker):
    web = web_of(broker)
    for session in web.get("/v1/sessions").json["items"]:
        assert web.ask("DELETE", f"/v1/sessions/{session['id']}").status in (200, 204, 404)


@pytest.mark.parametrize("ending", ["close", "reset", "revoke"])
def test_connections_that_end_during_a_request_are_freed(broker, connection, ending):
    with ExitStack() as stack:
        clients = []
        for begin in (
            parked_fetch,
            parked_repeated_fetch,
            parked_share_fetch,
            pending_produces,
            long_produce,
            half_a_large_request,
            unread_answer,
            waiting_join,
        ):
            client = stack.enter_context(Client(connection, receive_buffer=1 << 16))
            clients.append(client)
            begin(client, client.create_topic())
            if ending != "revoke":
                {"close": close, "reset": reset}[ending](client.sock)
        if ending == "revoke":
            kill_all_sessions(broker)
        assert_all_freed(broker)


def test_muted_connection_is_freed(broker, connection):
    with Client(connection) as admin:
        topic, account = admin.create_topic(), admin.create_user()
        admin.allow(account.user, Operation.WRITE, ResourceType.TOPIC, topic)
        kind = m.AlterClientQuotasRequest
        entity = kind.EntityData(entity_type="user", entity_name=account.user)
        entry = kind.EntryData(entity=[entity], ops=[kind.OpData(key="producer_byte_rate", value=1024.0)])
        assert admin.call(ApiKey.ALTER_CLIENT_QUOTAS, 1, kind(entries=[entry])).entries[0].error_code == 0
    with Client(connection.as_user(account)) as client:
        request = produce_request(topic, batch(bytes(500_000)))
        assert client.call(ApiKey.PRODUCE, 9, request).throttle_time_ms
        kill_all_sessions(broker)
        assert_all_freed(broker)


@pytest.mark.parametrize("loop", ["uvloop", "asyncio"])
def test_connections_that_time_out_are_freed(tmp_path, loop):
    limits = {"handshake_timeout_secs": 2, "connection_timeout_secs": 3, "idle_timeout_secs": 1}
    broker = without_collector(ShippedBroker(tmp_path / "broker", extra={"limits": limits}), loop)
    with broker.unharmed(), ExitStack() as stack:
        take_census(broker)
        sockets = [
            stack.enter_context(socket.create_connection(address_of(broker.connection().bootstrap), 60)),
            stack.enter_context(socket.create_connection(address_of(broker.ready["admin"]), 60)),
            stack.enter_context(Client(broker.connection(), login=False)).sock,
            stack.enter_context(Client(broker.connection())).sock,
        ]
        for sock in sockets:
            read_to_end(sock)
        assert_all_freed(broker)


def test_connections_of_the_admin_api_and_of_metrics_are_freed(broker):
    web, topic = web_of(broker), fresh()
    assert broker.metrics()
    assert web.post("/v1/topics", {"name": topic}).status == 201
    assert web.post("/v1/topics", {"name": topic}).status == 409
    assert web.post("/v1/topics", {"unknown": 1}).status == 422
    assert web.get("/v1/topics").status == 200
    assert web.get("/v1/nothing").status == 404
    assert web.as_nobody().get("/v1/topics").status == 401
    assert web.as_user(Account(fresh(), "wrong")).get("/v1/topics").status == 401
    with Client(broker.connection()) as admin:
        assert web.as_user(admin.create_user()).post("/v1/topics", {"name": fresh()}).status == 403
    assert_all_freed(broker)


def test_connections_of_the_console_and_its_relayed_requests_are_freed(broker):
    with Client(broker.connection()) as admin:
        topic = admin.create_topic()
    visitor = Visitor(web_of(broker))
    assert visitor.web.get("/console/").status == 200
    visitor.do("POST", f"/topics/{topic}/messages", value={"text": "v"})
    assert visitor.found(topic) == [(0, 0)]
    assert visitor.ask("POST", "/topics/missing/search").status == 404
    assert_all_freed(broker)


def test_connections_of_the_registry_are_freed(broker):
    with RegistryHttp(broker) as registry:
        assert isinstance(registry.register(fresh(), record()), int)
        assert registry.register(fresh(), "no schema") == "E42201"
        assert registry.read("/subjects/missing/versions") == "E40401"
    assert_all_freed(broker)


@pytest.mark.parametrize("leave", [close, reset])
def test_http_connections_that_end_during_a_request_are_freed(broker, leave):
    login = b64encode(f"{broker.admin.user}:{broker.admin.password}".encode()).decode()
    head = (
        f"HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {login}\r\nContent-Type: application/json\r\n"
    )
    for request in (
        "GET /v1/top",
        "no HTTP\r\n\r\n",
        f"GET /v1/topics {head}\r\n",
        f"POST /v1/topics {head}Content-Length: 100\r\n\r\n{{",
        f"POST /registry/subjects/s/versions {head}Content-Length: 100\r\n\r\n{{",
    ):
        plain = socket.create_connection(address_of(broker.ready["admin"]))
        sock = https_context(broker.pki.ca).wrap_socket(plain, server_hostname="localhost")
        sock.sendall(request.encode())
        assert take_census(broker).alive["HttpConnection"]
        leave(sock)
    assert_all_freed(broker)
