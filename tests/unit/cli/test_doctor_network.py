"""What the doctor says about names, ports and certificates, of real listeners on this machine."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from rivven.tls import pki
from rivven_cli.doctor.network import ServerAddress, check_server, parse_servers, speaks_tls
from rivven_cli.doctor.report import result_of
from rivven_cli.exits import Exit
from rivven_shared.findings import Finding

TIMEOUT_S = 10.0
Listen = Callable[[ssl.SSLContext | None], ServerAddress]


@pytest.fixture
def listen() -> Iterator[Listen]:
    """Starts listeners; without a context they say something that is not TLS."""
    listening: list[socket.socket] = []

    def serve(server: socket.socket, context: ssl.SSLContext | None) -> None:
        while True:
            try:
                connection, _ = server.accept()
            except OSError:
                return  # closed by the test
            with connection:
                try:
                    if context is None:
                        connection.sendall(b"\x00\x00\x00\x04what")
                    else:
                        with context.wrap_socket(connection, server_side=True) as encrypted:
                            encrypted.recv(1)
                except OSError:
                    continue  # the client did not like it

    def start(context: ssl.SSLContext | None) -> ServerAddress:
        server = socket.create_server(("127.0.0.1", 0))
        listening.append(server)
        threading.Thread(target=serve, args=(server, context), daemon=True).start()
        return ServerAddress("localhost", server.getsockname()[1])

    yield start
    for server in listening:
        server.shutdown(socket.SHUT_RDWR)
        server.close()


class Certificates:
    """An authority and server certificates it issued, at any time."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        key = pki.make_key()
        long_ago = datetime.now(UTC) - timedelta(days=300)
        name = pki.subject_name("Doctor CA")
        self._authority = pki.Authority((pki.make_authority(name, key, long_ago, timedelta(days=900)),), key)
        self.ca = directory / "ca.crt"
        self.ca.write_bytes(pki.certificate_pem(self._authority.certificate))

    def context(self, host: str = "localhost", issued: int = 0, days: int = 90) -> ssl.SSLContext:
        key = pki.make_key()
        request = pki.CertificateRequest(
            pki.subject_name("x"), (pki.alternative_name(host),), "server", timedelta(days=days)
        )
        made = pki.issue(request, key, self._authority, datetime.now(UTC) + timedelta(days=issued))
        file = self._directory / "server.pem"
        file.write_bytes(pki.key_pem(key) + pki.certificate_pem(made))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(file)
        return context


@pytest.fixture
def certificates(tmp_path: Path) -> Certificates:
    return Certificates(tmp_path)


def last(place: ServerAddress, **settings: object) -> Finding:
    texts = {name.replace("_", "."): str(value) for name, value in settings.items()}
    return [*check_server(place, texts, TIMEOUT_S)][-1]


def test_doctor_command_parses_bootstrap_servers_like_librdkafka() -> None:
    assert parse_servers("a, b:1,[::1]:2,SASL_SSL://c:3,[::1]") == [
        ("a", 9092),
        ("b", 1),
        ("::1", 2),
        ("c", 3),
        ("::1", 9092),
    ]
    assert str(ServerAddress("::1", 2)) == "[::1]:2"


def test_doctor_command_distinguishes_a_closed_port_from_one_that_answers(listen: Listen) -> None:
    assert result_of(last(listen(None))) == "ok"
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    found = last(ServerAddress("localhost", port))
    assert (found.area, result_of(found), found.text) == ("port", "failed", "nothing listens there")
    assert found.exit_code == Exit.UNREACHABLE


@pytest.mark.parametrize(
    ("made", "result", "words"),
    [
        ({}, "ok", "until"),
        ({"issued": -77}, "ok", "until"),
        ({"issued": -85}, "warning", "before it expires"),
        ({"issued": -100}, "failed", "expired on"),
        ({"issued": 10}, "failed", "valid from"),
        ({"host": "other.example"}, "failed", "is for other.example, not for localhost"),
        ({"days": 2}, "ok", "until"),
    ],
    ids=str,
)
def test_doctor_command_diagnoses_each_server_certificate_problem(
    listen: Listen, certificates: Certificates, made: dict[str, int], result: str, words: str
) -> None:
    place = listen(certificates.context(**made))
    found = last(place, security_protocol="ssl", ssl_ca_location=certificates.ca)
    assert (found.area, result_of(found)) == ("tls", result)
    assert words in f"{found.text} {found.remedy}"


def test_doctor_command_reports_an_unknown_certificate_authority(
    listen: Listen, certificates: Certificates
) -> None:
    place = listen(certificates.context())
    found = last(place, security_protocol="SASL_SSL")
    assert "CN=Doctor CA" in found.text
    assert "ssl.ca.location" in found.remedy
    assert found.exit_code == Exit.AUTHENTICATION
    missing = last(place, security_protocol="SSL", ssl_ca_location="/no/such/file")
    assert missing.exit_code == Exit.CONFIG


def test_doctor_command_distinguishes_tls_from_plaintext_listeners(
    listen: Listen, certificates: Certificates
) -> None:
    plain, encrypted = listen(None), listen(certificates.context())
    assert "a port with TLS" in last(plain, security_protocol="SSL").remedy
    assert speaks_tls(encrypted, TIMEOUT_S)
    assert not speaks_tls(plain, TIMEOUT_S)
