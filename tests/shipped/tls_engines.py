"""Which engine of TLS a run of the tests has, and which one a broker has really used."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from rivven.config.tls import TlsConfig
from rivven.server.transport import TlsTransport
from rivven.tls.engines import wheel_problem
from rivven.tls.reloadable_section import TlsSection
from tests.shipped.broker import TLS_ENGINE, ShippedBroker

WITH_RUSTLS = pytest.mark.cluster
"""The wheel of a cluster has rustls too, so both are skipped or demanded together."""

BOTH = [pytest.param("rustls", marks=WITH_RUSTLS), "ssl"]


def engine_of_this_run() -> str:
    """The engine of a listener that rustls can serve, if its test chooses none."""
    return "ssl" if os.environ.get(TLS_ENGINE) == "ssl" or wheel_problem() else "rustls"


def transport_of(engine: str, sock: socket.socket, directory: Path) -> TlsTransport:
    """What a listener with this engine makes of a socket, with the development certificate in `directory`."""
    tls = TlsConfig(cert_path=directory / "server.crt", key_path=directory / "server.key")
    section = TlsSection(tls, "server.tls", with_rustls=engine == "rustls")
    section.load(0)
    assert section.in_force.engine == engine, section.in_force.why_ssl
    if section.in_force.rustls is None:
        return TlsTransport(sock, section.context())
    from rivven.server.rustls import RustlsTransport

    return RustlsTransport(sock, section.context(), section.in_force.rustls)


def handshakes(broker: ShippedBroker, listener: str) -> dict[str, float]:
    """The finished handshakes of a listener by engine. An engine without any is left out."""
    series = 'rivven_tls_handshakes_total{{engine="{}",listener="{}"}}'
    counts = {
        name: broker.metric(series.format(name, listener), required=False) for name in ("rustls", "ssl")
    }
    return {name: count for name, count in counts.items() if count}
