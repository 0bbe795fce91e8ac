"""OAUTHBEARER: the message, the two endings, and that nothing of a token or a reason reaches the peer."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rivven.errors import ErrorCode
from rivven.identity.authenticator import (
    AuthContext,
    Authenticated,
    Challenge,
    Deferred,
    Rejected,
)
from rivven.identity.bearer import BearerAuthentication
from rivven.identity.oauthbearer import (
    EXTENSIONS_MAX,
    INVALID_TOKEN,
    ClientMessage,
    MalformedMessage,
    OAuthBearerAuthenticator,
    oauthbearer,
    parse_message,
)
from tests.unit.identity.bearing import (
    FOREIGN,
    HOST,
    KEY,
    NEW,
    NOW,
    KeysAtHand,
    Tokens,
    World,
    key_set,
    token,
)

TLS = AuthContext("main", HOST, True)


def message(text: str, authzid: str = "", *pairs: str) -> bytes:
    return "\x01".join([f"n,{authzid},", f"auth=Bearer {text}", *pairs, "", ""]).encode()


def begin(world: World | None = None, context: AuthContext = TLS) -> OAuthBearerAuthenticator:
    return OAuthBearerAuthenticator(BearerAuthentication(Tokens(), (world or World()).verifier), context)


@pytest.mark.parametrize(
    ("data", "parsed"),
    [
        (message("abc"), ClientMessage("abc")),
        (message("abc", "a=alice"), ClientMessage("abc", "alice")),
        (message("abc", "a=a=2Cb=3Dc"), ClientMessage("abc", "a,b=c")),
        (message("abc", "", "host=x", "port=9092", "traceId=7 8"), ClientMessage("abc")),
        (b"y,,\x01auth=bearer  a.b-c_d~e+f/g==\x01\x01", ClientMessage("a.b-c_d~e+f/g==")),
        (b"n,,\x01host=x\x01auth=BEARER abc\x01\x01", ClientMessage("abc")),
        (message("abc", "a==3D2C=2C=2C"), ClientMessage("abc", "=2C,,")),
        (message("abc", "", "empty=", "namespace=acme/a=b"), ClientMessage("abc", None, "acme/a=b")),
        (message("abc", "", *(f"{'k' * size}=v" for size in range(1, 32))), ClientMessage("abc")),
    ],
)
def test_valid_oauthbearer_messages_are_parsed(data: bytes, parsed: ClientMessage) -> None:
    assert parse_message(data) == parsed


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x01",
        b"n,,\x01\x01",
        b"n,,\x01auth=Bearer abc\x01",
        b"n,,auth=Bearer abc\x01\x01",
        b"n\x01auth=Bearer abc\x01\x01",
        b"p=tls-unique,,\x01auth=Bearer abc\x01\x01",
        b"n,,\x01auth=Basic abc\x01\x01",
        b"n,,\x01auth=Bearer\x01\x01",
        b"n,,\x01auth=Bearer a b\x01\x01",
        b"n,,\x01auth=Bearer abc\x01auth=Bearer def\x01\x01",
        b"n,,\x01auth=Bearer abc\x01namespace=a\x01namespace=b\x01\x01",
        b"n,,\x01auth=Bearer abc\x01\x01more",
        b"n,,\x01auth=Bearer abc\x01k1=v\x01\x01",
        b"n,,\x01auth=Bearer abc\x01k\x01\x01",
        b"n,,\x01auth=Bearer abc\x01k=\xc3\xa9\x01\x01",
        b"n,,\x01auth=Bearer abc\xff\x01\x01",
        b"n,a=,\x01auth=Bearer abc\x01\x01",
        b"n,a=a=2cb,\x01auth=Bearer abc\x01\x01",
        b"n,a=a=b,\x01auth=Bearer abc\x01\x01",
        message("abc", "", *(f"k{chr(97 + index % 26) * (index + 1)}=v" for index in range(EXTENSIONS_MAX))),
    ],
)
def test_malformed_oauthbearer_messages_are_refused(data: bytes) -> None:
    with pytest.raises(MalformedMessage) as caught:
        parse_message(data)
    assert "abc" not in str(caught.value)
    found = begin().step(data, NOW)
    assert isinstance(found, Rejected) and found.text == "" and found.token == b""


def test_valid_oauthbearer_token_authenticates_with_an_empty_response() -> None:
    found = begin().step(message(token()), NOW)
    assert isinstance(found, Authenticated)
    assert (found.principal.name, found.token) == ("kc-alice", b"")


@pytest.mark.parametrize(("pairs", "realm"), [((), ""), (("namespace=acme/prod",), "acme/prod")])
def test_oauthbearer_token_is_checked_for_the_clients_address_and_namespace(
    pairs: tuple[str, ...], realm: str
) -> None:
    asked = []
    bearer = SimpleNamespace(
        verify=lambda text, host, now_ms, _finish, realm: asked.append((text, host, now_ms, realm))
    )
    oauthbearer(TLS, SimpleNamespace(bearer=bearer), bytes).step(message("abc", "a=alice", *pairs), NOW)
    assert asked == [("abc", HOST, NOW, realm)]


def test_rivven_api_token_never_reaches_the_jwt_parser() -> None:
    world = World()
    world.verifier.verify = None  # type: ignore[method-assign, assignment]
    found = begin(world).step(message("rvn_good"), NOW)
    assert isinstance(found, Authenticated)
    assert found.principal.name == "owner"
    refused = begin(world).step(message("rvn_bad"), NOW)
    assert isinstance(refused, Challenge) and refused.failure == "no such token"


@pytest.mark.parametrize("authzid", ["a=kc-alice", ""])
def test_oauthbearer_authzid_must_be_the_principal_or_empty(authzid: str) -> None:
    assert isinstance(begin().step(message(token(), authzid), NOW), Authenticated)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (message(token(key=FOREIGN)), "signature: "),
        (message(token(aud="else")), "aud: "),
        (message("garbage"), "not a signed JWT"),
        (message(token(), "a=alice"), "authorization identity (authzid) is not the principal kc-alice"),
        (message(token(), "a=root"), "authorization identity (authzid) is not"),
        (message(token(), "a=KC-alice"), "authorization identity (authzid) is not"),
    ],
)
def test_oauthbearer_answers_every_bad_token_alike(data: bytes, reason: str) -> None:
    authenticator = begin()
    first = authenticator.step(data, NOW)
    assert isinstance(first, Challenge)
    assert first.token == b'{"status":"invalid_token"}'
    assert reason in first.failure
    last = authenticator.step(b"\x01", NOW)
    assert last == Rejected(first.failure, text=INVALID_TOKEN, reported=True)


@pytest.mark.parametrize("answer", [b"", b"\x01\x01", message(token())])
def test_oauthbearer_expects_only_the_acknowledgement_after_a_bad_token(answer: bytes) -> None:
    authenticator = begin()
    assert isinstance(authenticator.step(message("garbage"), NOW), Challenge)
    last = authenticator.step(answer, NOW)
    assert isinstance(last, Rejected) and not last.reported
    assert isinstance(authenticator.step(b"\x01", NOW), Rejected)


@pytest.mark.parametrize("again", [b"\x01", message(token())])
def test_oauthbearer_accepts_no_further_message_after_a_valid_token(again: bytes) -> None:
    authenticator = begin()
    assert isinstance(authenticator.step(message(token()), NOW), Authenticated)
    last = authenticator.step(again, NOW)
    assert isinstance(last, Rejected) and not last.reported


def test_oauthbearer_without_tls_is_refused_before_the_token_is_checked() -> None:
    found = begin(context=AuthContext("main", HOST, False)).step(message(token()), NOW)
    assert found == Rejected("the client sent a bearer token on a connection without TLS (RFC 7628 4)")


@pytest.mark.parametrize(("known", "ends"), [(True, Authenticated), (False, Challenge)])
async def test_oauthbearer_login_that_waits_for_a_key_fetch_ends_like_an_immediate_one(
    known: bool, ends: type
) -> None:
    later = key_set(KEY, NEW) if known else None
    found = begin(World(keys=KeysAtHand(key_set(KEY), later))).step(message(token(key=NEW)), NOW)
    assert isinstance(found, Deferred)
    assert isinstance(await found.outcome(), ends)


@pytest.mark.parametrize("waits", [False, True])
async def test_jwt_that_cannot_be_checked_yet_ends_the_exchange_without_invalid_token(waits: bool) -> None:
    undecided = Rejected("no keys", code=ErrorCode.REQUEST_TIMED_OUT, text="try again", unavailable=True)

    class NoKeysYet(KeysAtHand):
        def wait(self, issuer, kid, host, resume):
            async def outcome():
                return resume(NOW, undecided)

            return Deferred(outcome) if waits else undecided

    authenticator = begin(World(keys=NoKeysYet(key_set(KEY))))
    found = authenticator.step(message(token(key=NEW)), NOW)
    assert (await found.outcome() if waits else found) == undecided
    for again in (b"\x01", message(token())):
        last = authenticator.step(again, NOW)
        assert isinstance(last, Rejected) and not last.unavailable


@given(st.binary(max_size=120) | st.text(max_size=60).map(lambda text: message(text, text)))
def test_arbitrary_oauthbearer_bytes_neither_crash_nor_log_in(data: bytes) -> None:
    assert isinstance(begin().step(data, NOW), Challenge | Rejected)
