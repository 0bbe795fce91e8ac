"""The questions by which the console lists and ends the sessions of any node, and their handlers."""

from __future__ import annotations

from msgspec import Struct

from rivven.audit.events import AuditEvent, by_operator
from rivven.audit.trail import AuditTrail
from rivven.cluster.questions import Question
from rivven.identity.sessions import LiveSession, Sessions


class SessionPage(Struct):
    """One page of sessions. Each item is the route's document, which is passed on."""

    items: list[dict[str, object]]
    total: int
    next: str | None


class ListSessions(Question[SessionPage], tag="sessions"):
    """Asks for a page of the node's sessions. `query` has the fields of a `ListQuery`."""

    query: dict[str, object]
    root_only: bool = False


class EndSession(Question[bool], tag="end"):
    """Ends a session. The answer says whether it existed."""

    id: str
    reason: str


async def list_sessions(sessions: Sessions, asked: ListSessions) -> SessionPage:
    from rivven.http.admin.access.client_sessions import session_info  # Only the console needs these.
    from rivven.http.views.responses import ListQuery, paginate

    shown = (each for each in sessions.all() if not (asked.root_only and _belongs_to_tenant(each)))
    found, position = await paginate(shown, _session_key, ListQuery.model_validate(asked.query))
    return SessionPage([session_info(session).model_dump() for session in found], **position)


def end_session(sessions: Sessions, trail: AuditTrail, asked: EndSession) -> bool:
    """Only this node knows which tenant owns the session, so it writes the tenant's audit event."""
    for each in sessions.all():
        if each.id == asked.id and each.subject and (realm := each.subject.principal.realm):
            event = AuditEvent("session_change", "delete", f"session:{each.id}", reason=asked.reason)
            trail.event(by_operator(event, realm))
    return sessions.kill(asked.id, asked.reason)


def _belongs_to_tenant(session: LiveSession) -> bool:
    return session.subject is not None and bool(session.subject.principal.realm)


def _session_key(session: LiveSession) -> str:
    subject = session.subject
    assert subject is not None
    return f"{subject.principal.qualified} {subject.host} {subject.client_id} {session.id:0>12}"
