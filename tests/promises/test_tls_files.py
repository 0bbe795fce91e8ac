"""A change of any one file of a TLS section reaches the next handshake, on both engines."""

import socket
import ssl
from contextlib import closing, suppress

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from rivven.clock import SystemClock
from rivven.config.tls import TlsConfig
from rivven.server.transport import TlsTransport, WouldBlock
from rivven.tls.files import paths_of
from rivven.tls.reloadable_section import TlsSection
from tests.shipped.authority import Authority, Issued
from tests.shipped.tls_engines import BOTH

NAME = "kafka.example"


def served(section, name):
    """The certificate that a client gets for this server name."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    near, far = socket.socketpair()
    near.setblocking(False)
    far.setblocking(False)
    if section.in_force.rustls is None:
        server = TlsTransport(far, section.context())
    else:
        from rivven.server.rustls import RustlsTransport

        server = RustlsTransport(far, section.context(), section.in_force.rustls)
    with (
        closing(server),
        context.wrap_socket(near, server_hostname=name, do_handshake_on_connect=False) as client,
    ):
        for _ in range(5):
            with suppress(ssl.SSLWantReadError):
                client.do_handshake()
            with suppress(WouldBlock):
                server.handshake()
                break
        return client.getpeercert(binary_form=True)


@pytest.mark.parametrize("engine", BOTH)
@pytest.mark.parametrize("place", ["default", "certificates", "sni"])
def test_certificate_renewed_alone_is_served_with_its_old_or_a_new_key(tmp_path, engine, place):
    def write(leaf, stem):
        return dict(zip(("cert_path", "key_path"), leaf.write(tmp_path, stem), strict=True))

    root, clock, key = Authority(), SystemClock(), ec.generate_private_key(ec.SECP256R1())
    leaf = root.issue(dns=[NAME], key=key)
    pair = write(leaf, "renewed")
    other = write(root.issue(key=ed25519.Ed25519PrivateKey.generate()), "other")  # ECDSA is preferred.
    settings = {
        "default": pair,
        "certificates": other | {"certificates": [pair]},
        "sni": other | {"sni": {NAME: pair}},
    }
    section = TlsSection(TlsConfig(**settings[place]), "server.tls", with_rustls=engine == "rustls")
    section.load(clock.now_ms())
    assert served(section, NAME) == leaf.der
    for renewed in root.issue(dns=[NAME], key=key), root.issue(dns=[NAME]):
        write(renewed, "renewed")
        section.take(section.read_again(clock.now_ms()))
        assert section.in_force.engine == engine
        assert served(section, NAME) == renewed.der


@pytest.mark.parametrize("engine", BOTH)
@pytest.mark.parametrize("has_issuer", [False, True])
@pytest.mark.parametrize("surplus", ["another CA", "an expired root", "itself again"])
def test_reload_accepts_a_surplus_certificate_as_the_start_does(tmp_path, engine, has_issuer, surplus):
    def renew():
        leaf = issuer.issue(dns=[NAME])
        extra = {
            "another CA": Authority("other", root).certificate,
            "an expired root": Authority("former", seconds=-60.0).certificate,
            "itself again": leaf.certificate,
        }[surplus]
        return leaf, Issued(leaf.certificate, leaf.key, (extra, *leaf.chain)).write(tmp_path, "leaf")

    root, clock = Authority(), SystemClock()
    issuer = Authority("issuer", root) if has_issuer else root
    leaf, (cert_path, key_path) = renew()
    settings = TlsConfig(cert_path=cert_path, key_path=key_path)
    section = TlsSection(settings, "server.tls", with_rustls=engine == "rustls")
    section.load(clock.now_ms())
    assert served(section, NAME) == leaf.der
    leaf, _ = renew()
    reload = section.read_again(clock.now_ms())
    section.take(reload)
    assert (reload.problems, served(section, NAME)) == ((), leaf.der)


def test_every_file_of_a_section_is_watched(tmp_path):
    def new_path():
        paths.append(tmp_path / str(len(paths)))
        return paths[-1]

    def pair():
        return {"cert_path": new_path(), "key_path": new_path(), "key_password": f"file:{new_path()}"}

    paths = []
    trust = {"client_auth": "required", "ca_path": new_path(), "crl_path": new_path()}
    settings = TlsConfig(**pair(), **trust, certificates=[pair()], sni={NAME: pair()})
    assert set(paths_of(settings)) == set(paths)
