"""The console's routes about what each node has of its own: sessions, an audit trail and certificates."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from pydantic import Field

from rivven.api.permissions import Permission, Reach
from rivven.audit.event_reader import EventFilter
from rivven.cluster.node_reports import ListExpiries
from rivven.cluster.questions import Questions
from rivven.http.admin.audit.audit_search import PATTERN_LENGTH_MAX, managed_tenant, sees_only_root
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.problem_details import not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.admin.services import TenantTrailAccess
from rivven.http.relay.audit_questions import SearchAudit, VerifyAudit
from rivven.http.relay.session_questions import EndSession, ListSessions
from rivven.http.views.responses import ROWS_MAX, ListQuery, answer
from rivven.types import Operation


class NodeQuery(Input):
    node: int = Field(ge=0, lt=2**31)


class SessionsQuery(NodeQuery, ListQuery):
    pass


class AuditQuery(NodeQuery):
    """The conditions of `rivven audit search`, and a `text` that may be anywhere in the line."""

    text: str = Field(default="", max_length=PATTERN_LENGTH_MAX)
    event_type: str = Field(default="", max_length=PATTERN_LENGTH_MAX)
    principal: str = Field(default="", max_length=PATTERN_LENGTH_MAX)
    result: str = Field(default="", max_length=PATTERN_LENGTH_MAX)
    until: str = Field(default="", max_length=40)
    notable: bool = False
    after: str = Field(default="", pattern=r"^([0-9]{1,18}-[0-9]{1,18})?$")
    limit: int = Field(default=50, ge=1, le=ROWS_MAX)


async def _search_audit_trail(
    questions: Questions, trails: Callable[[], TenantTrailAccess], call: AdminRequest[object, AuditQuery]
) -> Raw:
    """Search a node's audit trail, or a tenant's. Any node has all of a tenant's, so `node` is ignored."""
    query, hidden = call.query, call.realm is None and sees_only_root(call)
    wanted = EventFilter(
        query.event_type,
        query.principal,
        result=query.result,
        until=query.until,
        root_only=hidden,
        notable=query.notable,
    )
    if call.realm is not None:
        tenant, before = managed_tenant(call), int(query.after.partition("-")[2]) if query.after else None
        page = await trails().search(tenant, wanted, query.limit, query.text, before)
        return answer(items=page["items"], next=page["next"])
    found = await questions.ask(query.node, SearchAudit(wanted, query.text, query.limit, query.after))
    return answer(items=found.items, next=found.next)


async def _verify_audit_trail(
    questions: Questions, trails: Callable[[], TenantTrailAccess], call: AdminRequest[object, NodeQuery]
) -> Raw:
    if call.realm is not None:
        return answer(**await trails().verify(managed_tenant(call)))
    return answer(**await questions.ask(call.query.node, VerifyAudit()))


async def _list_login_sessions(questions: Questions, call: AdminRequest[object, SessionsQuery]) -> Raw:
    question = ListSessions(call.query.model_dump(exclude={"node"}), sees_only_root(call))
    page = await questions.ask(call.query.node, question)
    return answer(items=page.items, total=page.total, next=page.next)


async def _end_session(questions: Questions, call: AdminRequest[NodeQuery]) -> None:
    question = EndSession(call.path["id"], f"ended by {call.subject.principal}")
    if not await questions.ask(call.body.node, question):
        raise not_found("there is no such session; it may have ended by itself")


def routes(
    questions: Questions, key_rotation_days: int, trails: Callable[[], TenantTrailAccess]
) -> list[AnyRoute]:

    async def expiries(call: AdminRequest[object, NodeQuery]) -> Raw:
        ends = await questions.ask(call.query.node, ListExpiries())
        return answer(ends=ends, key_rotation_days=key_rotation_days)

    describe = Permission(Operation.DESCRIBE)
    return [
        Route(
            "GET",
            "/sessions",
            Reach.OPERATOR,
            describe,
            partial(_list_login_sessions, questions),
            "Who is connected",
            JSON,
            query=SessionsQuery,
        ),
        Route(
            "DELETE",
            "/sessions/{id}",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            partial(_end_session, questions),
            "End a session",
            request=NodeQuery,
            status=204,
            audited="session_change",
            target="session:{id}",
            facts=lambda call: {"node": call.body.node},
        ),
        Route(
            "GET",
            "/audit",
            Reach.TENANT,
            describe,
            partial(_search_audit_trail, questions, trails),
            "Audit events, the newest first",
            JSON,
            query=AuditQuery,
            in_realms=True,
        ),
        Route(
            "GET",
            "/audit/verification",
            Reach.TENANT,
            describe,
            partial(_verify_audit_trail, questions, trails),
            "Verify the trail",
            JSON,
            query=NodeQuery,
            in_realms=True,
        ),
        Route(
            "GET",
            "/expiries",
            Reach.OPERATOR,
            describe,
            expiries,
            "When certificates end",
            JSON,
            query=NodeQuery,
        ),
    ]
