"""A failed write on one TLS socket fails no other. Only OpenSSL 3.4 and later can show the fault."""

import socket
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from rivven_client.tls_handshake import tls_context
from rivven_shared.tls import client_context
from tests.shipped.connection import Connection


@pytest.fixture(autouse=True)
def _as_outside_of_the_suite(monkeypatch):
    """The suite isolates all sockets of its process, which would hide one that the product does not."""
    monkeypatch.setattr(ssl.SSLContext, "sslsocket_class", ssl.SSLSocket)


def with_context(context):
    return lambda plain: context.wrap_socket(plain, server_hostname="localhost")


def of_ldap(ca):
    transport = pytest.importorskip("rivven.ldap.transport", exc_type=ImportError)
    return lambda plain: transport.start_tls(plain, "localhost", ca, 20)


CLIENTS = {
    "services": lambda ca: with_context(client_context(ca)),
    "the SDK and the command": lambda ca: with_context(tls_context({"ssl.ca.location": str(ca)})),
    "LDAP": of_ldap,
    "the tests": lambda ca: with_context(Connection("", ca).ssl_context()),
}


def of_the_application(ca):
    return with_context(ssl.create_default_context(cafile=ca))


@pytest.fixture
def serving(pki):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki.certificate, pki.key)
    return context


@pytest.fixture
def connect(serving):
    """Returns the client's and the server's end of a new connection."""

    def connected(shake_hands):
        near, far = socket.socketpair()
        with ThreadPoolExecutor(1) as pool:
            accepted = pool.submit(serving.wrap_socket, far, server_side=True)
            client, server = stack.enter_context(shake_hands(near)), stack.enter_context(accepted.result())
        server.sendall(b"x")
        client.recv(1)  # Session tickets come first, and reading one would empty OpenSSL's queue.
        return client, server

    with ExitStack() as stack:
        yield connected


def fail_to_write(client, server):
    server.close()
    with pytest.raises((ConnectionError, ssl.SSLEOFError)):
        client.sendall(b"lost")


def assert_healthy(client, server):
    client.setblocking(False)
    with pytest.raises(ssl.SSLWantReadError):
        client.recv(1)
    server.sendall(b"x")
    assert client.recv(1) == b"x"


@pytest.mark.parametrize("client", CLIENTS)
def test_failed_write_of_ours_fails_no_socket_of_the_application(pki, connect, client):
    broken, healthy = connect(CLIENTS[client](pki.ca)), connect(of_the_application(pki.ca))
    fail_to_write(*broken)
    assert_healthy(*healthy)


@pytest.mark.parametrize("client", CLIENTS)
def test_failed_write_of_the_application_fails_no_socket_of_ours(pki, connect, client):
    healthy, broken = connect(CLIENTS[client](pki.ca)), connect(of_the_application(pki.ca))
    fail_to_write(*broken)
    assert_healthy(*healthy)


def test_failed_write_does_not_fail_a_write_that_has_to_wait(pki, connect):
    (healthy, _), broken = connect(CLIENTS["services"](pki.ca)), connect(of_the_application(pki.ca))
    healthy.setblocking(False)
    with pytest.raises(ssl.SSLWantWriteError):
        healthy.sendall(bytes(1 << 24))
    fail_to_write(*broken)
    with pytest.raises(ssl.SSLWantWriteError):
        healthy.send(bytes(1 << 24))


@pytest.mark.medium
def test_failed_write_does_not_fail_a_kept_connection_to_aws(pki, serving, connect, monkeypatch):
    pytest.importorskip("boto3")
    from botocore.config import Config

    from rivven_keys.kms_session import open_session
    from rivven_keys.settings import KmsSettings

    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")

    def answer_twice():
        with serving.wrap_socket(listener.accept()[0], server_side=True) as link, link.makefile("rb") as sent:
            for _ in range(2):
                while sent.readline().strip():
                    pass
                sent.read(len(b"{}"))
                time.sleep(0.1)  # Only a read that has to wait meets the fault.
                link.sendall(b'HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\n{"Keys": []}')

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(20)
        pool.submit(answer_twice)
        url, once = f"https://127.0.0.1:{listener.getsockname()[1]}", Config(retries={"max_attempts": 0})
        session = open_session(KmsSettings("alias/test"))
        with closing(
            session.client("kms", "eu-west-1", endpoint_url=url, verify=str(pki.ca), config=once)
        ) as kms:
            assert kms.list_keys()["Keys"] == []
            fail_to_write(*connect(of_the_application(pki.ca)))
            assert kms.list_keys()["Keys"] == []


WITH_GEVENT = """
from gevent import monkey, spawn
monkey.patch_all()
import socket, ssl, sys
from rivven_shared.tls import client_context

serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
serving.load_cert_chain(*sys.argv[2:])

def connect():
    near, far = socket.socketpair()
    server = spawn(serving.wrap_socket, far, server_side=True)
    return client_context(sys.argv[1]).wrap_socket(near, server_hostname="localhost"), server.get()

(healthy, server), (broken, gone) = connect(), connect()
server.sendall(b"x")
healthy.recv(1)
gone.close()
try:
    broken.sendall(b"lost")
except OSError:
    spawn(server.sendall, b"healthy")
    print(healthy.recv(7).decode())
"""


@pytest.mark.medium
def test_sockets_of_gevent_stay_cooperative_and_are_isolated(pki):
    pytest.importorskip("gevent")
    command = [sys.executable, "-c", WITH_GEVENT, pki.ca, pki.certificate, pki.key]
    assert subprocess.check_output(command, text=True, timeout=60) == "healthy\n"
