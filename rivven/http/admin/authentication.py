"""Authenticates an HTTP request by Basic, Bearer or the client certificate of its connection.

It only parses the headers (RFC 7617, RFC 6750), and uses the same verifiers as the Kafka listeners. All
refusals look the same and are delayed by the address's back-off. Passwords and tokens are accepted only over
TLS. Nothing is remembered between requests.
"""

from __future__ import annotations

import asyncio
import logging
from base64 import b64decode
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from rivven.audit.events import AUTHENTICATION, FAILURE, SUCCESS, AuditEvent, in_realm, principal_text
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.errors import ErrorCode
from rivven.http.admin.problem_details import Problem
from rivven.http.remote_endpoint import HttpPeer
from rivven.identity.authenticator import (
    CERTIFICATE_MECHANISM,
    Authenticated,
    Credential,
    Deferred,
    Rejected,
    Step,
)
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.bearer import OWN_PREFIX
from rivven.identity.connection_admission import Admission
from rivven.telemetry import Metrics
from rivven.types import ANONYMOUS, Principal

BASIC, BEARER, CERTIFICATE, NONE = "BASIC", "BEARER", CERTIFICATE_MECHANISM, "none"
"""The authentication methods, as policies and the audit log name them."""

CHALLENGES = (
    ("WWW-Authenticate", 'Basic realm="rivven", charset="UTF-8"'),
    ("WWW-Authenticate", 'Bearer realm="rivven"'),
)

HEADER_LENGTH_MAX = 24_576
"""The longest Authorization header. A bearer token has at most 16 KiB, and Basic needs far less."""

_log = logging.getLogger("rivven.http")


class PasswordLogin(Protocol):
    """Checks a password, or an API token that is sent in place of one."""

    def verify(self, user: str, password: str, host: str) -> Awaitable[Authenticated | Rejected]: ...


class BearerVerifier(Protocol):
    """Checks a bearer token: a Rivven API token, or an identity provider's JWT."""

    def verify(self, text: str, host: str, now_ms: int, *, realm: str = "") -> Step | Deferred: ...


class CertificateVerifier(Protocol):
    """Names the owner of a client certificate that the TLS library has verified."""

    def verify(self, der: bytes, now_ms: int) -> Authenticated | Rejected: ...


class _Verifiers(NamedTuple):
    passwords: PasswordLogin | None
    bearer: BearerVerifier | None
    certificates: CertificateVerifier | None


def protect_from_eviction(peer: HttpPeer, principal: Principal) -> None:
    """Protect a logged-in connection from eviction. Raises 429 if its principal has too many connections."""
    if refusal := peer.take_slot(principal):
        raise Problem(429, refusal, headers=[("Retry-After", "1"), ("Connection", "close")])
    peer.trusted = True


def _credential_key(credential: Credential) -> tuple[str, str, str, int]:
    """Tells one principal's credentials apart. It has no time, which each check of a directory's password
    would change.
    """
    return credential.kind, credential.issuer, credential.id, credential.version


def _admit_to_realm(login: AuthenticationServices, identity: Authenticated, peer: HttpPeer) -> Step:
    """Applies a tenant's own limits. Only the login tells whose revocations count for the certificate."""
    step = login.admit(identity, peer.host)
    realm, certificate = identity.principal.realm, peer.certificate_credential
    if isinstance(step, Rejected) or not realm or certificate is None:
        return step
    revoked = login.revoked_in(realm, certificate)
    return step if revoked is None else Rejected(f"the client certificate is refused: {revoked}")


class RequestAuthentication:
    """Authenticates HTTP requests on the event loop. A verifier is None if its method is not offered.
    `anonymous` admits callers without TLS as ``User:ANONYMOUS`` (``insecure: true`` only). With `logins`,
    each request gets its verifiers from there, so that tenants can log in."""

    def __init__(
        self,
        admission: Admission,
        clock: Clock,
        observer: Metrics,
        *,
        passwords: PasswordLogin | None = None,
        bearer: BearerVerifier | None = None,
        certificates: CertificateVerifier | None = None,
        anonymous: bool = False,
        trail: AuditTrail | None = None,
        logins: Callable[[], AuthenticationServices] | None = None,
    ) -> None:
        self._logins = logins
        self._trail = trail
        self._admission = admission
        self._clock = clock
        self._metrics = observer
        self._verifiers = _Verifiers(passwords, bearer, certificates)
        self._anonymous = anonymous

    async def authenticate(
        self, authorization: Sequence[str], peer: HttpPeer, realms: Sequence[str] = ("",)
    ) -> tuple[Authenticated, str]:
        """Authenticates an HTTP request. Returns the caller's identity, and the method that proved it.
        `authorization` has the request's Authorization headers. A JWT is tried with the identity providers of
        each tenant in `realms`, where "" means the operator's.

        Raises the 401 problem, the same for everything that can be wrong, or 503 if it cannot be checked.
        """
        if not peer.tls:
            return self._authenticate_without_tls(authorization)
        if not authorization and peer.certificate is None:
            raise unauthenticated_problem()
        login = None if self._logins is None else self._logins()
        by = (
            self._verifiers
            if login is None
            else _Verifiers(login.passwords, login.bearer, login.certificates)
        )
        mechanism, step = await self._verify_credential(authorization, peer, by, realms)
        return await self._finish_login(mechanism, step, peer, login), mechanism

    async def conclude_sign_on(self, step: Step, peer: HttpPeer) -> Authenticated:
        """Finish a single sign-on with the same audit and back-off as a bearer login.

        Raises the 401 problem.
        """
        return await self._finish_login(BEARER, step, peer, None if self._logins is None else self._logins())

    async def _finish_login(
        self, mechanism: str, step: Step, peer: HttpPeer, login: AuthenticationServices | None
    ) -> Authenticated:
        if login is not None and isinstance(step, Authenticated):
            step = _admit_to_realm(login, step, peer)
        distrusted = peer.still_trusted()
        if distrusted is not None:
            step = Rejected(f"the client certificate is refused: {distrusted}")
        if isinstance(step, Authenticated) and (whose := step.credential.for_kafka_only):
            # Refuse it here, because some routes need no permission, such as listing one's own tokens.
            step = Rejected(f"the token of a {whose} works only over the Kafka protocol, not HTTP")
        if isinstance(step, Authenticated) and self._has_expired(step):
            step = Rejected(f"the credential of {step.principal} has expired")
        if isinstance(step, Authenticated):
            if not peer.trusted:
                protect_from_eviction(peer, step.principal)
                self._audit_login(mechanism, peer, step.principal.realm, step)
                self._metrics.authenticated(mechanism)
            return step
        reason = (
            step.reason
            if isinstance(step, Rejected)
            else "the SASL mechanism needs a second message, which HTTP authentication cannot carry"
        )
        self._audit_login(mechanism, peer, login.realm if login else "", reason=reason)
        _log.warning(
            "authentication from %s on %s by %s failed: %s", peer.host, peer.listener, mechanism, reason
        )
        if not (isinstance(step, Rejected) and step.unavailable):
            await self._count_and_delay_failure(mechanism, peer)
        if isinstance(step, Rejected) and step.code is ErrorCode.REQUEST_TIMED_OUT:
            raise Problem(503, step.text, error=step.code.name, headers=[("Retry-After", "1")])
        raise unauthenticated_problem()

    async def _count_and_delay_failure(self, mechanism: str, peer: HttpPeer) -> None:
        self._metrics.authentication_failed(mechanism)
        delay = self._admission.authentication_failed(peer.host, self._clock.monotonic())
        if self._admission.hold_failure(peer.host):
            try:
                await asyncio.sleep(delay)
            finally:
                self._admission.failure_answered(peer.host)

    def _audit_login(
        self, mechanism: str, peer: HttpPeer, realm: str, who: Authenticated | None = None, reason: str = ""
    ) -> None:
        """Audit every failed login, and the first successful one of each connection. The trail counts the
        repeats of those.
        """
        if self._trail is not None:
            event = AuditEvent(
                AUTHENTICATION,
                "login",
                result=SUCCESS if who else FAILURE,
                principal=principal_text(who.principal) if who else "",
                reason=reason,
                client_ip=peer.host,
                listener=peer.listener,
                mechanism=mechanism,
                details={"token_id": who.credential.token_id or None} if who else {},
            )
            if who is None:
                self._trail.event(in_realm(event, realm))
            else:
                self._trail.logged_in(in_realm(event, realm), who.principal, _credential_key(who.credential))

    def _authenticate_without_tls(self, authorization: Sequence[str]) -> tuple[Authenticated, str]:
        if authorization:
            raise Problem(
                400,
                "passwords and tokens are accepted over TLS only; the one you sent was not encrypted,"
                " so change it",
            )
        if not self._anonymous:
            raise unauthenticated_problem()
        return Authenticated(ANONYMOUS), NONE

    def _has_expired(self, identity: Authenticated) -> bool:
        return identity.expires_at_ms is not None and identity.expires_at_ms <= self._clock.now_ms()

    async def _verify_credential(
        self, authorization: Sequence[str], peer: HttpPeer, by: _Verifiers, realms: Sequence[str]
    ) -> tuple[str, Step]:
        """Verify the credential. A header wins, so a wrong password fails despite a valid certificate."""
        if not authorization:
            return CERTIFICATE, self._verify_certificate(by.certificates, peer)
        scheme, _, value = authorization[0].partition(" ")
        mechanism = {"basic": BASIC, "bearer": BEARER}.get(scheme.lower(), NONE)
        if len(authorization) > 1 or len(authorization[0]) > HEADER_LENGTH_MAX:
            return mechanism, Rejected("more than one Authorization header, or one that is too long")
        if mechanism == BASIC:
            return mechanism, await self._verify_password(by.passwords, value.strip(), peer)
        if mechanism == BEARER:
            return mechanism, await self._verify_token(by.bearer, value.strip(), peer, realms)
        return mechanism, Rejected("the Authorization header is neither Basic nor Bearer")

    async def _verify_password(self, passwords: PasswordLogin | None, value: str, peer: HttpPeer) -> Step:
        if passwords is None:
            return Rejected("Basic authentication is not enabled")
        try:
            user, colon, password = b64decode(value, validate=True).decode().partition(":")
        except ValueError:
            return Rejected("the Basic credentials are not base64 of UTF-8")
        if not colon or not user or not password:
            return Rejected("the Basic credentials lack a user or a password")
        return await passwords.verify(user, password, peer.host)

    async def _verify_token(
        self, bearer: BearerVerifier | None, value: str, peer: HttpPeer, realms: Sequence[str]
    ) -> Step:
        if bearer is None:
            return Rejected("Bearer authentication is not enabled")
        undecided = None
        for realm in ("",) if value.startswith(OWN_PREFIX) else realms:  # An API token has its own realm.
            verify = partial(bearer.verify, realm=realm) if realm else bearer.verify
            begun = verify(value, peer.host, self._clock.now_ms())
            step = await begun.outcome() if isinstance(begun, Deferred) else begun
            if isinstance(step, Authenticated):
                return step
            if isinstance(step, Rejected) and step.unavailable:
                undecided = step
        return undecided or step

    def _verify_certificate(self, certificates: CertificateVerifier | None, peer: HttpPeer) -> Step:
        if certificates is None or peer.certificate is None:
            return Rejected("client certificate authentication is not enabled")
        return certificates.verify(peer.certificate, self._clock.now_ms())


def unauthenticated_problem() -> Problem:
    """Returns the 401 problem, which is the same for all missing or wrong credentials."""
    detail = (
        "the credentials are missing or invalid;"
        " log in with a user and password, a token or a client certificate"
    )
    return Problem(401, detail, headers=CHALLENGES)
