"""The listener's limits and client certificates on the TLS connections of a trusted proxy, 127.0.0.1."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, suppress

from rivven.api.permissions import Reach, Self_
from rivven.http.admin import server
from rivven.http.admin.routes import AdminRequest, Media, Raw, Route
from rivven.http.forwarded_headers import HttpProxies
from tests.shipped.client_certificates import ClientAuthority
from tests.unit.http.admin.serving import ALICE, Doors, Served, new_admission, serving
from tests.unit.waiting import until


async def address(call: AdminRequest) -> Raw:
    return Raw(call.subject.host.encode())


def route(path, handler):
    return Route("GET", path, Reach.DATA, Self_("about the caller"), handler, "Test", Media("text/plain"))


ADDRESS = route("/v1/address", address)


def trust(served: Served, network: str = "127.0.0.1") -> None:
    served.server.trust_proxies(HttpProxies([network], "x-forwarded-for", end_tls=False))


def ask(served: Served, client: str, path: str = "/v1/address"):
    return served.ask(path, headers={"Authorization": ALICE, "X-Forwarded-For": client})


async def test_header_of_a_peer_that_is_no_trusted_proxy_is_ignored(pki):
    async with serving([ADDRESS], pki) as served:
        trust(served, "10.0.0.5")
        assert (await ask(served, "192.0.2.7")).body == b"127.0.0.1"


async def test_limit_of_an_address_counts_a_clients_running_requests_and_not_the_proxy(pki):
    admission, running, finish = new_admission(), [], asyncio.Event()
    admission.resize(100, 1)

    async def held(call: AdminRequest) -> Raw:
        running.append(call)
        await finish.wait()
        return Raw(b"done")

    async with serving([ADDRESS, route("/v1/held", held)], pki, admission=admission) as served:
        trust(served)
        first = asyncio.create_task(ask(served, "192.0.2.7", "/v1/held"))
        try:
            await until(lambda: running, 30)
            assert (await ask(served, "192.0.2.7")).status == 429
            assert (await ask(served, "192.0.2.8")).body == b"192.0.2.8"
        finally:
            finish.set()
            await first
        assert (await ask(served, "192.0.2.7")).status == 200
    assert admission.connections == 0


async def test_idle_connections_of_a_proxy_make_room_when_the_port_is_full(pki, monkeypatch):
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 3)
    monkeypatch.setattr(server, "CONNECTIONS_PER_PEER_MAX", 1)
    async with serving([ADDRESS], pki) as served, AsyncExitStack() as stack:
        trust(served)
        for _ in range(3):
            _, writer = await served.connect()
            stack.callback(writer.close)
        assert (await ask(served, "192.0.2.7")).status == 200


async def test_idle_connection_of_a_proxy_outlasts_that_of_a_direct_peer(pki, monkeypatch):
    monkeypatch.setattr(server, "KEEP_ALIVE_SECONDS", 0.05)
    request = f"GET /v1/address HTTP/1.1\r\nHost: localhost\r\nAuthorization: {ALICE}\r\n\r\n".encode()
    async with serving([ADDRESS], pki) as served, AsyncExitStack() as stack:
        trust(served)
        from_proxy, to_proxy = await served.connect()
        stack.callback(to_proxy.close)
        to_proxy.write(request)
        await from_proxy.readuntil(b"127.0.0.1")

        reader, writer = await asyncio.open_connection(
            *served.address, ssl=served.context, server_hostname="localhost", local_addr=("127.0.0.2", 0)
        )
        stack.callback(writer.close)
        writer.write(request)
        with suppress(OSError):
            await reader.read()
        to_proxy.write(request)
        assert b"HTTP/1.1 200" in await from_proxy.readuntil(b"127.0.0.1")


async def test_direct_peers_without_a_login_cannot_keep_a_proxy_out_of_a_full_port(pki, monkeypatch):
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 8)
    monkeypatch.setattr(server, "CONNECTIONS_PER_PEER_MAX", 2)
    async with serving([ADDRESS], pki) as served, AsyncExitStack() as stack:
        trust(served)

        async def connect_from(source: str) -> None:
            _, writer = await asyncio.open_connection(
                *served.address, ssl=served.context, server_hostname="localhost", local_addr=(source, 0)
            )
            stack.callback(writer.close)

        for source in 2 * ["127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5"]:
            await connect_from(source)
        reader, writer = await served.connect()
        stack.callback(writer.close)
        await connect_from("127.0.0.6")  # It must not take the place of the proxy, which has not asked yet.
        writer.write(
            f"GET /v1/address HTTP/1.1\r\nHost: localhost\r\nAuthorization: {ALICE}\r\n\r\n".encode()
        )
        assert (await reader.readline()).startswith(b"HTTP/1.1 200")


async def test_certificate_of_a_proxy_logs_no_client_in(pki, tmp_path, monkeypatch):
    monkeypatch.setattr(Doors.Certificates, "verify", lambda *_: Doors.alice)
    authority = ClientAuthority(tmp_path)
    files = authority.issue("proxy")
    async with serving([ADDRESS], pki, client_ca=authority.ca) as served:
        served.context.load_cert_chain(files.certificate, files.key)
        assert (await served.ask("/v1/address")).status == 200
    async with serving([ADDRESS], pki, client_ca=authority.ca) as served:
        trust(served)
        served.context.load_cert_chain(files.certificate, files.key)
        assert (await served.ask("/v1/address")).status == 401
        assert (await served.ask("/v1/address", headers={"X-Forwarded-For": "192.0.2.7"})).status == 401


async def test_proxy_protocol_header_on_a_tls_port_is_logged_as_that(pki, caplog):
    async with serving([ADDRESS], pki) as served:
        _, writer = await asyncio.open_connection(*served.address)
        try:
            writer.write(b"PROXY TCP4 192.0.2.7 192.0.2.1 5000 443\r\n")
            await until(lambda: "unexpected PROXY protocol header" in caplog.text, 30)
        finally:
            writer.close()


async def test_one_user_leaves_room_for_others_in_its_ipv6_network(pki, monkeypatch):
    monkeypatch.setattr(server, "CONNECTIONS_PER_PEER_MAX", 20)
    running, finish = [], asyncio.Event()

    async def held(call: AdminRequest) -> Raw:
        running.append(call)
        await finish.wait()
        return Raw(b"done")

    async with serving([route("/v1/held", held)], pki) as served:
        trust(served)
        asked = [asyncio.create_task(ask(served, f"2001:db8::{n + 1}", "/v1/held")) for n in range(20)]
        try:
            await until(lambda: len(running) + sum(each.done() for each in asked) == len(asked), 30)
        finally:
            finish.set()
            answers = await asyncio.gather(*asked)
    assert sorted(answer.status for answer in answers) == 18 * [200] + 2 * [429]


async def test_one_request_too_many_gets_429_and_closes_no_connection_of_the_proxy(pki, monkeypatch):
    monkeypatch.setattr(server, "CONNECTIONS_PER_PEER_MAX", 1)
    logins, finish = [], asyncio.Event()

    async def first_login_waits(_passwords, user, _password, _host):
        logins.append(user)
        if len(logins) == 1:
            await finish.wait()
        return Doors.alice

    monkeypatch.setattr(Doors.Passwords, "verify", first_login_waits)
    async with serving([ADDRESS], pki) as served:
        trust(served)
        first = asyncio.create_task(ask(served, "192.0.2.7"))
        try:
            await until(lambda: logins, 30)
            second = await ask(served, "192.0.2.7")
        finally:
            finish.set()
        assert ((await first).status, second.status) == (200, 429)
