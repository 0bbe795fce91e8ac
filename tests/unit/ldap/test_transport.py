"""The provider's own sockets, TLS and deadlines, against slapd and against servers that stop halfway."""

import os
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from rivven.plugins import Identity, Refused, Unavailable
from tests.shipped.authority import Authority
from tests.shipped.pki import Pki
from tests.shipped.ports import free_port
from tests.shipped.slapd import Slapd, account, dn_of, provider_with

ANN = Identity("ann", ["analysts", "staff"])
PASSWORD = account("ann").password


def result(tag, code=0, message_id=1):
    """An LDAP message in BER, without a matched DN or a diagnostic message."""
    return bytes([0x30, 12, 2, 1, message_id, tag, 7, 10, 1, code, 4, 0, 4, 0])


BIND, EXTENDED = 0x61, 0x78
INVALID_CREDENTIALS, UNAVAILABLE = 49, 52
TLS_MAY_START = result(EXTENDED)


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with Slapd(tmp_path_factory.mktemp("slapd")) as running:
        yield running


@contextmanager
def scripted(pki, *steps):
    """Serves one connection, and is then silent until the client closes it.

    A step is "TLS", or the answer to the next request. The list that it yields gets what the server has read.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki.certificate, pki.key)
    received = []

    def serve():
        client = listener.accept()[0]
        client.settimeout(60)
        with suppress(ConnectionError, ssl.SSLError):
            for step in steps:
                if step == "TLS":
                    client = context.wrap_socket(client, server_side=True)
                else:
                    received.append(client.recv(65_536))
                    client.sendall(step)
            while data := client.recv(65_536):
                received.append(data)
        client.close()

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        listener.settimeout(60)
        served = thread.submit(serve)
        yield f"127.0.0.1:{listener.getsockname()[1]}", received
        served.result()


@pytest.mark.parametrize(
    ("scheme", "steps"),
    [
        pytest.param("ldaps", [], id="handshake"),
        pytest.param("ldap", [], id="StartTLS"),
        pytest.param("ldap", [TLS_MAY_START[:9]], id="inside-StartTLS"),
        pytest.param("ldap", [TLS_MAY_START], id="handshake-after-StartTLS"),
        pytest.param("ldaps", ["TLS"], id="bind"),
        pytest.param("ldaps", ["TLS", result(BIND)[:9]], id="inside-bind"),
        pytest.param("ldaps", ["TLS", result(BIND)], id="search"),
    ],
)
def test_server_that_falls_silent_is_given_up_and_its_connection_closed(slapd, scheme, steps):
    with scripted(slapd.pki, *steps) as (address, _):
        settings = slapd.settings(urls=[f"{scheme}://{address}"], server_timeout_secs=0.05)
        answer = provider_with(settings).check_password("ann", PASSWORD)
    assert isinstance(answer, Unavailable) and "server_timeout_secs" in answer.reason
    assert not answer.password_was_tried, "only the service has tried to bind"


@pytest.mark.slow
def test_silence_after_a_users_bind_counts_as_a_tried_password(slapd):
    with scripted(slapd.pki, "TLS") as (address, received):
        settings = slapd.settings(urls=[f"ldaps://{address}"], server_timeout_secs=3, user_dn=dn_of("{name}"))
        for key in ("bind_dn", "bind_password", "user_base"):
            settings.pop(key)
        answer = provider_with(settings).check_password("ann", PASSWORD)
    assert PASSWORD.encode() in received[0]
    assert isinstance(answer, Unavailable) and answer.password_was_tried


def test_server_that_refuses_starttls_gets_nothing_more(slapd):
    with scripted(slapd.pki, result(EXTENDED, UNAVAILABLE)) as (address, received):
        answer = provider_with(slapd.settings(urls=[f"ldap://{address}"])).check_password("ann", PASSWORD)
    assert isinstance(answer, Unavailable) and "StartTLS" in answer.reason
    assert len(received) == 1


def test_answer_that_came_before_tls_accepts_no_password(slapd):
    early = TLS_MAY_START + result(BIND) + result(BIND, message_id=2)
    refusal = result(BIND, INVALID_CREDENTIALS)
    alone = {"user_base": None, "user_dn": dn_of("{name}"), "bind_dn": None, "bind_password": None}
    with scripted(slapd.pki, early, "TLS", refusal) as (address, _):
        answer = provider_with(slapd.settings(urls=[f"ldap://{address}"], **alone)).check_password("ann", "x")
    assert isinstance(answer, Refused) and answer.reason.endswith("Invalid credentials")


def test_messages_larger_than_a_sockets_buffer_pass_in_both_directions(slapd):
    from rivven.ldap.connection import Connection
    from rivven.ldap.settings import LdapSettings

    text = "long " * 100_000 + "text"
    user = slapd.add_user("wordy", description=text)
    with Connection(slapd.ldaps, LdapSettings.model_validate(slapd.settings())) as connection:
        assert not connection.bind(dn_of("wordy"), user.password)
        entry = connection.read(dn_of("wordy"), f"(description={text})", ["description"])
    assert entry.values("description") == [text]


def test_no_descriptor_outlives_a_call(slapd):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        silent = f"127.0.0.1:{listener.getsockname()[1]}"
        failing = [f"ldaps://127.0.0.1:{free_port()}", f"ldaps://{silent}", f"ldap://{silent}"]
        before = len(os.listdir("/dev/fd"))
        answer = provider_with(slapd.settings(urls=failing, server_timeout_secs=0.01)).look_up("ann")
        assert isinstance(answer, Unavailable)
        for url in (slapd.ldaps, slapd.starttls):
            assert provider_with(slapd.settings(urls=[url])).check_password("ann", PASSWORD) == ANN
        assert len(os.listdir("/dev/fd")) <= before


def test_intermediate_authority_and_the_name_localhost_are_accepted(tmp_path):
    intermediate = Authority("intermediate", Authority())
    (tmp_path / "ca.pem").write_bytes(intermediate.pem)
    files = intermediate.issue("localhost", dns=["localhost"], addresses=[]).write(tmp_path, "server")
    with Slapd(tmp_path / "slapd", Pki(tmp_path / "ca.pem", *files)) as slapd:
        url = slapd.ldaps.replace("127.0.0.1", "localhost")
        assert provider_with(slapd.settings(urls=[url])).check_password("ann", PASSWORD) == ANN
