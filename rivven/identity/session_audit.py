"""Records every login, every refused login and the end of every session in the audit trail."""

from __future__ import annotations

from rivven.audit.events import AUTHENTICATION, FAILURE, SESSION, AuditEvent, in_realm, principal_text
from rivven.audit.request_context import current_request_id
from rivven.audit.trail import AuditTrail
from rivven.identity.sessions import LiveSession, Refusal, Sessions
from rivven.protocol.namespaces import tenant_of


def audit_sessions(sessions: Sessions, trail: AuditTrail) -> None:
    """Record logins, refused logins and session ends in the audit trail from now on."""

    def ended(session: LiveSession) -> None:
        trail.event(_session_event(session, SESSION, "end", session.closing))
        if session.subject is not None:
            trail.release(session.subject)

    sessions.began = lambda session: trail.event(_session_event(session, AUTHENTICATION, "login"))
    sessions.ended = ended
    sessions.refused = lambda refusal: trail.event(_refusal_event(refusal))


def oldest_connection_times(sessions: Sessions, tenant: str) -> dict[str, int]:
    """Returns when the oldest open session connected, by principal and by API token id. It covers the
    sessions of `tenant`, or those outside any tenant if that is empty.
    """
    found: dict[str, int] = {}
    for each in sessions.all():
        if each.subject and tenant_of(each.subject.principal.realm) == tenant:
            for name in filter(None, (principal_text(each.subject.principal), each.subject.token_id)):
                found.setdefault(name, each.connected_at_ms)
    return found


def _refusal_event(refusal: Refusal) -> AuditEvent:
    subject, reason = refusal.subject, refusal.reason
    realm = refusal.realm if subject is None else subject.principal.realm
    if realm and tenant_of(realm) != tenant_of(refusal.realm):
        reason = "the new login is not one of this tenant"  # The real reason is about somebody else's user.
    event = AuditEvent(
        AUTHENTICATION,
        "login" if subject is None else "re-authenticate",
        f"session:{refusal.session_id}",
        FAILURE,
        principal_text(subject.principal) if subject is not None else "",
        reason,
        refusal.host,
        refusal.listener,
        refusal.mechanism,
        request_id=current_request_id(),
    )
    return in_realm(event, realm)


def _session_event(session: LiveSession, event_type: str, action: str, reason: str = "") -> AuditEvent:
    subject = session.subject
    assert subject is not None
    credential = session.credentials[0]
    event = AuditEvent(
        event_type,
        action,
        f"session:{session.id}",
        principal=principal_text(subject.principal),
        reason=reason,
        client_ip=subject.host,
        listener=subject.listener,
        mechanism=subject.mechanism,
        details={
            "credential": credential.kind,
            "credential_id": credential.id,
            "client_software": session.client_software,
            "tls": subject.tls,
            "connected_at_ms": session.connected_at_ms,
            **({"transform": credential.transform} if credential.transform else {}),
        },
    )
    return in_realm(event, subject.principal.realm)
