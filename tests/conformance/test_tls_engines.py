"""Which engine of TLS serves a client of the shipped broker. Whoever `ssl` lets in gets in on both."""

from __future__ import annotations

import re
import socket
import ssl
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from rivven.protocol.api import ApiKey
from rivven.protocol.messages import ApiVersionsRequest
from tests.conformance.client import Client
from tests.conformance.process import LogTail
from tests.conformance.tls_peers import Returning, served_by
from tests.conformance.wire import frame
from tests.shipped.authority import Authority, rsa_key
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.tls_engines import WITH_RUSTLS, engine_of_this_run, handshakes

pytestmark = pytest.mark.slow

ENGINE = engine_of_this_run()
ROOT = Authority()
RSA, ECDSA, NAMED = (
    ROOT.issue(key=rsa_key()),
    ROOT.issue(),
    ROOT.issue(key=ed25519.Ed25519PrivateKey.generate()),
)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    directory = tmp_path_factory.mktemp("engines")

    def pair(issued, stem):
        return dict(zip(("cert_path", "key_path"), map(str, issued.write(directory, stem)), strict=True))

    (directory / "root.crt").write_bytes(ROOT.pem)
    several = {"certificates": [pair(ECDSA, "ecdsa")], "sni": {"*.kafka.example": pair(NAMED, "named")}}
    sections = {
        "several": pair(RSA, "rsa") | several,
        "renewed": pair(ROOT.issue(), "renewed"),
        "asking": pair(ECDSA, "ecdsa") | {"ca_path": str(directory / "root.crt"), "client_auth": "required"},
    }
    listeners = [{"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl"}]
    listeners += [listeners[0] | {"name": name, "tls": tls} for name, tls in sections.items()]
    with ShippedBroker(directory, extra={"listeners": listeners}).unharmed() as broker:
        yield broker


def port_of(broker, listener):
    return int(broker.ready["listeners"][listener].rpartition(":")[2])


def served(broker, listener, context, name="localhost"):
    """The engine that answers a request of this client, and the certificate that it shows."""
    before = handshakes(broker, listener)
    with (
        socket.create_connection(("127.0.0.1", port_of(broker, listener)), 15) as sock,
        context.wrap_socket(sock, server_hostname=name) as tls,
    ):
        tls.sendall(frame(ApiKey.API_VERSIONS, 0, ApiVersionsRequest()))
        assert tls.recv(4)
        [engine] = [name for name, count in handshakes(broker, listener).items() if count != before.get(name)]
        return engine, tls.getpeercert(binary_form=True)


def client():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def openssl(directory, command):
    subprocess.run(["openssl", *command.split()], cwd=directory, check=True, capture_output=True)


def test_startup_log_names_the_tls_engine_of_each_listener(broker):
    engines = dict.fromkeys(("sasl_ssl", "several", "renewed"), ENGINE) | {"asking": "ssl"}
    assert broker.ready["tls_engines"] == engines
    broker.logs("listener asking runs TLS on")
    assert re.findall(r"listener (\w+) runs TLS on (\w+)", broker.logged())[:4] == list(engines.items())


@pytest.mark.parametrize(
    ("name", "shown"),
    [(None, ECDSA), ("localhost", ECDSA), ("B1.Kafka.Example", NAMED), ("a.b1.kafka.example", ECDSA)],
)
def test_both_tls_engines_present_the_same_certificate(broker, name, shown):
    assert served(broker, "several", client(), name) == (ENGINE, shown.der)


def test_key_exchange_group_that_rustls_lacks_is_served_by_the_ssl_engine(broker):
    context = client()
    context.set_ecdh_curve("secp521r1")
    assert served(broker, "several", context) == ("ssl", ECDSA.der)


@pytest.mark.parametrize("name", ["a b.kafka.example", "-.kafka.example", "b1.kafka.example.", "1.2.3"])
def test_tls_client_with_an_odd_server_name_is_served(broker, name):
    shown = NAMED if name.endswith(".kafka.example") else ECDSA
    assert served(broker, "several", client(), name)[1] == shown.der


@pytest.mark.parametrize(
    ("version", "engine", "resumed"),
    [(ssl.TLSVersion.TLSv1_2, "ssl", True), (ssl.TLSVersion.TLSv1_3, ENGINE, False)],
    ids=["1.2", "1.3"],
)
def test_tls_sessions_are_resumed_only_with_tls_1_2(broker, version, engine, resumed):
    before = handshakes(broker, "sasl_ssl").get(engine, 0)
    with Returning(broker.connection(), version) as returning:
        assert returning.is_answered()
        assert returning.is_answered()
        assert returning.resumed is resumed
    assert handshakes(broker, "sasl_ssl")[engine] == before + 2


def test_client_certificate_with_a_key_type_that_rustls_lacks_can_log_in(broker, tmp_path):
    shown = ClientFiles(*ROOT.issue(key=ec.generate_private_key(ec.SECP521R1())).write(tmp_path, "client"))
    context = client()
    context.load_cert_chain(shown.certificate, shown.key)
    assert served(broker, "asking", context)[0] == "ssl"


def test_certificate_reload_switches_the_tls_engine_for_the_key_and_drops_no_client(broker, tmp_path):
    def renew(certificate, private):
        (broker.directory / "renewed.crt").write_bytes(certificate)
        (broker.directory / "renewed.key").write_bytes(private)
        der = ssl.PEM_cert_to_DER_cert(certificate.decode())
        broker.until(lambda: served_by(port, seconds=15) == der, 30)
        # The broker may finish the handshake of that probe later than the probe did.
        broker.until(lambda: broker.metric('rivven_connections{listener="renewed"}') == 1, 30)
        return served(broker, "renewed", client())[0]

    port, log, usual = port_of(broker, "renewed"), LogTail(broker), ROOT.issue()
    names = "-subj /CN=localhost -addext subjectAltName=DNS:localhost,IP:127.0.0.1"
    openssl(tmp_path, f"req -x509 -newkey rsa-pss -nodes {names} -keyout odd.key -out odd.crt")
    connection = replace(broker.connection(), bootstrap=f"localhost:{port}", ca=broker.directory / "root.crt")
    with Client(connection) as staying:
        assert renew((tmp_path / "odd.crt").read_bytes(), (tmp_path / "odd.key").read_bytes()) == "ssl"
        assert staying.metadata().brokers
        assert renew(usual.pem, usual.key_pem) == ENGINE
        assert staying.metadata().brokers
    if ENGINE == "rustls":
        log.wait_for("listener renewed runs TLS on ssl: rustls cannot use listeners.renewed.tls.key_path")
        log.wait_for("listener renewed runs TLS on rustls")


@WITH_RUSTLS
@pytest.mark.no_fork
def test_broker_without_tls_listeners_does_not_import_the_rustls_extension(own_directory):
    with ShippedBroker(own_directory, protocols=("plaintext",)) as broker:
        assert broker.ready["tls_engines"] == {}
        assert "rivven_raft" not in Path(f"/proc/{broker.pid}/maps").read_text()
