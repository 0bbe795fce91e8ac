"""Who a request comes from: three ways in, and one answer to everything that is wrong."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from rivven.errors import ErrorCode
from rivven.http.admin.authentication import CHALLENGES, RequestAuthentication
from rivven.http.admin.problem_details import Problem
from rivven.http.remote_endpoint import HttpPeer
from rivven.identity.authenticator import Authenticated, Credential, Deferred, Rejected, Step
from rivven.identity.password_check_queue import NO_ROOM_TEXT
from rivven.types import ANONYMOUS
from tests.unit.http.admin.serving import ALICE, MALLORY, Doors, StillClock, new_admission


def make(doors: Doors, **options: Any) -> RequestAuthentication:
    verifiers: dict[str, Any] = {
        "passwords": doors.Passwords(),
        "bearer": doors.Tokens(),
        "certificates": doors.Certificates(),
    }
    return RequestAuthentication(new_admission(), StillClock(), doors, **(verifiers | options))


async def refused(authentication: RequestAuthentication, headers: Sequence[str], peer: HttpPeer) -> Problem:
    with pytest.raises(Problem) as caught:
        await authentication.authenticate(headers, peer)
    return caught.value


@pytest.mark.parametrize(
    ("headers", "certificate", "mechanism"),
    [
        ([ALICE], None, "BASIC"),
        (["bearer rvn_alice"], None, "BEARER"),
        (["BEARER  rvn_alice "], None, "BEARER"),
        ([], b"alice", "MTLS"),
        ([ALICE], b"mallory", "BASIC"),
    ],
)
async def test_admin_api_authenticates_by_password_token_or_certificate(
    headers: list[str], certificate: bytes | None, mechanism: str
) -> None:
    doors, peer = Doors(), HttpPeer("10.0.0.1", True, certificate)
    for _ in range(2):
        assert await make(doors).authenticate(headers, peer) == (Doors.alice, mechanism)
    assert peer.trusted
    assert doors.authenticated_by == [mechanism], "told once per connection"


WRONG = {
    "a wrong password": MALLORY,
    "an unknown user": "Basic " + b64encode(b"bob:correct horse").decode(),
    "no password": "Basic " + b64encode(b"alice").decode(),
    "an empty password": "Basic " + b64encode(b"alice:").decode(),
    "no base64": "Basic !!!",
    "no UTF-8": "Basic " + b64encode(b"\xff\xfe:x").decode(),
    "an unknown token": "Bearer rvn_mallory",
    "no token": "Bearer",
    "another scheme": "Digest username=alice",
    "nothing": "",
    "too long": "Bearer " + "x" * 30_000,
}


@pytest.mark.parametrize("header", WRONG.values(), ids=WRONG.keys())
async def test_all_failed_admin_authentications_look_the_same(header: str) -> None:
    doors = Doors()
    problem = await refused(make(doors), [header], HttpPeer("10.0.0.1", True))
    nothing_sent = await refused(make(doors), [], HttpPeer("10.0.0.1", True))
    assert problem.body() == nothing_sent.body()
    assert problem.headers == CHALLENGES
    assert len(doors.failed_by) == 1, "who sends nothing has not failed"


async def test_valid_client_certificate_does_not_make_up_for_a_wrong_password() -> None:
    assert (await refused(make(Doors()), [MALLORY], HttpPeer("10.0.0.1", True, b"alice"))).status == 401


async def test_password_check_that_timed_out_is_not_reported_as_a_wrong_password() -> None:
    class Full:
        async def verify(self, user: str, password: str, host: str) -> Rejected:
            return Rejected("no room", code=ErrorCode.REQUEST_TIMED_OUT, text=NO_ROOM_TEXT)

    problem = await refused(make(Doors(), passwords=Full()), [ALICE], HttpPeer("10.0.0.1", True))
    assert (problem.status, problem.detail) == (503, NO_ROOM_TEXT)
    assert ("Retry-After", "1") in problem.headers


async def test_two_authorization_headers_are_refused() -> None:
    assert (await refused(make(Doors()), [ALICE, ALICE], HttpPeer("10.0.0.1", True))).status == 401


async def test_authentication_method_that_is_not_offered_is_refused() -> None:
    closed = make(Doors(), passwords=None, bearer=None, certificates=None)
    for headers, certificate in (([ALICE], None), (["Bearer rvn_alice"], None), ([], b"alice")):
        assert (await refused(closed, headers, HttpPeer("10.0.0.1", True, certificate))).status == 401


async def test_admin_api_accepts_no_password_or_token_without_tls() -> None:
    problem = await refused(make(Doors()), [ALICE], HttpPeer("10.0.0.1", False))
    assert (problem.status, "TLS" in problem.detail) == (400, True)
    assert (await refused(make(Doors()), [], HttpPeer("10.0.0.1", False))).status == 401
    anonymous, mechanism = await make(Doors(), anonymous=True).authenticate([], HttpPeer("10.0.0.1", False))
    assert (anonymous.principal, mechanism) == (ANONYMOUS, "none")
    # With TLS nobody is anonymous, insecure or not.
    assert (await refused(make(Doors(), anonymous=True), [], HttpPeer("10.0.0.1", True))).status == 401


class Expiring:
    """Gives alice until a moment, after a wait when `deferred`."""

    def __init__(self, expires_at_ms: int, deferred: bool = False) -> None:
        self.identity = replace(Doors.alice, expires_at_ms=expires_at_ms)
        self.deferred = deferred

    def verify(self, text: str, host: str, now_ms: int) -> Step | Deferred:
        async def outcome() -> Step:
            return self.identity

        return Deferred(outcome) if self.deferred else self.identity


async def test_admin_api_refuses_an_expired_credential() -> None:
    now = StillClock().now_ms()
    for deferred in (False, True):
        peer = HttpPeer("10.0.0.1", True)
        fresh = make(Doors(), bearer=Expiring(now + 1, deferred))
        identity, _ = await fresh.authenticate(["Bearer x"], peer)
        assert isinstance(identity, Authenticated)
        ended = make(Doors(), bearer=Expiring(now, deferred))
        assert (await refused(ended, ["Bearer x"], peer)).status == 401


async def test_failed_admin_logins_from_one_address_are_delayed_increasingly() -> None:
    admission, clock, doors = new_admission(failure_delay_s=0.001), StillClock(), Doors()
    authentication = RequestAuthentication(admission, clock, doors, passwords=doors.Passwords())
    for _ in range(3):
        await refused(authentication, [MALLORY], HttpPeer("10.0.0.1", True))
    assert admission.authentication_failed("10.0.0.1", 0) == pytest.approx(0.008)
    assert admission.authentication_failed("10.0.0.2", 0) == pytest.approx(0.001)


async def test_open_connection_is_refused_once_its_client_certificate_is_distrusted() -> None:
    authentication, peer = make(Doors()), HttpPeer("10.0.0.1", True, b"alice")
    await authentication.authenticate([], peer)
    peer.still_trusted = lambda: "it has expired"
    for headers in ([], [ALICE]):
        assert (await refused(authentication, headers, peer)).status == 401


@pytest.mark.parametrize("purpose", [{"transform": "enrich"}, {"consent": object()}])
async def test_token_of_a_transform_or_a_bridge_is_refused_over_http(purpose: dict[str, Any]) -> None:
    identity = replace(Doors.alice, credential=Credential("token", "id", **purpose))
    authentication = make(Doors(), bearer=SimpleNamespace(verify=lambda *_: identity))
    assert (await refused(authentication, ["Bearer rvn_x"], HttpPeer("10.0.0.1", True))).status == 401


async def test_right_password_is_refused_if_the_realm_does_not_admit_the_login() -> None:
    login = SimpleNamespace(passwords=Doors.Passwords(), bearer=None, certificates=None, realm="acme")
    login.admit = lambda _identity, _host: Rejected("the tenant is suspended")
    authentication = make(Doors(), logins=lambda: login)
    assert (await refused(authentication, [ALICE], HttpPeer("10.0.0.1", True))).status == 401
