"""The host name that a client asks for selects its namespace, so both engines must report it."""

from dataclasses import replace

import pytest

from rivven.config.tls import TlsConfig
from rivven.tls.contexts import context_of
from tests.unit.server.tls_links import Link, Server


@pytest.mark.parametrize("engine", ["ssl", pytest.param("rustls", marks=pytest.mark.cluster)])
@pytest.mark.parametrize("name", ["prod--acme.b1.example", "prod--acme.other.example", None])
def test_both_tls_engines_report_the_sni_name_when_it_also_selects_a_certificate(tmp_path, engine, name):
    server = Server(tmp_path)
    [pair] = server.files.pairs
    tls = TlsConfig(cert_path=pair.cert_path, key_path=pair.key_path)
    server.context = context_of(tls, replace(server.files, sni={"*.b1.example": pair}))
    with Link(server, engine) as link:
        assert link.connect(server.client_context(), name).echoes()
        assert (link.transport.engine, link.transport.server_name()) == (engine, name or "")
