"""A session is nobody until it becomes somebody, and somebody only until its end."""

from rivven.api.connection_session import CLIENT_ID_CHARACTERS_MAX, Session
from rivven.identity.authenticator import Authenticated, Credential
from rivven.identity.sessions import Sessions
from rivven.types import ANONYMOUS, Principal
from tests.unit.api.requests import LISTENER, context


def test_session_has_its_identity_from_login_until_expiry() -> None:
    session = Session(LISTENER, "10.0.0.1", None)
    assert not session.authenticated
    assert not session.expects_raw_token
    session.set_identity(Authenticated(Principal("User", "alice"), expires_at_ms=1000), "PLAIN")
    assert session.authenticated
    assert session.subject is not None
    assert (str(session.subject.principal), session.subject.host) == ("User:alice", "10.0.0.1")
    assert [session.expired(now) for now in (999, 1000)] == [False, True]
    session.set_identity(Authenticated(Principal("User", "alice")), "PLAIN")
    assert not session.expired(10**15)


def test_session_reports_its_remaining_lifetime_to_the_client() -> None:
    session = Session(LISTENER, "10.0.0.1", None)
    session.set_identity(Authenticated(Principal("User", "alice"), expires_at_ms=1000), "PLAIN")
    assert [session.lifetime_ms(now) for now in (0, 999, 1000, 2000)] == [1000, 1, 1, 1]
    session.set_identity(Authenticated(Principal("User", "alice")), "PLAIN")
    assert session.lifetime_ms(0) == 0
    session.certificate_expires_at_ms = 500
    session.set_identity(Authenticated(Principal("User", "alice"), expires_at_ms=1000), "PLAIN")
    assert session.expires_at_ms == 500, "not longer than the certificate below it"
    assert session.lifetime_ms(0) == 1000, "a new login renews no certificate"


def test_session_registers_at_login_and_is_closed_only_once() -> None:
    sessions, closed = Sessions(), []
    session = Session(LISTENER, "10.0.0.1", None, sessions)
    session.closer = closed.append
    assert list(sessions.all()) == []
    session.set_identity(Authenticated(Principal("User", "alice")), "PLAIN")
    assert list(sessions.all()) == [session]
    session.certificate = Credential("certificate", "f")
    assert [credential.kind for credential in session.credentials] == ["none", "certificate"]
    sessions.validators.append(lambda _, credential: "f is over" if credential.id == "f" else None)
    assert sessions.recheck() == 1
    sessions.recheck()
    assert (closed, session.closing) == (["f is over"], "f is over")


def test_listener_without_sasl_gives_every_session_the_same_principal() -> None:
    session = Session(LISTENER, "10.0.0.1", None)
    session.become_anonymous()
    assert session.subject is not None
    assert session.subject.principal == ANONYMOUS


def test_new_request_context_has_no_memory_lease() -> None:
    assert context().lease is None


def test_session_truncates_an_overlong_client_id() -> None:
    session = Session(LISTENER, "10.0.0.1", None)
    assert session.subject_of("x") is None
    session.set_identity(Authenticated(Principal("User", "alice")), "PLAIN")
    subject = session.subject_of("x" * 30_000)
    assert subject is not None
    assert subject.client_id == "x" * CLIENT_ID_CHARACTERS_MAX
    assert session.subject_of("x" * 30_000) is subject
