"""The connection to a source: its logins at a real broker, and what a bad source cannot do."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from contextlib import asynccontextmanager, closing, suppress

import pytest
import uvloop

from rivven.clock import SystemClock
from rivven.config.value_types import Address
from rivven.features.bridges import batches, connection
from rivven.features.bridges.connection import SourceFailed
from rivven.features.bridges.properties import source_settings
from rivven.features.bridges.source import SourceCluster
from rivven.protocol import codec
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import ApiVersionsResponse, MetadataResponse
from rivven.records.batch import Record, build_batch, parse_header
from tests.shipped.broker import ShippedBroker
from tests.shipped.issuer import ScriptedIssuer, SigningKey, unavailable
from tests.shipped.pki import make_pki

MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"]
LOCAL = {"bootstrap.servers": "127.0.0.1:1"}


async def described(properties):
    with closing(SourceCluster(properties, "test", os.urandom, SystemClock())) as source:
        return await source.metadata([])


def failure(asking):
    with pytest.raises(SourceFailed) as raised:
        asyncio.run(asking)
    return raised.value


@pytest.fixture(scope="module")
def issuer(tmp_path_factory):
    with ScriptedIssuer(make_pki(tmp_path_factory.mktemp("issuer"))) as running:
        running.clients["bridge"] = "secret-of-the-bridge"
        yield running


@pytest.fixture(scope="module")
def broker(tmp_path_factory, issuer):
    listener = {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl", "sasl": MECHANISMS}
    extra = {"listeners": [listener], "auth": {"oidc": {"issuers": [issuer.settings()]}}}
    with ShippedBroker(tmp_path_factory.mktemp("logins"), extra=extra) as running:
        yield running


@pytest.mark.skipif(not hasattr(socket, "TCP_KEEPIDLE"), reason="this system has no TCP_KEEPIDLE")
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_connection_to_a_source_sends_keepalives_after_a_minute(broker, run):
    async def options():
        host, _, port = broker.connection().bootstrap.rpartition(":")
        context = ssl.create_default_context(cafile=broker.pki.ca)
        with closing(
            await connection.SourceConnection.open(Address(host, int(port)), "test", context)
        ) as opened:
            sock = opened._receiver.transport.get_extra_info("socket")
            is_on = bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))
            return is_on, sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)

    assert run(options()) == (True, 60)


def login(broker, issuer, mechanism):
    return {
        "bootstrap.servers": broker.connection().bootstrap,
        "security.protocol": "sasl_ssl",
        "ssl.ca.pem": broker.pki.ca.read_text(),
        "sasl.mechanism": mechanism,
        "sasl.username": broker.admin.user,
        "sasl.password": broker.admin.password,
        "sasl.oauthbearer.token.endpoint.url": f"{issuer.url}/token",
        "sasl.oauthbearer.client.id": "bridge",
        "sasl.oauthbearer.client.secret": issuer.clients["bridge"],
        "https.ca.pem": issuer.pki.ca.read_text(),
    }


@pytest.mark.slow
@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_bridge_logs_in_to_its_source_and_reports_a_wrong_login_without_the_secret(broker, issuer, mechanism):
    right = login(broker, issuer, mechanism)
    assert asyncio.run(described(right)).cluster_id
    wrong = right | {"sasl.password": "not-this", "sasl.oauthbearer.client.secret": "not-this"}
    refusal = failure(described(wrong))
    assert refusal.kind == "login" and "not-this" not in refusal.message


@pytest.mark.nightly
def test_bridge_does_not_call_a_login_refused_that_its_source_cannot_check_yet(broker, issuer, monkeypatch):
    monkeypatch.setattr(issuer, "keys", [SigningKey(kid="new")])
    monkeypatch.setattr(issuer, "script", unavailable)
    settings = login(broker, issuer, "OAUTHBEARER")
    assert "cannot check" in failure(described(settings)).message
    monkeypatch.undo()
    assert asyncio.run(described(settings)).cluster_id


@pytest.mark.slow
def test_bridge_verifies_the_source_certificate_and_reports_a_missing_security_protocol(broker, issuer):
    right = login(broker, issuer, "SCRAM-SHA-256")
    for authority in (issuer.pki.ca.read_text(), "", "no certificate"):
        assert failure(described(right | {"ssl.ca.pem": authority})).kind == "trust"
    assert "security.protocol" in failure(described(right | {"security.protocol": "PLAINTEXT"})).message


@pytest.mark.slow
def test_bridge_reports_a_refused_login_although_the_source_closed_the_connection_at_once(
    broker, issuer, monkeypatch
):
    read = connection._Receiver.read

    async def late(receiver, size):
        await asyncio.sleep(0.05)
        return await read(receiver, size)

    monkeypatch.setattr(connection._Receiver, "read", late)
    with pytest.raises(SourceFailed, match="refuses the login"):
        uvloop.run(described(login(broker, issuer, "PLAIN") | {"sasl.password": "not-this"}))


@pytest.mark.nightly
def test_bridge_presents_a_client_certificate_to_a_source_that_requires_one(tmp_path, authority):
    listener = {
        "name": "ssl",
        "bind": "127.0.0.1:0",
        "protocol": "ssl",
        "tls": authority.required_by(tmp_path),
    }
    with ShippedBroker(tmp_path, protocols=("ssl",), extra={"listeners": [listener]}) as broker:
        given = {"bootstrap.servers": broker.connection("ssl").bootstrap, "security.protocol": "SSL"}
        given["ssl.ca.pem"], client = broker.pki.ca.read_text(), authority.issue("bridge")
        assert "certificate" in failure(described(given)).message
        given |= {
            "ssl.certificate.pem": client.certificate.read_text(),
            "ssl.key.pem": client.key.read_text(),
        }
        assert asyncio.run(described(given)).cluster_id


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"bootstrap.servers": ""}, "bootstrap.servers"),
        ({"security.protocol": "TLS"}, "security.protocol"),
        ({"security.protocol": "SASL_SSL"}, "sasl.mechanism"),
        ({"security.protocol": "SASL_SSL", "sasl.mechanisms": "PLAIN"}, "sasl.password"),
        ({"security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER"}, "token.endpoint.url"),
        ({"security.protocol": "SSL", "ssl.ca.location": "ca.pem"}, "read no files"),
        ({"security.protocol": "SSL", "ssl.key.pem": "key"}, "give both"),
        ({"security.protocol": "SSL", "enable.ssl.certificate.verification": "false"}, "always verifies"),
    ],
)
def test_bridge_refuses_unusable_source_connection_properties(given, said):
    with pytest.raises(ValueError, match=said):
        source_settings(LOCAL | given)


@asynccontextmanager
async def scripted(answer, newest=9):
    """A source that answers Metadata with `answer(header)`, and then closes the connection."""
    offered = ApiVersionsResponse.ApiVersion(api_key=ApiKey.METADATA, max_version=newest)
    serving = []

    async def serve(reader, writer):
        serving.append(asyncio.current_task())
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            for reply in (lambda header: frame(header, ApiVersionsResponse(api_keys=[offered])), answer):
                request = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
                if (sent := reply(codec.parse_request_header(request)[0])) is None:
                    await reader.read()
                writer.write(sent or b"")

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        try:
            yield {"bootstrap.servers": f"127.0.0.1:{server.sockets[0].getsockname()[1]}"}
        finally:
            await asyncio.gather(*serving)


def frame(header, response, shift=0):
    parts = codec.write_response_buffers(
        header.api_key, header.api_version, response, header.correlation_id + shift
    )
    return b"".join(parts)


def many_nodes(count):
    brokers = [MetadataResponse.MetadataResponseBroker(node_id=node) for node in range(count)]
    return lambda header: frame(header, MetadataResponse(brokers=brokers))


@pytest.mark.parametrize(
    ("answer", "said"),
    [
        (lambda _: b"\x7f\xff\xff\xff", "announces 2147483647 bytes"),
        (lambda _: b"HTTP/1.1 400 Bad Request\r\n", "announces"),
        (lambda _: b"\0\0\0\x20cut", "closed the connection"),
        (lambda header: frame(header, MetadataResponse(), shift=1), "another request"),
        (
            lambda header: (9).to_bytes(4) + header.correlation_id.to_bytes(4) + b"\0\xff\xff\xff\xff",
            "unusable",
        ),
        (many_nodes(1001), "more than 1000 nodes"),
        (many_nodes(3000), "more than 2000 entries"),
    ],
)
def test_bridge_refuses_a_malformed_response_from_its_source(answer, said, monkeypatch):
    async def ask():
        async with scripted(answer) as properties:
            await described(properties)

    monkeypatch.setattr(connection, "SOURCE_ELEMENTS_MAX", 2000)
    assert said in failure(ask()).message


def test_bridge_request_times_out_when_the_source_does_not_answer(monkeypatch):
    async def ask():
        async with scripted(lambda _: None) as properties:
            await described(properties)

    monkeypatch.setattr(connection, "ANSWER_SECONDS", 0.05)
    assert "does not answer" in failure(ask()).message


@pytest.mark.parametrize(("newest", "spoken"), [(4, 4), (99, 13)])
def test_bridge_negotiates_api_versions_and_replaces_a_closed_source_connection(newest, spoken):
    def answer(header):
        return frame(header, MetadataResponse(cluster_id=str(header.api_version)))

    async def ask():
        async with scripted(answer, newest) as properties:
            with closing(SourceCluster(properties, "test", os.urandom, SystemClock())) as source:
                return [(await source.metadata([])).cluster_id for _ in range(2)]

    assert asyncio.run(ask()) == [str(spoken)] * 2


def test_bridge_does_not_mistake_an_empty_gap_batch_for_a_truncated_source():
    """A replica that was behind during a compaction has such a batch where its leader had records."""
    records = [Record(offset, 1, b"key", None) for offset in range(3)]
    whole, other = (parse_header(build_batch(records, producer_id=each)) for each in (7, 8))
    gap = parse_header(batches.empty_batch(2, 3, 0))
    assert batches.is_same_batch(whole, gap) and batches.is_same_batch(gap, whole)
    assert not batches.is_same_batch(whole, other)
