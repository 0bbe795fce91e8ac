"""Which engine a section gets, and the line that says why."""

from __future__ import annotations

import logging
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519

from rivven.clock import SystemClock
from rivven.config.models import Config
from rivven.core.credential_expiries import ExpiryList
from rivven.core.tasks import Tasks
from rivven.telemetry import Metrics
from rivven.tls.material import TlsMaterial
from tests.shipped.authority import Authority, rsa_key
from tests.shipped.tls_engines import WITH_RUSTLS

ROOT = Authority()


def pair(directory, key=None, stem="leaf"):
    certificate, private = ROOT.issue(key=key).write(directory, stem)
    return {"cert_path": certificate, "key_path": private}


@pytest.fixture
def start(caplog):
    """Returns the engine of a listener with this section, and the level and text of the line about it."""

    def start(tls, engine="auto"):
        listeners = [{"name": "clients", "bind": "127.0.0.1:0", "protocol": "sasl_ssl"}]
        config = Config.model_validate({"listeners": listeners, "server": {"tls": tls, "tls_engine": engine}})
        clock, metrics = SystemClock(), Metrics()
        material = TlsMaterial(config, clock, metrics, None, ExpiryList(clock, metrics, Tasks()))
        caplog.clear()
        with caplog.at_level(logging.INFO, "rivven.tls"):
            material.of_listener(config.listeners[0])
        [line] = [record for record in caplog.records if "runs TLS" in record.getMessage()]
        return material.engines()["clients"], line.levelname, line.getMessage()

    return start


@WITH_RUSTLS
@pytest.mark.parametrize(
    "key",
    [None, lambda: ec.generate_private_key(ec.SECP384R1()), ed25519.Ed25519PrivateKey.generate, rsa_key],
)
def test_common_key_types_select_the_rustls_engine(start, tmp_path, key):
    engine, level, line = start(pair(tmp_path, key and key()))
    assert (engine, level) == ("rustls", "INFO")
    assert line.startswith("listener clients runs TLS on rustls")


@WITH_RUSTLS
@pytest.mark.parametrize(
    "form", [serialization.PrivateFormat.PKCS8, serialization.PrivateFormat.TraditionalOpenSSL]
)
def test_encrypted_key_selects_the_rustls_engine(start, tmp_path, form):
    key = ec.generate_private_key(ec.SECP256R1())
    tls = pair(tmp_path, key) | {"key_password": f"file:{tmp_path / 'password'}"}
    (tmp_path / "password").write_text("open sesame")
    encryption = serialization.BestAvailableEncryption(b"open sesame")
    tls["key_path"].write_bytes(key.private_bytes(serialization.Encoding.PEM, form, encryption))
    assert start(tls)[0] == "rustls"


@WITH_RUSTLS
@pytest.mark.parametrize("place", ["", ".certificates[0]", ".sni.kafka.example"])
def test_one_key_type_unsupported_by_rustls_makes_the_listener_use_python_ssl(start, tmp_path, place):
    odd = pair(tmp_path, ed448.Ed448PrivateKey.generate(), "odd")
    usual = pair(tmp_path, ed25519.Ed25519PrivateKey.generate())
    further = {"sni": {"kafka.example": odd}} if "sni" in place else {"certificates": [odd]}
    engine, _, line = start(usual | further if place else odd)
    assert engine == "ssl"
    assert f"on ssl: rustls cannot use server.tls{place}.key_path: {odd['key_path']}: " in line


@pytest.mark.parametrize("asked", ["optional", "required"])
@pytest.mark.parametrize(("setting", "level"), [("auto", "INFO"), ("rustls", "WARNING")])
def test_listener_with_client_certificates_uses_python_ssl_instead_of_rustls(
    start, tmp_path, asked, setting, level
):
    (tmp_path / "ca.crt").write_bytes(ROOT.pem)
    found = start(pair(tmp_path) | {"ca_path": tmp_path / "ca.crt", "client_auth": asked}, setting)
    assert found[:2] == ("ssl", level)
    assert "on ssl: server.tls.client_auth asks for client certificates" in found[2]


@pytest.mark.parametrize(
    ("wheel", "why"),
    [
        (None, "is not installed"),
        (SimpleNamespace(), "is too old"),
        (SimpleNamespace(TlsSettings=object, TlsSession=object), "is too old"),  # with its own record layer
    ],
)
@pytest.mark.parametrize(("setting", "level"), [("auto", "INFO"), ("rustls", "WARNING")])
def test_ssl_engine_is_used_without_a_suitable_rustls_wheel(
    start, tmp_path, monkeypatch, wheel, why, setting, level
):
    monkeypatch.setitem(sys.modules, "rivven_raft", wheel)
    found = start(pair(tmp_path), setting)
    assert found[:2] == ("ssl", level)
    assert f"on ssl: the package rivven-raft {why}" in found[2]


def test_tls_engine_setting_can_force_ssl(start, tmp_path):
    line = "listener clients runs TLS on ssl: server.tls_engine says so"
    assert start(pair(tmp_path), "ssl") == ("ssl", "INFO", line)


@pytest.mark.slow
@pytest.mark.parametrize("rule", ["Ciphersuites = TLS_AES_256_GCM_SHA384", "MaxProtocol = TLSv1.2"])
def test_system_policy_that_forbids_a_cipher_suite_disables_rustls(tmp_path, rule):
    """OpenSSL reads its configuration once in a process."""
    policy = tmp_path / "openssl.cnf"
    policy.write_text(f"openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\n{rule}\n")
    program = "from rivven.tls.engines import wheel_problem; print(wheel_problem())"
    said = subprocess.check_output(
        [sys.executable, "-c", program], env=os.environ | {"OPENSSL_CONF": str(policy)}, text=True
    )
    assert "the system's OpenSSL forbids TLS_AES_128_GCM_SHA256" in said
