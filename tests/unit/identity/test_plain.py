"""SASL PLAIN: the one message, and never without TLS."""

from __future__ import annotations

import os

import pytest

from rivven.identity.authenticator import (
    AuthContext,
    Authenticated,
    Credential,
    Deferred,
    Rejected,
    Step,
)
from rivven.identity.plain import MESSAGE_BYTES_MAX, parse_message, plain
from rivven.protocol.scram import ScramMechanism, derive_verifier
from tests.unit.identity.directory import Store, Stored, services

VERIFIER = derive_verifier(ScramMechanism.SCRAM_SHA_256, "correct", b"salt" * 8, 4096)
SERVICES = services(Store(Stored("ann", groups=("dev",), verifiers=(VERIFIER,))))
INSIDE, OPEN = AuthContext("main", "10.0.0.1", True), AuthContext("main", "10.0.0.1", False)


@pytest.fixture(scope="module", autouse=True)
def _end_password_threads():
    yield
    SERVICES.passwords.close()


async def login(token: bytes, context: AuthContext = INSIDE) -> Step:
    step = plain(context, SERVICES, os.urandom).step(token, 0)
    return await step.outcome() if isinstance(step, Deferred) else step


@pytest.mark.parametrize("token", [b"\0ann\0correct", b"ann\0ann\0correct"])
async def test_sasl_plain_with_the_right_password_gives_the_user_and_its_groups(token: bytes) -> None:
    step = await login(token)
    assert isinstance(step, Authenticated)
    assert (str(step.principal), step.groups) == ("User:ann", ("dev",))
    assert step.credential == Credential("password", "ann", 2)


@pytest.mark.parametrize("token", [b"\0ann\0wrong", b"\0bob\0correct", b"\0ann\0correct "])
async def test_sasl_plain_rejects_a_wrong_password(token: bytes) -> None:
    assert isinstance(await login(token), Rejected)


async def test_sasl_plain_without_tls_is_refused_before_the_password_is_checked() -> None:
    derivations = SERVICES.passwords.derivations
    step = await login(b"\0ann\0correct", OPEN)
    assert step == Rejected("PLAIN without TLS: the password was sent in the clear, change it")
    assert SERVICES.passwords.derivations == derivations


@pytest.mark.parametrize(
    ("token", "reason"),
    [
        (b"", "must have the form .authzid. NUL user NUL password"),
        (b"ann\0correct", "must have the form .authzid. NUL user NUL password"),
        (b"\0ann\0correct\0", "must have the form .authzid. NUL user NUL password"),
        (b"\0\0correct", "empty"),
        (b"\0ann\0", "empty"),
        (b"bob\0ann\0correct", "acting as another user"),
        (b"\0ann\0\xff\xfe", "not UTF-8"),
        (b"\0ann\0" + b"x" * MESSAGE_BYTES_MAX, "longer than"),
    ],
)
def test_sasl_plain_rejects_malformed_messages(token: bytes, reason: str) -> None:
    with pytest.raises(ValueError, match=reason) as refused:
        parse_message(token)
    assert "correct" not in str(refused.value)


async def test_sasl_plain_accepts_only_one_message() -> None:
    authenticator = plain(INSIDE, SERVICES, os.urandom)
    assert isinstance(authenticator.step(b"\0ann\0wrong", 0), Deferred)
    assert isinstance(authenticator.step(b"\0ann\0correct", 0), Rejected)
