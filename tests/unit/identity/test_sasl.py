"""The SASL conversation of a connection, as transcripts."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from rivven.errors import ErrorCode
from rivven.identity.authenticator import (
    AuthContext,
    Authenticated,
    Authenticator,
    Challenge,
    Credentials,
    Deferred,
    Entropy,
    Rejected,
    Step,
)
from rivven.identity.sasl import (
    SaslExchange,
    SaslSession,
    SaslState,
    refusal_text,
)
from rivven.protocol.api import ApiKey
from rivven.protocol.scram import ScramMechanism, ScramVerifier
from rivven.types import Principal

ALICE, BOB = Principal("User", "alice"), Principal("User", "bob")
CONTEXT = AuthContext("main", "10.0.0.1", True)


class Spoken:
    """A mechanism whose tokens say what shall happen: ``alice``, ``alice until 500``, ``more``, else no."""

    def step(self, token: bytes, now_ms: int) -> Step:
        match token.decode().split():
            case ["more"]:
                return Challenge(b"go on")
            case [("alice" | "bob") as name]:
                return Authenticated(Principal("User", name), b"welcome")
            case ["alice", "as", kind, *realm]:
                return Authenticated(Principal(kind, "alice", *realm), b"welcome")
            case [("alice" | "bob") as name, "until", end]:
                return Authenticated(Principal("User", name), b"welcome", int(end))
        return Rejected(f"no such word {token!r}")


def spoken(context: AuthContext, credentials: Credentials, entropy: Entropy) -> Authenticator:
    return Spoken()


class NoUsers:
    def scram_verifier(self, user: str, mechanism: ScramMechanism) -> ScramVerifier | None:
        return None

    def decoy_verifier(self, user: str, mechanism: ScramMechanism) -> ScramVerifier:
        raise AssertionError("not asked in these tests")

    def identity(self, user: str) -> Authenticated | None:
        return None


def exchange(max_reauth_ms: int = 0, entropy: Entropy = bytes) -> SaslExchange:
    return SaslExchange(
        ["ONE", "TWO"], {"ONE": spoken, "TWO": spoken, "HIDDEN": spoken}, CONTEXT, NoUsers(), entropy,
        max_reauth_ms=max_reauth_ms,
    )  # fmt: skip


def logged_in(max_reauth_ms: int = 0, token: bytes = b"alice") -> SaslExchange:
    sasl = exchange(max_reauth_ms)
    assert sasl.handshake("ONE", 1_000) == (ErrorCode.NONE, ["ONE", "TWO"])
    assert isinstance(sasl.authenticate(token, 1_000), Authenticated)
    return sasl


def test_sasl_exchange_authenticates_after_handshake_and_token() -> None:
    sasl = exchange()
    assert sasl.state is SaslState.OPENING
    assert sasl.handshake("ONE", 1_000) == (ErrorCode.NONE, ["ONE", "TWO"])
    assert sasl.state is SaslState.TOKENS
    assert sasl.authenticate(b"more", 1_001) == Challenge(b"go on")
    assert sasl.authenticate(b"alice", 1_002) == Authenticated(ALICE, b"welcome", None)
    assert sasl.state is SaslState.AUTHENTICATED
    assert sasl.session == SaslSession(ALICE, "ONE", 1_002, None)
    assert not sasl.expired(10**15)


def test_sasl_exchange_fails_an_unknown_mechanism_and_lists_the_offered_ones() -> None:
    sasl = exchange()
    assert sasl.handshake("PLAIN", 0) == (ErrorCode.UNSUPPORTED_SASL_MECHANISM, ["ONE", "TWO"])
    assert sasl.state is SaslState.FAILED


def test_sasl_mechanism_of_another_listener_is_not_accepted() -> None:
    for mechanism in ("HIDDEN", "one", "ON", ""):
        assert exchange().handshake(mechanism, 0)[0] is ErrorCode.UNSUPPORTED_SASL_MECHANISM


def test_refused_token_ends_the_sasl_exchange() -> None:
    sasl = exchange()
    sasl.handshake("ONE", 0)
    step = sasl.authenticate(b"mallory", 0)
    assert isinstance(step, Rejected)
    assert step.code is ErrorCode.SASL_AUTHENTICATION_FAILED
    assert sasl.state is SaslState.FAILED
    assert sasl.error_text(step) == refusal_text("ONE")
    assert "mallory" not in sasl.error_text(step)
    assert sasl.session is None
    again = sasl.authenticate(b"alice", 0)
    assert isinstance(again, Rejected)
    assert sasl.state is SaslState.FAILED
    assert sasl.handshake("ONE", 0)[0] is ErrorCode.ILLEGAL_SASL_STATE


def test_token_before_a_handshake_ends_the_sasl_exchange() -> None:
    sasl = exchange()
    step = sasl.authenticate(b"alice", 0)
    assert isinstance(step, Rejected)
    assert step.code is ErrorCode.ILLEGAL_SASL_STATE
    assert "alice" not in sasl.error_text(step)
    assert sasl.state is SaslState.FAILED


def test_second_handshake_during_a_login_ends_the_sasl_exchange() -> None:
    sasl = exchange()
    sasl.handshake("ONE", 0)
    assert sasl.handshake("ONE", 0)[0] is ErrorCode.ILLEGAL_SASL_STATE
    assert sasl.state is SaslState.FAILED


def test_sasl_exchange_with_too_many_steps_is_ended() -> None:
    sasl = exchange()
    sasl.handshake("ONE", 0)
    for _ in range(15):
        assert isinstance(sasl.authenticate(b"more", 0), Challenge)
    assert isinstance(sasl.authenticate(b"more", 0), Rejected)
    assert sasl.state is SaslState.FAILED


def test_oversized_sasl_token_never_reaches_the_mechanism() -> None:
    sasl = exchange()
    sasl.handshake("ONE", 0)
    assert sasl.authenticate(b"x" * 65_537, 0) == Rejected(
        "the SASL message is larger than any mechanism needs"
    )


def test_sasl_token_may_have_64_kib() -> None:
    assert logged_in(token=b"alice".ljust(65_536)).session.principal == ALICE


def test_each_sasl_exchange_of_a_connection_may_have_16_steps() -> None:
    sasl = logged_in(max_reauth_ms=60_000)
    sasl.handshake("ONE", 2_000)
    for _ in range(15):
        assert isinstance(sasl.authenticate(b"more", 2_000), Challenge)
    assert isinstance(sasl.authenticate(b"alice", 2_000), Authenticated)


def test_sasl_exchange_expects_raw_tokens_after_handshake_v0() -> None:
    sasl = exchange()
    sasl.handshake("ONE", 0, version=0)
    assert sasl.raw_tokens
    assert not any(sasl.permits(key) for key in ApiKey)
    sasl.authenticate(b"alice", 0)
    assert not sasl.raw_tokens
    assert sasl.permits(ApiKey.METADATA)


class TestWhatIsLegalWhen:
    def legal(self, sasl: SaslExchange) -> set[ApiKey]:
        return {key for key in ApiKey if sasl.permits(key)}

    def test_only_api_versions_and_handshake_are_legal_before_a_sasl_handshake(self) -> None:
        assert self.legal(exchange()) == {ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE}

    def test_only_api_versions_and_authenticate_are_legal_after_a_sasl_handshake(self) -> None:
        sasl = exchange()
        sasl.handshake("ONE", 0)
        assert self.legal(sasl) == {ApiKey.API_VERSIONS, ApiKey.SASL_AUTHENTICATE}

    def test_every_api_is_legal_after_a_successful_sasl_login(self) -> None:
        assert self.legal(logged_in()) == set(ApiKey)

    def test_no_api_is_legal_after_a_failed_sasl_login(self) -> None:
        sasl = exchange()
        sasl.handshake("NOPE", 0)
        assert self.legal(sasl) == set()

    def test_only_api_versions_and_authenticate_are_legal_during_reauthentication(self) -> None:
        sasl = logged_in(max_reauth_ms=60_000)
        sasl.handshake("ONE", 2_000)
        assert self.legal(sasl) == {ApiKey.API_VERSIONS, ApiKey.SASL_AUTHENTICATE}


class TestSessions:
    def test_connections_max_reauth_ms_ends_a_session(self) -> None:
        sasl = logged_in(max_reauth_ms=60_000)
        assert sasl.session == SaslSession(ALICE, "ONE", 1_000, 61_000)
        assert not sasl.expired(60_999)
        assert sasl.expired(61_000)
        assert sasl.expired(61_001)
        assert not exchange(60_000).expired(61_001)

    def test_sasl_session_ends_at_the_earlier_of_credential_expiry_and_reauth_limit(self) -> None:
        assert logged_in(60_000, b"alice until 5000").session == SaslSession(ALICE, "ONE", 1_000, 5_000)
        assert logged_in(60_000, b"alice until 99000").session == SaslSession(ALICE, "ONE", 1_000, 61_000)
        assert logged_in(0, b"alice until 5000").session == SaslSession(ALICE, "ONE", 1_000, 5_000)
        assert logged_in(1, b"alice until 5000").session == SaslSession(ALICE, "ONE", 1_000, 1_001)

    def test_sasl_response_carries_the_effective_session_lifetime(self) -> None:
        sasl = exchange(60_000)
        sasl.handshake("ONE", 1_000)
        assert sasl.authenticate(b"alice", 1_000) == Authenticated(ALICE, b"welcome", 61_000)

    def test_sasl_login_with_an_expired_credential_is_refused(self) -> None:
        sasl = exchange()
        sasl.handshake("ONE", 1_000)
        assert isinstance(sasl.authenticate(b"alice until 1000", 1_000), Rejected)
        assert logged_in(token=b"alice until 1001").session.expires_at_ms == 1_001

    def test_session_lifetimes_are_shortened_by_up_to_a_tenth_to_spread_reauthentication(self) -> None:
        ends = set()
        for byte in (0x00, 0x80, 0xFF):
            sasl = exchange(60_000, entropy=bytes([byte]).__mul__)
            sasl.handshake("ONE", 1_000)
            sasl.authenticate(b"alice", 1_000)
            assert sasl.session is not None
            ends.add(sasl.session.expires_at_ms)
        assert max(ends) == 61_000
        assert min(ends) == 55_001
        assert len(ends) == 3

    def test_sasl_exchange_is_marked_as_renewing_only_during_reauthentication(self) -> None:
        sasl = logged_in(max_reauth_ms=60_000)
        assert not sasl.renewing
        sasl.handshake("ONE", 2_000)
        assert sasl.renewing
        sasl.authenticate(b"alice", 2_001)
        assert not sasl.renewing
        first = exchange()
        assert not first.renewing
        first.handshake("ONE", 2_000)
        assert not first.renewing


class TestReauthentication:
    def test_reauthentication_renews_the_sasl_session(self) -> None:
        sasl = logged_in(max_reauth_ms=60_000)
        assert sasl.handshake("ONE", 50_000)[0] is ErrorCode.NONE
        assert sasl.authenticate(b"alice", 50_001) == Authenticated(ALICE, b"welcome", 110_001)
        assert sasl.session == SaslSession(ALICE, "ONE", 50_001, 110_001)

    @pytest.mark.parametrize("end", [4_000, 6_000])
    def test_renewed_session_ends_with_its_new_credential(self, end: int) -> None:
        sasl = logged_in(token=b"alice until 5000")
        sasl.handshake("ONE", 3_000)
        assert sasl.expired(5_000), "a handshake alone prolongs nothing"
        sasl.authenticate(b"alice until %d" % end, 3_000)
        assert sasl.session == SaslSession(ALICE, "ONE", 3_000, end)

    def test_reauthentication_works_after_the_session_has_expired(self) -> None:
        sasl = logged_in(max_reauth_ms=60_000)
        assert sasl.handshake("ONE", 70_000)[0] is ErrorCode.NONE
        assert isinstance(sasl.authenticate(b"alice", 70_000), Authenticated)
        assert not sasl.expired(70_001)

    def test_reauthentication_is_illegal_when_sessions_do_not_expire(self) -> None:
        sasl = logged_in()
        assert sasl.handshake("ONE", 90_000)[0] is ErrorCode.ILLEGAL_SASL_STATE
        step = sasl.authenticate(b"alice", 90_000)
        assert isinstance(step, Rejected)
        assert step.code is ErrorCode.ILLEGAL_SASL_STATE
        assert sasl.state is SaslState.AUTHENTICATED
        assert sasl.session == SaslSession(ALICE, "ONE", 1_000, None)

    def test_reauthentication_is_allowed_at_most_once_a_second(self) -> None:
        sasl = logged_in(max_reauth_ms=60_000)
        sasl.handshake("ONE", 1_100)
        sasl.authenticate(b"alice", 1_100)
        assert sasl.handshake("ONE", 2_099)[0] is ErrorCode.ILLEGAL_SASL_STATE
        assert sasl.state is SaslState.AUTHENTICATED
        assert sasl.handshake("ONE", 2_100)[0] is ErrorCode.NONE
        sasl.authenticate(b"alice", 2_100)
        assert sasl.handshake("ONE", 3_099)[0] is ErrorCode.ILLEGAL_SASL_STATE

    @pytest.mark.parametrize(
        ("mechanism", "token"),
        [
            ("ONE", b"bob"),
            ("TWO", b"alice"),
            ("ONE", b"nobody"),
            ("ONE", b"alice as User acme"),
            ("ONE", b"alice as Service"),
            ("ONE", b"alice until 50000"),
        ],
    )
    def test_reauthentication_as_another_user_or_with_another_mechanism_fails(
        self, mechanism: str, token: bytes
    ) -> None:
        sasl = logged_in(max_reauth_ms=60_000)
        assert sasl.handshake(mechanism, 50_000)[0] is ErrorCode.NONE
        step = sasl.authenticate(token, 50_000)
        assert isinstance(step, Rejected)
        assert step.code is ErrorCode.SASL_AUTHENTICATION_FAILED
        assert sasl.state is SaslState.FAILED
        assert not sasl.permits(ApiKey.METADATA), "the session before it ends too"

    def test_reauthentication_with_another_mechanism_of_the_same_family_fails(self) -> None:
        mechanisms = dict.fromkeys(("SCRAM-SHA-512", "SCRAM-SHA-256"), spoken)
        sasl = SaslExchange(list(mechanisms), mechanisms, CONTEXT, NoUsers(), bytes, max_reauth_ms=60_000)
        for mechanism, outcome in zip(mechanisms, (Authenticated, Rejected), strict=True):
            assert sasl.handshake(mechanism, 1_000)[0] is ErrorCode.NONE
            assert isinstance(sasl.authenticate(b"alice", 1_000), outcome)

    def test_reauthentication_with_a_mechanism_that_is_not_offered_fails(self) -> None:
        sasl = logged_in(max_reauth_ms=60_000)
        assert sasl.handshake("HIDDEN", 50_000)[0] is ErrorCode.UNSUPPORTED_SASL_MECHANISM
        assert sasl.state is SaslState.FAILED


def test_every_sasl_refusal_has_the_same_message() -> None:
    """KIP-152: the text depends on the mechanism only."""
    texts = set()
    tokens: list[Callable[[], bytes]] = [lambda: b"nobody", lambda: b"alice until 0", lambda: b"x" * 70_000]
    for token in tokens:
        sasl = exchange()
        sasl.handshake("ONE", 1_000)
        step = sasl.authenticate(token(), 1_000)
        assert isinstance(step, Rejected)
        texts.add((sasl.error_text(step), step.token, step.code))
    assert texts == {(refusal_text("ONE"), b"", ErrorCode.SASL_AUTHENTICATION_FAILED)}


def test_right_secret_is_refused_if_the_realm_does_not_admit_the_login() -> None:
    refusal = Rejected("the tenant is suspended")
    login = SimpleNamespace(admit=lambda _identity, _host: refusal)
    sasl = SaslExchange(["ONE"], {"ONE": spoken}, CONTEXT, NoUsers(), bytes, logins=lambda _realm: login)
    sasl.handshake("ONE", 1_000)
    assert sasl.authenticate(b"alice", 1_000) == refusal
    assert not sasl.permits(ApiKey.METADATA)


def test_login_without_realms_is_checked_against_the_listeners_users() -> None:
    users, asked = NoUsers(), []

    def mechanism(context, credentials, entropy):
        asked.append(credentials)
        return Spoken()

    SaslExchange(["ONE"], {"ONE": mechanism}, CONTEXT, users, bytes).handshake("ONE", 1_000)
    assert asked == [users]


def test_each_sasl_login_is_checked_and_admitted_by_the_selected_realm() -> None:
    asked, suspended = [], []

    def admit(identity, host):
        asked.append((identity.principal, host))
        return Rejected("the tenant is suspended") if suspended else identity

    def mechanism(context, credentials, entropy):
        asked.append((context, credentials.realm))
        return Spoken()

    def logins(realm):
        return SimpleNamespace(realm=realm, admit=admit)

    sasl = SaslExchange(["ONE"], {"ONE": mechanism}, CONTEXT, NoUsers(), bytes, logins=logins)
    assert (sasl.selected, sasl.realm) == ("", "")
    sasl.selected = "acme"
    sasl.handshake("ONE", 1_000)
    assert isinstance(sasl.authenticate(b"alice until 5000", 1_000), Authenticated)
    assert sasl.realm == "", "no attempt is open"
    suspended.append("acme")
    sasl.handshake("ONE", 2_000)
    assert isinstance(sasl.authenticate(b"alice until 6000", 2_000), Rejected)
    assert asked == [(CONTEXT, "acme"), (ALICE, "10.0.0.1")] * 2
    assert sasl.realm == "acme", "its audit trail gets the failure"


def test_deferred_check_decides_only_when_it_is_concluded() -> None:
    asked, deferred = [], Deferred(lambda: None)

    def step(token, now_ms):
        asked.append((token, now_ms))
        return deferred

    sasl = SaslExchange(["ONE"], {"ONE": lambda *_: SimpleNamespace(step=step)}, CONTEXT, NoUsers(), bytes)
    sasl.handshake("ONE", 7)
    assert sasl.authenticate(b"secret", 1_000) is deferred
    assert asked == [(b"secret", 1_000)]
    assert not sasl.permits(ApiKey.METADATA)
    sasl.conclude(Authenticated(ALICE), 1_500)
    assert sasl.session == SaslSession(ALICE, "ONE", 1_500, None)


def test_late_result_of_a_password_check_does_not_revive_a_failed_exchange() -> None:
    sasl = exchange()
    sasl.handshake("ONE", 1_000)
    sasl.authenticate(b"wrong", 1_000)
    assert isinstance(sasl.conclude(Authenticated(ALICE), 1_000), Rejected)
    assert not sasl.permits(ApiKey.METADATA)
