"""The transport on rustls: whom it leaves to `ssl`, its bounds, its checks, and both its ends."""

import contextlib
import errno
import math
import os
import select
import shutil
import socket
import ssl
import subprocess
from collections import deque

import pytest
from cryptography.hazmat.primitives import serialization

from rivven.server.transport import CIPHERTEXT_BYTES_AT_FIRST, DATALESS_BYTES_MAX, WouldBlock, tls_reason
from rivven.tls import pki
from rivven.tls.engines import rustls_pair
from tests.skips import NO_ENGINE
from tests.unit.server.tls_links import ENGINES, Link, Server
from tests.unit.server.tls_records import ALERT, DATA, HANDSHAKE, Client13

rivven_raft = pytest.importorskip("rivven_raft", reason=NO_ENGINE)
rustls = pytest.importorskip("rivven.server.rustls")


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    return Server(tmp_path_factory.mktemp("tls"))


@pytest.fixture
def link(server):
    with Link(server, "rustls") as made:
        yield made


@pytest.mark.parametrize(
    ("name", "group", "version", "engine"),
    [
        ("Broker_1.Example", None, "TLSv1_3", "rustls"),
        ("localhost.", "prime256v1", "TLSv1_3", "rustls"),
        (None, "secp384r1", "TLSv1_3", "rustls"),
        ("localhost", None, "TLSv1_2", "ssl"),
        ("localhost", "secp521r1", "TLSv1_3", "ssl"),
        ("localhost:9092", None, "TLSv1_3", "ssl"),
        ("-odd-.example", None, "TLSv1_3", "ssl"),
    ],
)
def test_rustls_transport_serves_every_client_that_the_ssl_engine_serves(
    server, name, group, version, engine
):
    context = server.client_context()
    context.maximum_version = ssl.TLSVersion[version]
    if group:
        context.set_ecdh_curve(group)
    found = []
    for asked in ENGINES:
        with Link(server, asked, cuts=lambda: 1) as link:
            talk = link.connect(context, name)
            assert talk.echoes()
            found.append((talk.tls.cipher(), talk.tls.session.has_ticket, link.transport.server_name()))
    assert found[0] == found[1]
    assert found[1][2] == (name or "")
    assert link.transport.engine == engine


def test_rustls_serves_a_client_hello_split_over_two_records(server, link):
    def split(flight, sent):
        parts = (sent[5:50], sent[50:])
        return sent if flight else b"".join(sent[:3] + len(part).to_bytes(2) + part for part in parts)

    assert link.connect(server.client_context(), change=split).echoes()


def test_client_that_asks_for_small_tls_records_is_handed_to_the_ssl_engine(server, link):
    """rustls would ignore max_fragment_length, and send records that such a client has no room for."""

    def ask(flight, sent):
        encrypt_then_mac_and_its_neighbour = b"\x00\x16\x00\x00\x00\x17\x00\x00"
        assert flight or encrypt_then_mac_and_its_neighbour in sent
        return sent.replace(encrypt_then_mac_and_its_neighbour, b"\x00\x01\x00\x04\x01\x00\x00\x00")

    with contextlib.suppress(ssl.SSLError):
        link.connect(server.client_context(), change=ask)
    assert link.transport.engine == "ssl"


@pytest.mark.parametrize(
    ("sent", "reason"),
    [(b"GET / HTTP/1.1\r\n", "speaks HTTP"), (b"\0\0\0\x0a\0\x12\0\0\0\0\0\1\xff\xff", "does not speak TLS")],
)
def test_rustls_error_explains_that_the_peer_does_not_speak_tls(link, sent, reason):
    link.sendall(sent)
    assert reason in tls_reason(link.error)


def test_tls_connection_without_a_client_hello_holds_no_resources_and_closes(link):
    link.sendall(b"\x16\x03")
    transport = link.transport
    assert (transport.pending(), transport.held(), transport.peer_chain(), transport.engine) == (0, 0, (), "")
    transport.close()
    assert link.recv(10) == b""


def test_partial_tls_record_is_buffered_and_not_reported_as_pending(server, link):
    records = link.connect(server.client_context()).records(bytes(20_000))
    for sent in range(1, 20):
        link.sendall(records[sent - 1 : sent])
        assert (link.transport.held(), link.transport.pending()) == (sent, 0)
    link.socket.sendall(records[19:-1])
    assert link.transport.receive_into(memoryview(bytearray(384))) == 384
    assert link.transport.pending() == 16_000
    link.serve()
    assert (link.transport.held(), link.transport.pending()) == (20_000 - 16_384 + 22 - 1, 0)
    link.sendall(records[-1:])
    assert (link.transport.held(), len(link.data)) == (0, 20_000 - 384)


def test_rustls_delivers_all_data_in_order_through_a_small_socket(server, link):
    talk = link.connect(server.client_context())
    link.transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    pieces = [bytes([number]) * (1 + 300 * number) for number in range(60)] + [b"x"] * 3000
    out, heard, blocked = deque(map(memoryview, pieces)), b"", 0
    while out:
        before = sum(map(len, out))
        try:
            assert link.transport.send(out) == before - sum(map(len, out))
        except WouldBlock as wait:
            assert wait.needs_write and sum(map(len, out)) == before
            blocked += 1
        heard += talk.read()
    assert blocked
    assert heard == b"".join(pieces)


def test_rustls_sends_close_notify_on_close_and_an_alert_on_damage(server):
    with Link(server, "rustls") as link:
        talk = link.connect(server.client_context())
        link.transport.close()
        talk.listen()
        assert talk.tls.read() == b""
    with Link(server, "rustls") as link:
        talk = link.connect(server.client_context())
        link.sendall(talk.records(b"data").replace(b"\x00\x15", b"\x00\x14", 1))
        with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
            talk.read()


@pytest.mark.medium
@pytest.mark.parametrize(
    "record",
    [
        lambda client: client.key_update(),
        lambda client: client.record(DATA, b""),
        lambda client: client.record(DATA, b"x") + b"".join(client.key_update() for _ in range(20)),
    ],
)
def test_rustls_limits_tls_messages_without_data(server, link, record):
    client, sent = server.hand_made(Client13, link), 0
    while not link.ending:
        assert sent < 2 * DATALESS_BYTES_MAX
        made = record(client)
        link.sendall(made)
        sent += len(made)
    assert link.error.reason == "the peer sends messages without data"


def test_rustls_does_not_pile_up_replies_to_key_updates(server, link):
    client = server.hand_made(Client13, link)
    link.sendall(b"".join(client.key_update() + client.record(DATA, b"data") for _ in range(500)))
    link.transport.send(deque([memoryview(b"answer")]))
    assert len(link.data) == 2000
    assert len(link.recv(1 << 20)) < 100


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("cut", range(1, 5))
def test_rustls_refuses_data_in_the_middle_of_a_key_update(server, engine, cut):
    with Link(server, engine) as link:
        client = server.hand_made(Client13, link)
        link.sendall(client.record(DATA, b"one") + client.record(HANDSHAKE, b"\x18\0\0\1\0"[:cut]))
        assert not link.ending
        link.sendall(client.record(DATA, b"two"))
        assert link.finish() == (b"one", "refused")


def test_fragmented_tls_key_update_survives_a_send_between_its_records(server, link):
    client = server.hand_made(Client13, link)
    link.sendall(client.record(HANDSHAKE, b"\x18\0"))
    assert link.transport.send(deque([memoryview(b"answer")])) == 6
    link.sendall(client.key_update(sent_before=2) + client.record(DATA, b"data"))
    assert link.finish() == (b"data", "ended")


@pytest.mark.parametrize(
    ("kind", "content", "alert"),
    [
        (0, bytes([DATA]) * 16_385 + bytes(199), "RECORD_OVERFLOW"),  # 16,384 bytes of data, and padding
        (DATA, bytes(16_385), "RECORD_OVERFLOW"),
        (HANDSHAKE, b"\x18\0\0\1\2", "ILLEGAL_PARAMETER"),
        (HANDSHAKE, b"\x18\0\0\2\0\0", "DECODE_ERROR"),
        (HANDSHAKE, b"\x18\0\0\1\0" * 2, "UNEXPECTED_MESSAGE"),
    ],
    ids=["padded too far", "too long", "unknown request", "long key update", "two key updates"],
)
def test_rustls_refuses_a_forbidden_record_with_its_alert(server, link, kind, content, alert):
    client = server.hand_made(Client13, link)
    link.sendall(client.record(DATA, b"before") + client.record(kind, content))
    assert (link.data, link.ending) == (b"before", "refused")
    with pytest.raises(ssl.SSLError, match=alert):
        client.read()


@pytest.mark.parametrize(
    ("kind", "content"),
    [(HANDSHAKE, b""), (0, b""), (ALERT, b"\3\0"), (ALERT, b"\2\x5a")],
    ids=["empty handshake", "only padding", "unknown alert level", "fatal user_canceled"],
)
def test_rustls_accepts_no_data_after_a_malformed_record(server, link, kind, content):
    """rustls itself would keep each empty handshake record for the life of the connection."""
    client = server.hand_made(Client13, link)
    link.sendall(client.record(DATA, b"one") + client.record(kind, content) + client.record(DATA, b"two"))
    assert (link.data, link.ending) == (b"one", "refused")


def test_rustls_transport_sends_no_data_after_its_close_notify(server, link):
    talk = link.connect(server.client_context())
    link.transport.notify_close()
    with pytest.raises(ssl.SSLError, match="SHUTDOWN"):
        link.transport.send(deque([memoryview(b"late")]))
    link.transport.notify_close()
    assert len(link.socket.recv(1000, socket.MSG_PEEK)) == 22 + 2
    assert talk.read() == b""


def test_rustls_can_send_responses_after_the_peers_close_notify(server, link):
    client = server.hand_made(Client13, link)
    link.sendall(client.record(DATA, b"ping") + client.record(ALERT, b"\1\0"))
    assert (link.data, link.ending) == (b"ping", "ended")
    link.transport.send(deque([memoryview(b"pong")]))
    link.transport.notify_close()
    assert (client.read(), client.read()) == (b"pong", b"")


@pytest.mark.parametrize("sizes", [(1, 2, 3), (8, 40_000, 5, 9_000), (16_384, 1, 16_383), (100,) * 400])
def test_rustls_sends_buffers_in_full_tls_records(server, link, sizes):
    talk, pieces = link.connect(server.client_context()), [os.urandom(size) for size in sizes]
    assert link.transport.send(deque(map(memoryview, pieces))) == sum(sizes)
    assert len(link.socket.recv(1 << 20, socket.MSG_PEEK)) == sum(sizes) + 22 * math.ceil(sum(sizes) / 16_384)
    assert talk.read() == b"".join(pieces)


def test_rustls_session_refuses_a_records_per_key_limit_that_differs_from_its_own(server, link):
    limits = {"first_read_bytes": 1, "dataless_bytes_max": 1, "ciphertext_per_data": 1}
    rivven_raft.TlsSession(link.socket, server.settings_for(""), **limits, records_per_key=1 << 24)
    with pytest.raises(ValueError, match="rustls updates a key after"):
        rivven_raft.TlsSession(link.socket, server.settings_for(""), **limits, records_per_key=3)


def test_python_ssl_connection_closes_before_exceeding_the_byte_limit_of_its_tls_key(server, monkeypatch):
    monkeypatch.setattr("rivven.server.transport.BYTES_PER_KEY", 3000)
    with Link(server, "ssl") as link:
        talk = link.connect(server.client_context())
        with pytest.raises(ssl.SSLError, match="the most data that one TLS key"):
            for _ in range(4):
                link.transport.send(deque([memoryview(bytes(990))]))
        assert len(talk.read()) == 3 * 990


def patiently(transport, call, *arguments):
    while True:
        with contextlib.suppress(WouldBlock):
            return call(*arguments)
        select.select([transport.socket], [], [], 0.05)


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
@pytest.mark.parametrize("suite", ["AES_128_GCM_SHA256", "AES_256_GCM_SHA384", "CHACHA20_POLY1305_SHA256"])
def test_each_rustls_cipher_suite_carries_data_both_ways(server, suite):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        command = ["openssl", "s_client", "-quiet", "-ciphersuites", f"TLS_{suite}", "-connect", address]
        with (
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as client,
            listener.accept()[0] as sock,
        ):
            sock.setblocking(False)
            transport = rustls.RustlsTransport(sock, server.context, server.settings_for)
            patiently(transport, transport.handshake)
            client.stdin.write(b"ping")
            buffer = memoryview(bytearray(10))
            assert buffer[: patiently(transport, transport.receive_into, buffer)] == b"ping"
            transport.send(deque([memoryview(b"pong")]))
            assert (client.stdout.read(4), transport.engine) == (b"pong", "rustls")


def test_rustls_limits_its_first_reads_until_the_peer_has_sent_application_data(server, link):
    talk, buffer = link.connect(server.client_context()), memoryview(bytearray(1 << 20))
    link.socket.sendall(b"".join(talk.records(bytes(1000)) for _ in range(100)))
    sizes = [link.transport.receive_into(buffer) for _ in range(3)]
    assert 10_000 < sizes[0] <= CIPHERTEXT_BYTES_AT_FIRST < sizes[1]
    assert sum(sizes) == 100_000


@contextlib.contextmanager
def nodes(server, of_client, of_server):
    """Two sessions that ask for each other's certificate, with the verdict of each end."""
    pairs = [rustls_pair(server.files.pairs[0])]
    left, right = socket.socketpair()
    with left, right:
        left.setblocking(False)
        right.setblocking(False)
        yield [
            rustls.new_session(sock, rivven_raft.TlsSettings(pairs, server_side=side, verify=verify))
            for sock, side, verify in ((left, False, of_client), (right, True, of_server))
        ] + [left]


def shake_hands(client, served):
    assert [(client.handshake(), served.handshake()) for _ in range(2)] == [(False, False), (True, True)]


def test_rustls_client_and_server_each_verify_the_others_chain(server):
    judged, buffer = [], bytearray(10)
    with nodes(server, judged.append, judged.append) as (client, served, _):
        shake_hands(client, served)
        assert judged == [client.peer_chain(), served.peer_chain()] == [list(server.files.pairs[0].chain)] * 2
        assert client.send([b"he", b"", memoryview(b"llo")], 4) == 4
        assert buffer[: served.receive_into(buffer, 100)] == b"hell"


@pytest.mark.parametrize(
    ("verify", "why"),
    [(lambda _: "it is revoked", "it is revoked"), (lambda _: 1 / 0, "Zero"), (bool, "str")],
)
def test_refused_certificate_chain_is_explained_at_both_ends_of_a_rustls_connection(server, verify, why):
    with nodes(server, lambda _: None, verify) as (client, served, _):
        with pytest.raises(ssl.SSLCertVerificationError) as refused:
            shake_hands(client, served)
        assert why in refused.value.verify_message
        with pytest.raises(ssl.SSLError, match="ALERT_CERTIFICATE_UNKNOWN"):
            client.receive_into(bytearray(10), 100)


def test_rustls_refuses_a_client_without_a_certificate_where_one_is_required(server):
    pairs = [rustls_pair(server.files.pairs[0])]
    settings = rivven_raft.TlsSettings(pairs, server_side=True, verify=lambda _: None)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(server, "settings_for", lambda _: settings)
        with Link(server, "rustls") as link:
            link.connect(server.client_context())
    assert link.error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE"


def test_rustls_panic_becomes_an_error_of_only_its_connection(server):
    def panic(_chain):
        raise rivven_raft.Panic("pyo3 turns this into a panic of Rust")

    with nodes(server, lambda _: None, panic) as (client, served, _):
        with pytest.raises(ssl.SSLError, match="internal error"):
            shake_hands(client, served)
        with pytest.raises(ssl.SSLError, match="internal error"):
            served.receive_into(bytearray(10), 100)
        served.notify_close()


def test_rustls_session_refuses_wrong_buffers_and_a_closed_socket(server):
    with nodes(server, lambda _: None, lambda _: None) as (client, served, sock):
        with pytest.raises(ValueError, match="handshake is not done"):
            client.send([b"early"], 100)
        shake_hands(client, served)
        gaps = memoryview(bytearray(10))[::2]
        for wrong in (b"fixed", bytearray(), gaps):
            with pytest.raises(ValueError, match="the buffer must be"):
                client.receive_into(wrong, 100)
        with pytest.raises(ValueError, match="contiguous"):
            client.send([gaps], 100)
        sock.close()
        with socket.socket(), pytest.raises(OSError) as closed:  # The new socket has the old number.
            client.send([b"late"], 100)
        assert closed.value.errno == errno.EBADF


def test_rustls_refuses_a_key_that_does_not_match_its_certificate(server):
    chain, key = rustls_pair(server.files.pairs[0])
    other = pki.make_key().private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    for pair in ((chain, other), (chain, b"no key"), ([], key), ([chain[0][:100]], key)):
        with pytest.raises(ValueError, match=r"key|certificate"):
            rivven_raft.TlsSettings([pair], server_side=True)


def test_rustls_client_skips_session_tickets_from_a_server_on_the_ssl_engine(server):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(server.ca.with_name("server.crt"), server.ca.with_name("server.key"))
    context.num_tickets = 3
    pairs, buffer = [rustls_pair(server.files.pairs[0])], bytearray(10)
    left, right = socket.socketpair()
    left.setblocking(False)
    right.setblocking(False)
    with left, context.wrap_socket(right, server_side=True, do_handshake_on_connect=False) as served:
        settings = rivven_raft.TlsSettings(pairs, server_side=False, verify=lambda _: None)
        client = rustls.new_session(left, settings)
        assert not client.handshake()
        with pytest.raises(ssl.SSLWantReadError):
            served.do_handshake()
        assert client.handshake()
        served.do_handshake()
        assert left.recv(1, socket.MSG_PEEK), "the tickets wait in the socket"
        served.send(b"hello")
        assert buffer[: client.receive_into(buffer, 1 << 16)] == b"hello"
