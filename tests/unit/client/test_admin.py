"""The client of the Admin API against a real listener: answers, pages, and failures a person can act on."""

from __future__ import annotations

import asyncio
import http.client
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from rivven.api.permissions import Reach, Self_
from rivven.http.admin.pagination import LIMIT_MAX, Listing, PageQuery, page
from rivven.http.admin.problem_details import Problem, from_error
from rivven.http.admin.routes import AdminRequest, Input, Media, Raw, Route
from rivven.keys.operations import KeysBusy
from rivven_cli.exits import Exit, from_client_failure
from rivven_client.admin.http import AdminApi, path
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind, OutcomeUnknown, Unavailable
from rivven_client.profile import Profile
from tests.shipped.authority import Authority
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.pki import Pki, make_pki
from tests.unit.http.admin.serving import Served, serving

NAMES = [f"{number:05}" for number in range(LIMIT_MAX * 2 + 1)]


class Thing(Input):
    name: str


async def one(call: AdminRequest) -> Thing:
    return Thing(name=call.path["name"])


async def many(call: AdminRequest) -> Listing[Thing]:
    return page(NAMES, str, lambda name: Thing(name=name), call.query)


async def echo(call: AdminRequest) -> Thing:
    return Thing(name=f"{call.body.name} by {call.subject.mechanism}")


async def gone(_call: AdminRequest) -> None:
    return None


async def failing(call: AdminRequest) -> Thing:
    if call.path["name"] == "busy":
        raise from_error(KeysBusy("a rewrap is under way"))
    raise Problem(int(call.path["name"]), "as it is")


async def text(_call: AdminRequest) -> Raw:
    return Raw(b"not JSON")


WHO = Self_("about the caller")
ROWS = [
    Route("GET", "/v1/things/{name}", Reach.DATA, WHO, one, "One", Thing),
    Route("GET", "/v1/things", Reach.DATA, WHO, many, "Many", Listing[Thing], query=PageQuery),
    Route(
        "POST",
        "/v1/things",
        Reach.DATA,
        WHO,
        echo,
        "Make",
        Thing,
        request=Thing,
        audited="role_change",
        facts=lambda call: {"name": call.body.name},
    ),
    Route("DELETE", "/v1/things/{name}", Reach.DATA, WHO, gone, "Delete", status=204, audited="role_change"),
    Route("GET", "/v1/failing/{name}", Reach.DATA, WHO, failing, "Fail", Thing),
    Route("GET", "/v1/text", Reach.DATA, WHO, text, "Text", Media("text/plain")),
]


@pytest.fixture
async def served(pki: Pki) -> AsyncIterator[Served]:
    async with serving(ROWS, pki) as running:
        yield running


def profile_of(served: Served, pki: Pki, token: str = "", **settings: str) -> Profile:
    known = {"sasl.username": "alice", "sasl.password": "correct horse", "ssl.ca.location": str(pki.ca)}
    scheme = "https" if served.tls else "http"
    url = f"{scheme}://localhost:{served.address.port}"
    return Profile("test", {**known, **{k.replace("_", "."): v for k, v in settings.items()}}, url, token)


async def called(function: Callable[..., Any], *arguments: Any) -> Any:
    return await asyncio.to_thread(function, *arguments)


async def failure(function: Callable[..., Any], *arguments: Any) -> ClientFailed:
    with pytest.raises(ClientFailed) as caught:
        await called(function, *arguments)
    return caught.value


async def test_admin_api_client_sends_requests_and_follows_paginated_listings(
    served: Served, pki: Pki
) -> None:
    api = AdminApi(profile_of(served, pki), 10)
    assert await called(api.get, path("things", "a/b ü?")) == {"name": "a/b ü?"}
    assert await called(api.post, path("things"), {"name": "x"}) == {"name": "x by BASIC"}
    assert await called(api.delete, path("things", "x")) is None
    names = [item["name"] for item in await called(lambda: list(api.listing(path("things"))))]
    assert names == NAMES


@pytest.mark.skipif(not hasattr(socket, "TCP_KEEPIDLE"), reason="this system has no TCP_KEEPIDLE")
async def test_admin_api_client_sends_keepalives_while_it_waits_for_a_response(served, pki, monkeypatch):
    options = []
    getresponse = http.client.HTTPConnection.getresponse

    def noting_options(connection):
        options.append(bool(connection.sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)))
        options.append(connection.sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE))
        return getresponse(connection)

    monkeypatch.setattr(http.client.HTTPConnection, "getresponse", noting_options)
    await called(AdminApi(profile_of(served, pki), 10).get, path("things", "a"))
    assert options == [True, 60]


async def test_admin_api_client_gives_each_block_of_a_large_body_the_whole_timeout(served, pki, monkeypatch):
    sizes = []
    sendall = ssl.SSLSocket.sendall

    def noting_size(sock, data):
        sizes.append(len(data))  # A socket's timeout is for one call.
        sendall(sock, data)

    monkeypatch.setattr(ssl.SSLSocket, "sendall", noting_size)
    api = AdminApi(profile_of(served, pki), 10)
    assert await called(api.post, path("things"), {"name": "x" * 50_000}) == {
        "name": "x" * 50_000 + " by BASIC"
    }
    assert max(sizes) <= 8192


@pytest.mark.parametrize(
    ("error", "repeated"),
    [("NOT_CONTROLLER", True), ("REQUEST_TIMED_OUT", False), ("KAFKA_STORAGE_ERROR", False)],
)
async def test_admin_api_client_retries_a_change_at_the_next_address_only_if_nothing_was_done(
    served, pki, error, repeated
):
    async def refuse(_call):
        raise Problem(503, "not here", error=error)

    async with serving([replace(row, handler=refuse) for row in ROWS], pki) as first:
        profile = profile_of(served, pki)
        api = AdminApi(
            replace(profile, admin_url=f"{profile_of(first, pki).admin_url},{profile.admin_url}"), 10
        )
        if repeated:
            assert await called(api.post, path("things"), {"name": "x"}) == {"name": "x by BASIC"}
            assert api.url == profile.admin_url
        else:
            assert (await failure(api.post, path("things"), {"name": "x"})).reason == "not here"


async def test_admin_api_client_logs_in_with_a_token_or_a_certificate(
    served: Served, pki: Pki, tmp_path: Path
) -> None:
    api = AdminApi(profile_of(served, pki, token="rvn_alice", sasl_password="wrong"), 10)
    assert await called(api.post, path("things"), {"name": "x"}) == {"name": "x by BEARER"}
    authority = ClientAuthority(tmp_path / "clients")
    client = authority.issue("alice")
    async with serving(ROWS, pki, client_ca=authority.ca) as asking:
        asking.doors.certificates.owner = client.der
        files = {"ssl_certificate_location": str(client.certificate), "ssl_key_location": str(client.key)}
        api = AdminApi(profile_of(asking, pki, sasl_username="", **files), 10)
        assert await called(api.post, path("things"), {"name": "x"}) == {"name": "x by MTLS"}


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (403, FailureKind.DENIED),
        (404, FailureKind.NOT_FOUND),
        (409, FailureKind.EXISTS),
        (422, FailureKind.INVALID),
        (503, FailureKind.OTHER),
    ],
)
async def test_admin_api_problem_responses_map_to_failure_kinds(
    served: Served, pki: Pki, status: int, kind: FailureKind
) -> None:
    found = await failure(AdminApi(profile_of(served, pki), 10).get, path("failing", str(status)))
    assert (found.reason, found.kind) == ("as it is", kind)


async def test_admin_api_status_503_raises_outcome_unknown(served: Served, pki: Pki) -> None:
    found = await failure(AdminApi(profile_of(served, pki), 10).get, path("failing", "503"))
    assert isinstance(found, OutcomeUnknown)


async def test_admin_api_busy_error_is_not_reported_as_a_name_conflict(served: Served, pki: Pki) -> None:
    found = await failure(AdminApi(profile_of(served, pki), 10).get, path("failing", "busy"))
    assert (found.reason, found.kind) == ("a rewrap is under way", FailureKind.BUSY)
    shown = from_client_failure(found)
    assert "try again" in shown.hint and "name" not in shown.hint
    assert shown.code == Exit.EXISTS


async def test_admin_api_validation_error_names_the_invalid_field(served: Served, pki: Pki) -> None:
    found = await failure(AdminApi(profile_of(served, pki), 10).post, path("things"), {"nam": "x"})
    assert found.kind is FailureKind.INVALID
    assert "body.name" in found.reason


async def test_admin_api_authentication_error_does_not_contain_the_wrong_password(
    served: Served, pki: Pki
) -> None:
    found = await failure(
        AdminApi(profile_of(served, pki, sasl_password="canary-77"), 10).get, path("things")
    )
    assert found.kind is FailureKind.AUTHENTICATION
    assert "canary" not in found.reason


async def test_admin_api_client_sends_no_secret_without_tls(pki: Pki) -> None:
    async with serving(ROWS, pki, tls=False, anonymous=True) as plain:
        api = AdminApi(profile_of(plain, pki, token="rvn_alice"), 10)
        assert await called(api.post, path("things"), {"name": "x"}) == {"name": "x by none"}


async def test_admin_api_client_trusts_the_configured_ca_on_every_python_version(tmp_path: Path) -> None:
    """Python 3.13 would refuse one without key usage, others an intermediate without its root."""
    middle = Authority("middle", Authority(plain=True), plain=True)
    certificate, key = middle.issue().write(tmp_path, "server")
    pki = Pki(tmp_path / "ca.crt", certificate, key)
    pki.ca.write_bytes(middle.pem)
    async with serving(ROWS, pki) as served:
        assert await called(AdminApi(profile_of(served, pki), 10).get, path("things", "a")) == {"name": "a"}


async def test_admin_api_client_distinguishes_untrusted_from_unreachable_servers(
    served: Served, pki: Pki, tmp_path: Path
) -> None:
    other = make_pki(tmp_path / "other", "other")
    assert (await failure(AdminApi(profile_of(served, other), 10).get, "/v1/things")).kind is FailureKind.TLS
    missing = profile_of(served, pki, ssl_ca_location=str(tmp_path / "none.crt"))
    assert (await failure(AdminApi(missing, 10).get, "/v1/things")).kind is FailureKind.TLS
    assert (await failure(AdminApi(profile_of(served, pki), 10).get, "/v1/text")).kind is FailureKind.OTHER
    await served.server.stop()
    gone = await failure(AdminApi(profile_of(served, pki), 10).get, "/v1/things")
    assert gone.kind is FailureKind.UNREACHABLE


async def test_admin_api_client_passes_over_a_node_that_it_does_not_trust(served, pki, tmp_path, caplog):
    other = make_pki(tmp_path / "other", "other")
    async with serving(ROWS, other) as untrusted:
        profile = profile_of(served, pki)
        first = profile_of(untrusted, other).admin_url
        both = replace(profile, admin_url=f"{first},{profile.admin_url}")
        assert await called(AdminApi(both, 10).get, path("things", "a")) == {"name": "a"}
        assert await called(AdminApi(both, 10).post, path("things"), {"name": "x"}) == {"name": "x by BASIC"}
        assert f"{first}: " in caplog.text and "trying the next address" in caplog.text

        await served.server.stop()
        refused = await failure(AdminApi(both, 10).get, path("things", "a"))
        assert refused.kind is FailureKind.TLS and first in refused.reason


def test_admin_api_connection_that_is_cut_in_the_tls_handshake_raises_unavailable() -> None:
    def end_after_the_greeting(server: socket.socket) -> None:
        with server.accept()[0] as connection:
            connection.shutdown(socket.SHUT_WR)
            while connection.recv(4096):  # Unread bytes would turn the end into a reset.
                pass

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        cutting = threading.Thread(target=end_after_the_greeting, args=(server,))
        cutting.start()
        api = AdminApi(Profile("test", {}, f"https://127.0.0.1:{server.getsockname()[1]}"), 60)
        try:
            with pytest.raises(Unavailable) as caught:
                api.get("/v1/things")
        finally:
            cutting.join()
    assert (caught.value.kind, caught.value.code) == (FailureKind.TLS, FailureCode.TLS_CLOSED)


def test_admin_api_client_times_out_when_the_server_does_not_answer() -> None:
    with socket.create_server(("127.0.0.1", 0)) as mute:  # the kernel connects, nobody accepts
        api = AdminApi(Profile("test", {}, f"http://127.0.0.1:{mute.getsockname()[1]}"), 0.2)
        with pytest.raises(ClientFailed, match="did not answer") as caught:
            api.get("/v1/things")
        assert caught.value.kind is FailureKind.TIMEOUT


@pytest.mark.parametrize("url", ["", "localhost:9094", "ftp://localhost", "https://"])
def test_admin_api_client_refuses_an_invalid_address(url: str) -> None:
    with pytest.raises(ClientFailed, match=r"admin\.url"):
        AdminApi(Profile("test", {}, url))


async def test_admin_api_client_drops_its_connections_when_the_ca_file_changes(served, pki, tmp_path):
    ca = tmp_path / "trusted.crt"
    ca.write_bytes(pki.ca.read_bytes())
    api = AdminApi(profile_of(served, pki, ssl_ca_location=str(ca)), 10)
    await called(api.get, path("things", "a"))
    make_pki(tmp_path / "other", "other").ca.replace(ca)
    assert (await failure(api.get, path("things", "a"))).kind is FailureKind.TLS


@pytest.mark.medium
async def test_idle_admin_api_clients_do_not_use_up_the_connections_of_their_address(pki, monkeypatch):
    monkeypatch.setattr("rivven.http.admin.server.CONNECTIONS_PER_PEER_MAX", 10)
    async with serving(ROWS, pki) as served:
        clients = [AdminApi(profile_of(served, pki), 10) for _ in range(12)]
        for api in clients:
            assert await called(api.post, path("things"), {"name": "x"}) == {"name": "x by BASIC"}
        assert len(served.server._connections) >= 5
