"""Both engines of TLS between nodes: they work together, refuse the same peers, and let frames gather."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from dataclasses import replace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from rivven.cluster.peer_interfaces import Call, Incompatible
from rivven.config.value_types import parse_address
from rivven.peers.certificates import _Authority, derived_certificates, node_name
from rivven.peers.framed_socket import ANSWER, HEADER, LOGIN_FRAME_BYTES_MAX, REQUEST
from rivven.peers.secret import Secret
from rivven.server import socket_low_water
from rivven.tls import pki
from rivven.tls.contexts import peer_context
from rivven.tls.files import pem_of
from tests.shipped.tls_engines import BOTH, WITH_RUSTLS
from tests.unit.peers.dialing import credentials, dial, logged_in
from tests.unit.peers.nodes import PATIENCE_S, A, Authority, B
from tests.unit.waiting import until


def wires(node):
    return list(node.network._wires._open)


def engines(node):
    return {wire._transport.engine for wire in wires(node)}


def mark(wire):
    return wire._transport.socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT)


@pytest.fixture
def no_timer(monkeypatch):
    """Nothing but the bytes themselves ends a wait."""
    monkeypatch.setattr(socket_low_water, "MARK_SECONDS_MAX", 1000)
    monkeypatch.setattr("rivven.peers.framed_socket.TICK_S", 1000)


@pytest.mark.parametrize("first", BOTH)
@pytest.mark.parametrize("second", BOTH)
async def test_any_two_peer_tls_engines_exchange_frames_of_all_sizes(nodes, no_timer, first, second):
    nodes.engines = {1: first, 2: second}
    one, two = nodes.start(1), nodes.start(2)
    body = os.urandom(3 << 20)
    for size in (0, 8_192, 16_369, 16_370, 24_577, 32_768, 65_536, 262_144, 280_000, len(body)):
        assert await one.ask(2, body[:size]) == await two.ask(1, body[:size]) == body[:size]
    assert (engines(one), engines(two)) == ({first}, {second})
    assert {mark(wire) for wire in wires(one) + wires(two)} == {1}


@pytest.mark.skipif(
    not socket_low_water._HONOURED, reason="the broker does not use SO_RCVLOWAT on this system"
)
@pytest.mark.parametrize("engine", BOTH)
async def test_socket_receive_low_water_mark_is_raised_only_for_a_cluster_members_partial_frame(
    nodes, no_timer, engine
):
    nodes.engines[2] = engine
    two, body = nodes.start(2), os.urandom(100_000)
    stranger = await dial(nodes, two, credentials(1).client.context)
    stranger.writer.write(HEADER.pack(LOGIN_FRAME_BYTES_MAX, 0, 0, 0) + b"x")
    await until(lambda: any(wire._filled for wire in wires(two)))
    assert [mark(wire) for wire in wires(two)] == [1]
    member = await logged_in(nodes, two)
    member.writer.write(HEADER.pack(len(body), REQUEST, Call.SUBMIT, 1) + body[:10])
    await until(lambda: any(mark(wire) > 1 for wire in wires(two)))
    assert await nodes.start(3).ask(2, call=Call.HEARTBEAT) == b"ping"
    for at in range(10, len(body), 999):
        member.writer.write(body[at : at + 999])
        await asyncio.sleep(0)
    member.send(b"vote", REQUEST, Call.STEP)
    assert [await member.frame(), await member.frame()] == [(ANSWER, body), (ANSWER, b"vote")]
    assert {mark(wire) for wire in wires(two)} == {1}


def context_with(fault, *, server_side):
    """It trusts the secret A, and shows a certificate for node 1 with this fault."""
    key = pki.make_key("ecdsa-p256")
    good = derived_certificates([Secret(A)], 1, key)
    chain, name = good.pair.chain, x509.SubjectAlternativeName([x509.DNSName(node_name(1))])
    if fault == "another secret":
        other = derived_certificates([Secret(B)], 1, key)
        chain = other.pair.chain + other.authorities
    elif fault == "another key under the authority's name":
        other = _Authority(Secret(B))
        other._name = x509.load_der_x509_certificate(good.authorities[0]).subject
        chain = (other.issue(pki.subject_name("one"), key, name),)
    elif fault == "another purpose":
        purpose = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CODE_SIGNING])
        chain = (_Authority(Secret(A)).issue(pki.subject_name("one"), key, name, purpose),)
    elif fault == "issued by a node":
        issuer = x509.load_der_x509_certificate(chain[0])
        dates = issuer.not_valid_before_utc, issuer.not_valid_after_utc
        builder = x509.CertificateBuilder(
            issuer.subject, pki.subject_name("one"), key.public_key(), 1, *dates
        )
        issued = builder.add_extension(name, False).sign(key, SHA256())
        chain = (ssl.PEM_cert_to_DER_cert(pki.certificate_pem(issued).decode()), *chain)
    pair = replace(good.pair, chain=chain, certificate=pem_of(chain))
    return peer_context(pair, good.authorities, server_side=server_side)


FAULTS = ["another secret", "another key under the authority's name", "another purpose", "issued by a node"]


@pytest.mark.parametrize("engine", BOTH)
@pytest.mark.parametrize("fault", FAULTS)
async def test_both_peers_refuse_a_certificate_not_derived_from_the_cluster_secret(nodes, engine, fault):
    nodes.engines[2] = engine
    two = nodes.start(2)
    assert await (await dial(nodes, two, context_with(None, server_side=False))).body()
    assert await (await dial(nodes, two, context_with(fault, server_side=False))).rest() == []
    await two.reports("another cluster secret")
    context = context_with(fault, server_side=True)
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context)
    nodes.callback(server.close)
    with pytest.raises(Incompatible, match="another cluster secret"):
        await two.links.handshake(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", [], PATIENCE_S)


@pytest.mark.parametrize("engine", BOTH)
async def test_inter_node_connection_is_refused_without_a_certificate_or_tls_1_3(nodes, engine):
    nodes.engines[2] = engine
    two = nodes.start(2)
    nameless = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    nameless.check_hostname, nameless.verify_mode = False, ssl.CERT_NONE
    assert await (await dial(nodes, two, nameless)).rest() == []
    await two.reports("did not return a certificate")
    older = context_with(None, server_side=False)
    older.minimum_version = older.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        await asyncio.open_connection(*parse_address(two.links.address), ssl=older)


@WITH_RUSTLS
async def test_peer_tls_falls_back_to_ssl_with_a_log_line_for_a_custom_ca_or_an_old_wheel(
    nodes, tmp_path, caplog, monkeypatch
):
    nodes.engines, authority = dict.fromkeys((1, 2, 3, 4), "rustls"), Authority()
    one, two = (nodes.start(n, A, authority.issue(tmp_path, node_name(n))) for n in (1, 2))
    assert "between nodes runs on ssl: cluster.tls" in caplog.text
    four = nodes.start(4)
    monkeypatch.delattr("rivven_raft.RUSTLS_PROTECTS_RECORDS")
    three = nodes.start(3)
    assert "between nodes runs on ssl: the package rivven-raft is too old" in caplog.text
    assert await one.ask(2) == await three.ask(4) == b"ping"
    assert [engines(node) for node in (one, two, three, four)] == [{"ssl"}] * 3 + [{"rustls"}]
