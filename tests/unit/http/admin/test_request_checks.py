"""Requests that are refused before anything looks at them: names, origins, bodies, smuggling."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from rivven.api.permissions import Open, Reach, Self_
from rivven.http import connection
from rivven.http.admin import request_checks
from rivven.http.admin.request_checks import BODY_BYTES_MAX, HEADERS_MAX, host_name
from rivven.http.admin.routes import AdminRequest, Input, Media, Raw, Route
from rivven.identity.authenticator import Authenticated, Rejected
from rivven.server.stalled_transfers import STEP_BYTES
from tests.shipped.pki import Pki
from tests.unit.http.admin.serving import ALICE, Doors, Served, serving

JSON = {"Content-Type": "application/json", "Authorization": ALICE}


class Text(Input):
    text: str


async def echo(call: AdminRequest) -> Text:
    return Text(text=str(len(call.body.text)))


async def yes(_call: AdminRequest) -> Raw:
    return Raw(b"yes")


ROWS = [
    Route("GET", "/probe", Reach.OPEN, Open("a probe"), yes, "Probe", Media("text/plain")),
    Route("GET", "/v1/me", Reach.DATA, Self_("about the caller"), yes, "Me", Media("text/plain")),
    Route(
        "POST",
        "/v1/echo",
        Reach.DATA,
        Self_("about the caller"),
        echo,
        "Echo",
        Text,
        request=Text,
        audited="role_change",
        facts=lambda call: {"text": call.body.text},
    ),
]


@pytest.fixture
async def served(pki: Pki) -> AsyncIterator[Served]:
    async with serving(ROWS, pki) as one:
        yield one


@pytest.mark.parametrize(
    ("header", "name"),
    [("Localhost", "localhost"), ("localhost:9094", "localhost"), ("[::1]:9094", "::1"), ("[::1]", "::1")],
)
def test_host_name_of_a_host_header_excludes_the_port(header: str, name: str) -> None:
    assert host_name(header) == name


@pytest.mark.parametrize(
    "host", ["evil.example", "localhost.evil.example", "127.0.0.1", "", "localhost@evil", "[", "]"]
)
async def test_admin_api_refuses_an_unknown_host_header(served: Served, host: str) -> None:
    assert (await served.ask("/v1/me", headers=JSON | {"Host": host})).status == 421
    assert (await served.ask("/probe", headers={"Host": host})).status == 200


async def test_admin_api_refuses_requests_from_other_origins(served: Served) -> None:
    for origin in ("https://evil.example", "http://localhost", "https://localhost:1", "null", ""):
        assert (await served.ask("/v1/me", headers=JSON | {"Origin": origin})).status == 403
    assert (await served.ask("/v1/me", headers=JSON | {"Origin": "https://localhost"})).status == 200


@pytest.mark.parametrize(
    "kind",
    [
        "",
        "text/plain",
        "application/x-www-form-urlencoded",
        "application/json; charset=utf-16",
        "application/jsonx",
    ],
)
async def test_admin_api_accepts_changes_only_with_a_json_content_type(served: Served, kind: str) -> None:
    answer = await served.ask("/v1/echo", "POST", JSON | {"Content-Type": kind}, b'{"text": "a"}')
    assert answer.status == 415
    for good in ("application/json", "Application/JSON; charset=UTF-8"):
        assert (
            await served.ask("/v1/echo", "POST", JSON | {"Content-Type": good}, b'{"text": "a"}')
        ).status == 200


async def test_admin_api_refuses_compressed_bodies(served: Served) -> None:
    assert (await served.ask("/v1/echo", "POST", JSON | {"Content-Encoding": "gzip"}, b"{}")).status == 415


@pytest.mark.medium
async def test_admin_api_refuses_an_oversized_body(served: Served) -> None:
    fits = json.dumps({"text": "x" * (BODY_BYTES_MAX - 12)}).encode()
    assert len(fits) == BODY_BYTES_MAX
    assert (await served.ask("/v1/echo", "POST", JSON, fits)).status == 200
    # Refused by its length, before a byte of it is read.
    head = b"POST /v1/echo HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    for length in (BODY_BYTES_MAX + 1, 10**18):
        [answer] = await served.raw(head + b"Content-Length: %d\r\n\r\n" % length)
        assert (answer.status, answer.headers["connection"]) == (413, "close")


async def test_client_still_sending_a_refused_body_receives_the_response(served: Served) -> None:
    answer = await served.ask("/v1/echo", "POST", JSON, bytes(BODY_BYTES_MAX + 500_000))
    assert (answer.status, answer.headers["connection"]) == (413, "close")


async def test_admin_api_refuses_an_oversized_chunked_body(served: Served) -> None:
    head = f"POST /v1/echo HTTP/1.1\r\nHost: localhost\r\nAuthorization: {ALICE}\r\n"
    head += "Content-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n"
    chunk = b"10000\r\n" + b" " * 65_536 + b"\r\n"
    reader, writer = await served.connect()
    writer.write(head.encode())
    for _ in range(17):
        writer.write(chunk)
    answer = await asyncio.wait_for(reader.readuntil(b"\r\n"), 10)
    assert answer.startswith(b"HTTP/1.1 413")
    writer.close()


@pytest.mark.medium
async def test_unauthenticated_admin_request_gets_401_before_its_body_is_read(served: Served) -> None:
    head = b"POST /v1/echo HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    [answer] = await served.raw(head + b"Content-Length: 1000000\r\n\r\n{")
    assert (answer.status, answer.headers["connection"]) == (401, "close")


@pytest.mark.medium
async def test_admin_request_whose_body_never_arrives_gets_408(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_checks, "BODY_SECONDS_MAX", 0.2)
    head = f"POST /v1/echo HTTP/1.1\r\nHost: localhost\r\nAuthorization: {ALICE}\r\n"
    [answer] = await served.raw(
        head.encode() + b"Content-Type: application/json\r\nContent-Length: 9\r\n\r\n{"
    )
    assert (answer.status, answer.headers["connection"]) == (408, "close")


class MovedTime:
    """Lets the event loop's clock jump, so that a test does not wait for time limits."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._ahead_s = 0.0
        loop = asyncio.get_running_loop()
        real = loop.time
        monkeypatch.setattr(loop, "time", lambda: real() + self._ahead_s)

    async def pass_time(self, seconds: float) -> None:
        """Let the server read what was sent, move the clock, and let it act on the limits that are due."""
        for ahead_s in (0.0, seconds):
            self._ahead_s += ahead_s
            for _ in range(20):
                await asyncio.sleep(0)


async def status_of_paced_body(pki: Pki, time: MovedTime, piece_bytes: int, pieces: int) -> int:
    """Send a body in pieces, with half of the time limit after each, until it is answered."""
    body = json.dumps({"text": "x" * (pieces * piece_bytes - 12)}).encode()
    head = f"POST /v1/echo HTTP/1.1\r\nHost: localhost\r\nAuthorization: {ALICE}\r\n"
    head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    async with serving(ROWS, pki) as served:
        await served.ask("/probe")  # The application is loaded at the first request.
        reader, writer = await served.connect()
        with contextlib.closing(writer):
            writer.write(head.encode())
            status_line = asyncio.ensure_future(reader.readline())
            for start in range(0, len(body), piece_bytes):
                if start:
                    await time.pass_time(request_checks.BODY_SECONDS_MAX / 2)
                if status_line.done():
                    break
                writer.write(body[start : start + piece_bytes])
            return int((await status_line).split()[1])


async def test_slow_but_steady_body_arrives_after_the_time_limit_of_a_request(
    pki: Pki, monkeypatch: pytest.MonkeyPatch
) -> None:
    pieces = int(4 * connection.REQUEST_SECONDS_MAX / request_checks.BODY_SECONDS_MAX)
    assert await status_of_paced_body(pki, MovedTime(monkeypatch), STEP_BYTES, pieces) == 200


@pytest.mark.parametrize(
    ("later_login", "status"), [(Rejected("revoked"), 401), (replace(Doors.alice, groups=()), 408)]
)
async def test_slow_body_is_refused_if_its_login_changed_meanwhile(
    pki: Pki, monkeypatch: pytest.MonkeyPatch, later_login: Authenticated | Rejected, status: int
) -> None:
    logins = iter([Doors.alice, later_login])

    async def verify(*_arguments: object) -> Authenticated | Rejected:
        return next(logins)

    monkeypatch.setattr(Doors.Passwords, "verify", verify)
    assert await status_of_paced_body(pki, MovedTime(monkeypatch), STEP_BYTES, 8) == status


async def test_body_that_trickles_byte_by_byte_gets_408(pki: Pki, monkeypatch: pytest.MonkeyPatch) -> None:
    assert await status_of_paced_body(pki, MovedTime(monkeypatch), 1, 20) == 408


GET = b"GET /v1/me HTTP/1.1\r\nHost: localhost\r\nAuthorization: " + ALICE.encode() + b"\r\n"

SMUGGLED = {
    "length and chunks": b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" + GET + b"\r\n",
    "two lengths": b"Content-Length: 0\r\nContent-Length: 4\r\n\r\n" + GET + b"\r\n",
    "a length of letters": b"Content-Length: 4x\r\n\r\n" + GET + b"\r\n",
    "a negative length": b"Content-Length: -1\r\n\r\n" + GET + b"\r\n",
    "another coding": b"Transfer-Encoding: gzip\r\n\r\n" + GET + b"\r\n",
    "two codings": b"Transfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n" + GET + b"\r\n",
    "a space before the colon": b"Content-Length : 4\r\n\r\n" + GET + b"\r\n",
    "a folded header": b"X: a\r\n b\r\nContent-Length: 4\r\n folded\r\n\r\n" + GET + b"\r\n",
    "two hosts": b"Host: evil.example\r\n\r\n" + GET + b"\r\n",
    "a null in a value": b"X: a\x00b\r\n\r\n",
}


@pytest.mark.parametrize("rest", SMUGGLED.values(), ids=SMUGGLED.keys())
async def test_ambiguous_http_request_is_refused_and_closes_the_connection(
    served: Served, rest: bytes
) -> None:
    """It gets one refusal and the connection ends: what comes behind it is nobody's request."""
    answers = await served.raw(GET + rest)
    assert [answer.status for answer in answers] in ([400], [431], [501])


async def test_each_admin_request_on_one_connection_is_authenticated_separately(served: Served) -> None:
    anonymous = b"GET /v1/me HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    answers = await served.raw(GET + b"\r\n" + GET + b"\r\n" + anonymous)
    assert [answer.status for answer in answers] == [200, 200, 401]


async def test_admin_api_refuses_too_many_or_too_large_headers(served: Served) -> None:
    many = b"".join(b"X-%d: y\r\n" % number for number in range(HEADERS_MAX))
    assert [item.status for item in await served.raw(GET + many + b"\r\n")] == [431]
    # All at once it is read whole and refused; in pieces it is not even kept.
    assert [item.status for item in await served.raw(GET + b"X: " + b"y" * 40_000 + b"\r\n\r\n")] == [431]
    assert [item.status for item in await served.raw(GET + b"X: " + b"y" * 40_000)] == [400]
    assert [item.status for item in await served.raw(b"GET /" + b"y" * 40_000)] == [400]


@pytest.mark.parametrize(
    ("garbage", "status"),
    [
        (b"\x16\x03\x01\x02\x00", 400),
        (b"hello\r\n\r\n", 400),
        (b"GET / HTTP/9.9\r\n\r\n", 505),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 505),
    ],
)
async def test_admin_api_answers_bytes_that_are_not_http_with_an_error_status(
    served: Served, garbage: bytes, status: int
) -> None:
    assert [item.status for item in await served.raw(garbage + b"\r\n\r\n" * 10)] == [status]


async def test_admin_api_does_not_upgrade_to_a_websocket(served: Served) -> None:
    answer = await served.ask(
        "/v1/me", headers=JSON | {"Upgrade": "websocket", "Connection": "close, upgrade"}
    )
    assert answer.status == 200
    assert "upgrade" not in answer.headers
