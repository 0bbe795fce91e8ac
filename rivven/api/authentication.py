"""ApiVersions (18), SaslHandshake (17) and SaslAuthenticate (36): how a session gets its identity.

`identity.sasl` decides. This module builds the responses, gives the session its identity, and delays refusals
as admission requires. The precise reason is logged, but never sent to the client.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import replace

from rivven.api.cluster_ids import is_id_of_cluster
from rivven.api.connection_session import Session
from rivven.api.permissions import Open
from rivven.api.request_context import RequestContext
from rivven.clock import Clock, steady_clock
from rivven.errors import ErrorCode
from rivven.identity.authenticator import (
    CERTIFICATE_MECHANISM,
    Authenticated,
    Challenge,
    Deferred,
    Rejected,
    Step,
)
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.certificates import CertificateAuthentication
from rivven.identity.connection_admission import Admission
from rivven.identity.sasl import SaslExchange, SaslState
from rivven.protocol import messages as m
from rivven.protocol.codec import EncodedBody
from rivven.protocol.exceptions import ProtocolError
from rivven.protocol.versions import ApiVersionsAnswers, is_valid_client_software
from rivven.telemetry import Metrics
from rivven.text import truncate_text
from rivven.tls.client_trust import ClientTrust

_log = logging.getLogger("rivven.auth")

AUTHENTICATION_RULES = (Open(),)


def handshake_failure(
    _request: m.SaslHandshakeRequest, _version: int, code: ErrorCode
) -> m.SaslHandshakeResponse:
    """The answer to an unexpected error in SaslHandshake."""
    return m.SaslHandshakeResponse(error_code=code)


def authenticate_failure(
    _request: m.SaslAuthenticateRequest, _version: int, code: ErrorCode
) -> m.SaslAuthenticateResponse:
    """The answer to an unexpected error in SaslAuthenticate."""
    return m.SaslAuthenticateResponse(error_code=code, error_message="Authentication failed")


class VersionsHandler:
    """Handles ApiVersions 0-5. `Dispatch` itself answers requests of newer versions."""

    def __init__(self, answers: Callable[[], ApiVersionsAnswers], cluster_id: str, node_id: int) -> None:
        self._cluster_id, self._node_id = cluster_id, node_id
        self._answers = answers

    async def api_versions(self, context: RequestContext, request: m.ApiVersionsRequest) -> EncodedBody:
        """Returns the cached list of supported APIs, and records the client's software name and version."""
        version = context.api_version
        name, software_version = request.client_software_name, request.client_software_version
        if name and is_valid_client_software(name, software_version):
            context.session.client_software = (
                f"{truncate_text(name, 64)}/{truncate_text(software_version, 64)}"
            )
        # A client may name the cluster and node that it expects, to detect a reused address (KIP-1242).
        if (request.cluster_id is None) != (request.node_id == -1):
            return self._answers().answer(version, ErrorCode.INVALID_REQUEST)
        if request.cluster_id is not None and not (
            request.node_id == self._node_id and is_id_of_cluster(self._cluster_id, request.cluster_id)
        ):
            return self._answers().answer(version, ErrorCode.REBOOTSTRAP_REQUIRED)
        return self._answers().answer_to(version, name, software_version)


def versions_failure(_request: m.ApiVersionsRequest, _version: int, code: ErrorCode) -> m.ApiVersionsResponse:
    """The answer to an unexpected error in ApiVersions."""
    return m.ApiVersionsResponse(error_code=code)


class AuthenticationHandlers:
    """Handles SaslHandshake 0-1, SaslAuthenticate 0-2 and the bare tokens after a handshake v0."""

    def __init__(self, admission: Admission, clock: Clock, observer: Metrics) -> None:
        self._admission = admission
        self._clock = clock
        self._metrics = observer

    async def sasl_handshake(
        self, context: RequestContext, request: m.SaslHandshakeRequest
    ) -> m.SaslHandshakeResponse:
        """Handles SaslHandshake, in which the client chooses a mechanism.

        An unknown mechanism is answered with the list of offered ones, and then the connection closes.
        """
        session = context.session
        exchange = session.exchange
        if exchange is None:
            session.closing = "SASL handshake on a listener without SASL"
            return m.SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE)
        code, mechanisms = exchange.handshake(
            request.mechanism, int(self._clock.monotonic() * 1000), context.api_version
        )
        if exchange.state is SaslState.FAILED:
            session.closing = f"SASL handshake refused: {code.name}"
            self._metrics.authentication_failed("unknown")
            session.refuse("unknown", f"the mechanism {request.mechanism!r} is refused: {code.name}")
        return m.SaslHandshakeResponse(error_code=code, mechanisms=mechanisms)

    async def sasl_authenticate(
        self, context: RequestContext, request: m.SaslAuthenticateRequest
    ) -> m.SaslAuthenticateResponse:
        """Handle one SASL message.

        The answer has the next challenge, the session's lifetime, or a uniform refusal.
        """
        session = context.session
        exchange = session.exchange
        if exchange is None:
            session.closing = "SASL token on a listener without SASL"
            return m.SaslAuthenticateResponse(
                error_code=ErrorCode.ILLEGAL_SASL_STATE, error_message="SASL is not used here"
            )
        step = await self._advance_exchange(session, exchange, request.auth_bytes, context.now_ms)
        if isinstance(step, Rejected):
            await self._refuse(session, exchange, step)
            return m.SaslAuthenticateResponse(
                error_code=step.code, error_message=exchange.error_text(step), auth_bytes=step.token
            )
        response = m.SaslAuthenticateResponse(auth_bytes=step.token, error_message=None)
        if isinstance(step, Authenticated):
            self._accept(session, exchange, step)
            if session.over_quota:  # Clients retry after this code, but not after a failed login.
                code = ErrorCode.POLICY_VIOLATION
                return m.SaslAuthenticateResponse(error_code=code, error_message=session.closing)
            response.session_lifetime_ms = session.lifetime_ms(context.now_ms)
        return response

    async def raw_token(self, session: Session, token: bytes) -> list[bytes | bytearray | memoryview]:
        """Answer a bare token after a v0 handshake. A refusal raises ProtocolError to close the
        connection."""
        exchange = session.exchange
        assert exchange is not None
        step = await self._advance_exchange(session, exchange, token, self._clock.now_ms())
        if isinstance(step, Rejected):
            await self._refuse(session, exchange, step)
            raise ProtocolError("authentication failed")
        if isinstance(step, Authenticated):
            self._accept(session, exchange, step)
        return [len(step.token).to_bytes(4, "big") + step.token]

    async def _advance_exchange(
        self, session: Session, exchange: SaslExchange, token: bytes, now_ms: int
    ) -> Step:
        step = exchange.authenticate(token, now_ms)
        if isinstance(step, Deferred):
            outcome = await step.outcome()
            step = exchange.conclude(outcome, self._clock.now_ms())
        if isinstance(step, Challenge) and step.failure:
            # Many clients disconnect at this challenge, so the attempt is counted now.
            await self._report_failed_login(session, exchange, step.failure)
        return step

    def _accept(self, session: Session, exchange: SaslExchange, step: Authenticated) -> None:
        mechanism = exchange.mechanism or ""
        first = not session.authenticated
        session.use_clock(steady_clock(self._clock))
        session.set_identity(step, mechanism)
        self._metrics.authenticated(mechanism)
        if first:
            _log.info(
                "authenticated %s from %s on %s by %s",
                step.principal.qualified,
                session.host,
                session.listener.name,
                mechanism,
            )

    async def _refuse(self, session: Session, exchange: SaslExchange, step: Rejected) -> None:
        failed = exchange.state is SaslState.FAILED
        if step.unavailable:
            self._record_refusal(session, exchange, step.reason)
        elif not step.reported:
            await self._report_failed_login(session, exchange, step.reason, delayed=failed)
        if failed:
            session.closing = "authentication failed"

    async def _report_failed_login(
        self, session: Session, exchange: SaslExchange, reason: str, *, delayed: bool = True
    ) -> None:
        """Log and count a failed login and, if `delayed`, hold back the response to slow down guessing."""
        self._metrics.authentication_failed(exchange.mechanism or "unknown")
        self._record_refusal(session, exchange, reason)
        if delayed:
            delay = self._admission.authentication_failed(session.host, self._clock.monotonic())
            if self._admission.hold_failure(session.host):
                try:
                    await asyncio.sleep(delay)
                finally:
                    self._admission.failure_answered(session.host)

    def _record_refusal(self, session: Session, exchange: SaslExchange, reason: str) -> None:
        mechanism = exchange.mechanism or "unknown"
        session.refuse(mechanism, reason)
        _log.warning(
            "authentication from %s on %s by %s failed: %s",
            session.host,
            session.listener.name,
            mechanism,
            reason,
        )


class CertificateIdentities:
    """Applies a client certificate, which the handshake has verified, to the connection's session.

    Without SASL, the certificate is the identity, and a client without one (``client_auth: optional``) is
    anonymous. With SASL, it only has to be valid: SASL gives the identity, which lasts at most until a
    certificate in the chain expires. The chain must be trusted when the handshake completes, and for as long
    as the connection is open.
    """

    def __init__(
        self,
        certificates: CertificateAuthentication,
        trust: Callable[[], ClientTrust],
        clock: Clock,
        observer: Metrics,
        logins: Callable[[str], AuthenticationServices] | None = None,
    ) -> None:
        self._logins = logins
        self._certificates = certificates
        self._trust = trust
        self._clock = clock
        self._metrics = observer

    def identify(self, session: Session, chain: Sequence[bytes]) -> None:
        """Give the session its identity, or a reason to close (`session.closing`). `chain` is what the client
        showed (DER), its own certificate first; empty when it showed none."""
        if not chain:
            if session.exchange is None:
                session.become_anonymous()
            return
        session.use_clock(steady_clock(self._clock))
        peer = self._certificates.peer(chain, self._trust, steady_clock(self._clock))
        distrusted = peer.problem()
        if distrusted is not None:
            self._close(session, distrusted)
            return
        session.still_trusted = peer.problem
        ends_ms = peer.ends_ms
        assert ends_ms is not None, "it is trusted"
        der, now_ms = chain[0], self._clock.now_ms()
        if session.exchange is not None:
            checked = self._certificates.check(der, now_ms)
            if isinstance(checked, Rejected):
                self._close(session, checked.reason)
                return
            session.certificate = checked.credential
            session.certificate_expires_at_ms = ends_ms
            return
        step, realm = self._authenticate_certificate(session, der, now_ms)
        if isinstance(step, Rejected):
            self._close(session, step.reason, realm)
            return
        session.set_identity(replace(step, expires_at_ms=ends_ms), CERTIFICATE_MECHANISM)
        self._metrics.authenticated(CERTIFICATE_MECHANISM)
        _log.info(
            "authenticated %s from %s on %s by %s",
            step.principal.qualified,
            session.host,
            session.listener.name,
            CERTIFICATE_MECHANISM,
        )

    def _authenticate_certificate(
        self, session: Session, der: bytes, now_ms: int
    ) -> tuple[Authenticated | Rejected, str]:
        """Returns the certificate's identity or its rejection, and the tenant or namespace of the login.

        A client chooses its SNI name, so that name must not move a certificate from outside any tenant
        into one. Only the listener, which the operator has set up, assigns a namespace to an unqualified
        principal.
        """
        if self._logins is None:
            return self._certificates.verify(der, now_ms), ""
        login = self._logins(session.listener.namespace)
        step = (login.certificates or self._certificates).verify(der, now_ms)
        if isinstance(step, Authenticated):
            login = self._logins(session.named_realm) if session.named_realm else login
            step = login.admit(step, session.host)
        return step, login.realm

    def refuse(self, session: Session, reason: str, realm: str = "") -> None:
        """Record a failed login for a handshake with a bad or missing certificate."""
        self._metrics.authentication_failed(CERTIFICATE_MECHANISM)
        session.refuse(CERTIFICATE_MECHANISM, reason, realm)

    def _close(self, session: Session, reason: str, realm: str = "") -> None:
        self.refuse(session, reason, realm)
        session.closing = f"the client certificate is refused: {reason}"
