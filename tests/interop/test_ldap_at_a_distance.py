"""Logins and fail-over with each kind of libldap, when the directory is 20 ms away."""

import socket
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from confluent_kafka.admin import AdminClient

from tests.shipped.delayed_link import delayed_link
from tests.shipped.libldap import environment_with_libldap
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.slapd import Slapd, account, dn_of, require

pytestmark = [pytest.mark.slow, pytest.mark.no_fork, pytest.mark.timeout(600)]


# Debian 13 has 2.6.10. Releases before 2.6.9 have no time-out of their own for the TLS handshake.
@pytest.fixture(
    params=["2.6.10", *(pytest.param(each, marks=pytest.mark.nightly) for each in ("2.6.8", "own"))]
)
def libldap(request):
    """The variables of a broker that uses this release, or the machine's own."""
    require("slapd")
    return {} if request.param == "own" else environment_with_libldap(request.param)


def logs_in(broker, name):
    client = AdminClient(broker.connection(account=account(name)).librdkafka())
    return bool(client.list_topics(timeout=60).brokers)


def test_login_passes_silent_and_lost_servers_by_ldaps_and_starttls(libldap, tmp_path, monkeypatch):
    with delayed_link() as link, ExitStack() as servers:
        with link.far_away():
            slapd = servers.enter_context(Slapd(tmp_path / "slapd"))
            silent = servers.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        ldaps, starttls = urlsplit(slapd.ldaps).port, urlsplit(slapd.starttls).port
        link.leads_to(silent, ldaps, starttls)
        urls = [f"ldaps://127.0.0.1:{silent}", f"ldap://127.0.0.1:{silent}", slapd.ldaps, slapd.starttls]
        settings = slapd.settings(urls=urls, server_timeout_secs=3)
        provider = {"name": "ldap", "settings": settings, "timeout_secs": 60}
        broker = PlainLoginBroker(tmp_path / "broker", extra={"auth": {"password_provider": provider}})
        for name, value in libldap.items():
            monkeypatch.setenv(name, value)
        with broker.unharmed():
            assert (
                f"{libldap.get('LD_LIBRARY_PATH', '')}/libldap"
                in Path(f"/proc/{broker.pid}/maps").read_text()
            )
            assert logs_in(broker, "ann")
            assert link.attempts[silent] >= 2 and link.attempts[ldaps] and slapd.binds(dn_of("ann"))

            link.black_holes.add(ldaps)
            assert logs_in(broker, "bob")
            assert link.attempts[starttls] and slapd.binds(dn_of("bob"))
