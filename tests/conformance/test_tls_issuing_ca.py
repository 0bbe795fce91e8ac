"""The revocation list of an issuing CA that only clients send, on a listener and on the Admin API."""

from __future__ import annotations

import pytest

from tests.conformance.live import is_refused
from tests.conformance.web import Web
from tests.shipped.authority import Authority
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientFiles

pytestmark = pytest.mark.slow

SECTIONS = ("listeners.ssl.tls", "admin.tls")


def test_a_revoked_client_stays_out_when_its_list_leaves_the_file_also_after_a_restart(tmp_path):
    root = Authority("root")
    issuing = Authority("issuing", Authority("policy", root))
    valid, revoked = issuing.issue("valid"), issuing.issue("revoked")
    ca, lists = tmp_path / "root.crt", tmp_path / "clients.crl"
    ca.write_bytes(root.pem)
    lists.write_bytes(root.crl() + issuing.crl(revoked))
    broker = ShippedBroker(tmp_path / "broker", settings={"connection.failed.authentication.delay.ms": 0})
    files = {
        "cert_path": broker.pki.certificate,
        "key_path": broker.pki.key,
        "ca_path": ca,
        "crl_path": lists,
    }
    tls = {key: str(path) for key, path in files.items()} | {"client_auth": "required"}
    broker.change(
        listeners=[
            {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl"},
            {"name": "ssl", "bind": "127.0.0.1:0", "protocol": "ssl", "tls": tls},
        ],
        admin={"bind": "127.0.0.1:0", "tls": dict(tls)},
    )

    def admitted(client):
        """By the listener, and by the Admin API."""
        pair = ClientFiles(*client.write(tmp_path, str(client.certificate.serial_number)))
        listener = not is_refused(broker.connection("ssl").with_certificate(pair))
        try:
            Web(broker.admin_url(), broker.pki.ca).with_certificate(pair).get("/v1/whoami")
        except OSError:
            return listener, False
        return listener, True

    def alerts():
        return [broker.metric(f'rivven_tls_refused{{section="{section}"}}') for section in SECTIONS]

    def check_that_the_list_counts():
        assert admitted(revoked) == (False, False)
        assert admitted(valid) == (True, True)
        broker.until(lambda: alerts() == [1, 1])

    with broker.unharmed():
        lists.write_bytes(root.crl())
        for section in SECTIONS:
            broker.logs(f"{section}.crl_path has changed")
        check_that_the_list_counts()
        broker.restart()
        check_that_the_list_counts()
        lists.write_bytes(root.crl() + issuing.crl(revoked))
        broker.logs("the files of admin.tls are sound again")
        broker.until(lambda: alerts() == [0, 0])
