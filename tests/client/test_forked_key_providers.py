"""Each key provider in a child of `gunicorn --preload`, which gevent may patch only after the fork."""

import ssl
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.shipped.gcp_kms import KEY, FakeCloudKms
from tests.shipped.kms import ACCESS_KEY, REGION, ScriptedKms
from tests.shipped.pki import make_pki
from tests.shipped.softhsm import SoftToken
from tests.shipped.transit import ROLE, Token, TransitServer

pytestmark = pytest.mark.slow

START = """
import os, signal, sys, threading, time, traceback
from pathlib import Path

from rivven_keys.secret_reference import SecretReference as Secret
from rivven_keys.settings import *

connections = []
sys.addaudithook(lambda event, _: connections.append(event) if event == "socket.connect" else None)

def use():
    key = os.urandom(32)
    assert provider.unwrap(provider.wrap("", key, {}), {}) == key

def use_from_greenlets():
    import gevent.monkey
    gevent.monkey.patch_all()
    gevent.joinall([gevent.spawn(use) for _ in range(4)], raise_error=True)

def use_over_a_new_connection():
    connections.clear()
    use()
    assert connections, "the child has used its parent's connection"

def in_child(work):
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0, f"{work.__name__} has failed or hung"
        return
    signal.alarm(40)
    try:
        work()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
"""

WITH_GEVENT = """
in_child(use_from_greenlets)
use()
in_child(use_from_greenlets)
use()
"""

WITH_A_CONNECTION = """
use()
in_child(use_over_a_new_connection)
use()
"""


def run(program):
    command = [sys.executable, "-c", START + program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr


@contextmanager
def with_tls(server, folder):
    """Runs a scripted server, and yields its URL and the file of its authority."""
    pki = make_pki(folder / "pki")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki.certificate, pki.key)
    with server:
        server.speak_tls(context)
        yield server.url.replace("http://127.0.0.1", "https://localhost"), str(pki.ca)


# Each of these fixtures is the part of a program that makes `provider`.


@pytest.fixture
def transit():
    return TransitServer()


@pytest.fixture
def vault(transit, tmp_path, monkeypatch):
    monkeypatch.setenv("TEST_SECRET_ID", ROLE[1])
    with with_tls(transit, tmp_path) as (url, ca):
        yield f"""
from rivven_keys.vault import VaultProvider
auth = VaultAuth("approle", role_id={ROLE[0]!r}, secret_id=Secret("env:TEST_SECRET_ID"))
provider = VaultProvider(VaultSettings({url!r}, auth, ca_path=Path({ca!r}), timeout_secs=30))
"""


@pytest.fixture
def aws(tmp_path, monkeypatch):
    monkeypatch.setenv("TEST_KEY_ID", ACCESS_KEY[0])
    monkeypatch.setenv("TEST_SECRET", ACCESS_KEY[1])
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with with_tls(ScriptedKms(), tmp_path) as (url, ca):
        yield f"""
from rivven_keys.kms import KmsProvider
provider = KmsProvider(KmsSettings(
    {ScriptedKms.ALIAS!r}, {REGION!r}, {url!r}, ca_path=Path({ca!r}), timeout_secs=30,
    access_key_id=Secret("env:TEST_KEY_ID"), secret_access_key=Secret("env:TEST_SECRET"),
))
"""


@pytest.fixture
def google(tmp_path):
    with with_tls(server := FakeCloudKms(), tmp_path) as (url, ca):
        credentials = server.section(tmp_path, url)["credentials"]
        yield f"""
from rivven_keys.gcp_kms import GcpKmsProvider
provider = GcpKmsProvider(GcpKmsSettings({KEY!r}, Secret({credentials!r}), {url!r}, 30, Path({ca!r})))
"""


@pytest.fixture
def hsm(tmp_path, monkeypatch):
    token = SoftToken(tmp_path, monkeypatch)
    return f"""
from rivven_keys.pkcs11 import Pkcs11Provider
pin = Secret({f"file:{token.pin}"!r})
provider = Pkcs11Provider(Pkcs11Settings({str(token.settings.module)!r}, {token.label!r}, pin, "rivven", 30))
"""


@pytest.fixture
def keyring(tmp_path):
    return f"""
from rivven_keys.keyring_file import keyring_at
provider = keyring_at({str(tmp_path / "keys")!r})
provider.create()
"""


@pytest.mark.parametrize("provider", ["vault", "aws", "google", "hsm"])
def test_key_provider_serves_several_greenlets_if_gevent_patches_after_the_fork(provider, request):
    run(request.getfixturevalue(provider) + WITH_GEVENT)


@pytest.mark.parametrize("provider", ["vault", "aws", "google"])
def test_key_provider_in_a_forked_child_leaves_the_connection_to_its_parent(provider, request):
    run(request.getfixturevalue(provider) + WITH_A_CONNECTION)


WHILE_THE_KEYRING_IS_READ = """
from rivven_keys import key_file

read, is_reading = key_file.read, threading.Event()
key_file.read = lambda *_: (is_reading.set(), threading.Event().wait())
threading.Thread(target=use, daemon=True).start()
is_reading.wait()
key_file.read = read
in_child(use)
"""


def test_keyring_works_in_a_child_that_was_forked_while_another_thread_read_it(keyring):
    run(keyring + WHILE_THE_KEYRING_IS_READ)


UNTIL_A_RENEWAL = """
from rivven_keys import vault_session

def use_until_the_token_is_renewed():
    renewed, prolong = threading.Event(), vault_session.VaultSession._renew_or_log_in
    vault_session.VaultSession._renew_or_log_in = lambda *given: (prolong(*given), renewed.set())
    use()
    renewed.wait()

use()
in_child(use_until_the_token_is_renewed)
"""


def test_forked_child_keeps_the_vault_token_and_renews_it_by_itself(transit, vault):
    transit.granted = Token(lease=1, renewable=True, grace=600)
    run(vault + UNTIL_A_RENEWAL)
    assert len(transit.asked("/login")) == 1
