"""How long a connection outlives its credential, or one of the broker's time-outs."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from benches.scenarios.budgets.site import CRL, Site
from benches.scenarios.budgets.timing import PROMISED_S, Cases, seconds_until_closed
from rivven.http.connection import HEAD_SECONDS_MAX
from tests.conformance.client import Client, fresh
from tests.conformance.tls_peers import connected
from tests.conformance.web import web_of
from tests.shipped.authority import Authority
from tests.shipped.broker import ShippedBroker

LIFETIME_S = 3
"""Of a credential. It leaves time to load a file and to log in."""

TIMEOUT_S = 1.0
LATE_S = 1.0
"""The broker looks for overdue connections four times a second."""


def expiries(site: Site) -> Cases:
    certificate = site.authority.issue(fresh("service"), seconds=LIFETIME_S)
    end = certificate.certificate.not_valid_after_utc.timestamp()
    yield "closed: a certificate expires", _outlives(site.by_certificate(certificate), end), PROMISED_S

    brief = Authority("brief", seconds=LIFETIME_S)
    site.trust(brief)
    end = brief.certificate.not_valid_after_utc.timestamp()
    yield "closed: a CA expires", _outlives(site.by_certificate(brief.issue("late")), end), PROMISED_S

    end = int(time.time()) + LIFETIME_S
    yield "closed: a JWT expires", _outlives(site.by_token(site.issuer.token(exp=end)), end), PROMISED_S

    made = site.ask("POST", "/v1/tokens", {"name": fresh(), "ttl_ms": 1000 * LIFETIME_S})
    end = made["info"]["expires_at_ms"] / 1000
    yield "closed: an API token expires", _outlives(site.by_token(made["token"]), end), PROMISED_S

    client = site.by_certificate(site.authority.issue(fresh("service")))
    end = int(time.time()) + LIFETIME_S  # A list states whole seconds.
    site.put(CRL, site.authority.crl(seconds=LIFETIME_S).decode())
    yield "closed: a CRL expires", _outlives(client, end), PROMISED_S


def _outlives(client: Client, end: float) -> float:
    with client:
        assert client.is_closed()
    return time.time() - end


def timeouts(directory: Path) -> Cases:
    names = ("handshake_timeout_secs", "connection_timeout_secs", "idle_timeout_secs")
    with ShippedBroker(directory / "limits", extra={"limits": dict.fromkeys(names, TIMEOUT_S)}) as broker:
        connection = broker.connection()
        silent = {
            "no TLS handshake in time": lambda: Client(replace(connection, ca=None), login=False).sock,
            "no login in time": lambda: Client(connection, login=False).sock,
            "idle for too long": lambda: Client(connection).sock,
        }
        for name, connect in silent.items():
            yield f"closed: {name}", _lifetime(connect) - TIMEOUT_S, LATE_S
    with ShippedBroker(directory / "reauth", settings={"connections.max.reauth.ms": 2000}) as broker:
        began = time.time()
        client = Client(broker.connection())
        end = began + client.session_lifetime_ms / 1000
        yield "closed: no new login in time", _outlives(client, end), LATE_S
        web_of(broker).get("/healthz")  # The first connection loads the listener.
        port = int(broker.ready["admin"].rpartition(":")[2])
        late = _lifetime(lambda: connected(broker.connection(), port)) - HEAD_SECONDS_MAX
        yield "closed: no headers in time, Admin API", late, LATE_S


def _lifetime(connect: Callable[[], socket.socket]) -> float:
    """It includes the connecting, because the broker counts from its accept."""
    began = time.perf_counter()
    with connect() as sock:
        return time.perf_counter() - began + seconds_until_closed(sock)
