"""Translates between requests of the Admin API and the gate. It must not know the web framework.

A request passes in two steps, so that its body is not read before the caller may use the route.

The gate (`api.authorization_gate`) authorises and audits requests.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import count
from typing import Any

from pydantic import BaseModel

from rivven.api.audit_events import change_event
from rivven.api.authorization_gate import Gate, GatedRequest
from rivven.api.permissions import ENTITIES, Filter, Open, Permission, Self_, Split
from rivven.api.realm_security import LiveRealms
from rivven.audit.events import FAILURE, INTENT, SUCCESS, UNKNOWN, AuditEvent
from rivven.audit.request_context import CURRENT
from rivven.clock import Clock
from rivven.core.fair_share import Ledger
from rivven.core.time_slices import Scheduler
from rivven.errors import RivvenError, without_traceback
from rivven.http.admin.authentication import RequestAuthentication, unauthenticated_problem
from rivven.http.admin.kafka_realm import require_same_realm
from rivven.http.admin.problem_details import Problem, from_error, internal_error_problem, not_found
from rivven.http.admin.quorum_check import Isolation
from rivven.http.admin.realm_routing import RealmResolver
from rivven.http.admin.routes import AdminRequest, AnyRoute, Raw, fill_template, missing_right_problem
from rivven.http.remote_endpoint import HttpPeer
from rivven.identity.authenticator import Authenticated
from rivven.rights.authorizer import Subject
from rivven.text import truncate_text
from rivven.types import ANONYMOUS, ResourceType

REQUESTS_MAX = 512
"""The most running requests, including watches. A handler can outlive its connection.

Pool (Admin API and console): running requests and watches. Refusal: 429. Share: nine tenths.
Kept in: http.admin.dispatch.
"""

REST_REQUESTS_MAX = 384
"""The most running requests for records on one port. They have a pool of their own, which is smaller than
the number of handlers at which a port takes no more connections.

Pool (Admin API and console): running requests that store or read records, on each port. Refusal: 429.
Share: nine tenths. Kept in: http.admin.dispatch.
"""

CLIENT_ID_LENGTH_MAX = 128
"""How many characters of the User-Agent header serve as the client id in policies and the audit log."""

_log = logging.getLogger("rivven.http")

_numbers = count(1)
"""Shared by all instances, so that no two requests get the same id."""

RunHandler = Callable[[AnyRoute, AdminRequest], Awaitable[BaseModel | Raw | None]]
"""Runs a route's handler for an authorised request. `conditional_requests` adds its preconditions here."""


def _run_plainly(route: AnyRoute, call: AdminRequest) -> Awaitable[BaseModel | Raw | None]:
    return route.handler(call)


class AdminDispatch:
    """Passes Admin API requests through the gate, and limits each caller's running requests."""

    def __init__(
        self,
        authentication: RequestAuthentication,
        gate: Gate,
        clock: Clock,
        isolation: Isolation | None = None,
        realms: LiveRealms | None = None,
        invitations: RequestAuthentication | None = None,
        drawn_id: Callable[[], str] = str,
        run_handler: RunHandler = _run_plainly,
        *,
        listeners_select: bool = False,
        for_records: bool = False,
    ) -> None:
        self._for_records = for_records
        self._listeners_select = listeners_select
        self._run_handler = run_handler
        self._drawn_id = drawn_id
        self.isolation = isolation or Isolation()
        self._authentication = authentication
        self._invitations = invitations
        self._gate = gate
        self._resolver = RealmResolver(gate, realms)
        self._clock = clock
        self._turns = Scheduler()
        self._running = Ledger()
        self._started_ms = clock.now_ms()

    async def admit(
        self,
        route: AnyRoute,
        peer: HttpPeer,
        parameters: Mapping[str, str],
        authorization: Sequence[str],
        user_agent: str,
        kafka_realm: str | None = None,
    ) -> AdminRequest:
        """Identify and authorise the caller. Raises a 401, 403 or 503 problem, or one of `kafka_realm`."""
        self.isolation.check(route)
        identity, subject = Authenticated(ANONYMOUS), Subject(ANONYMOUS, peer.host, peer.listener)
        if route.invited or not isinstance(route.permission, Open):
            login = self._invitations if route.invited else self._authentication
            assert login is not None
            identity, mechanism = await login.authenticate(
                authorization, peer, _tenants_to_verify_jwt(route, parameters)
            )
            if route.invited and identity.principal.name != parameters["tenant"]:
                raise unauthenticated_problem()
            subject = Subject(
                principal=identity.principal,
                host=peer.host,
                listener=peer.listener,
                groups=identity.groups,
                mechanism=mechanism,
                tls=peer.tls,
                client_id=truncate_text(user_agent, CLIENT_ID_LENGTH_MAX),
                scope=identity.scope,
                token_id=identity.credential.token_id,
                owner_groups=identity.owner_groups,
            )
        call = self.authorize(route, subject, identity, parameters)
        if kafka_realm is not None:
            require_same_realm(route, call, kafka_realm, listeners_select=self._listeners_select)
        return call

    def authorize(
        self, route: AnyRoute, subject: Subject, identity: Authenticated, parameters: Mapping[str, str]
    ) -> AdminRequest:
        """Authorise a caller who is already authenticated. Raises a 403 or 404 problem."""
        target = self._resolver.find(route, subject, identity.credential, parameters)
        access = target.gate.access(target.rule, target.subject, route.path)
        number = self._drawn_id() or f"{self._started_ms:x}-{next(_numbers)}"
        call = AdminRequest(target.subject, identity, access, parameters, self._clock.now_ms(), number)
        call.realm, call.chosen, call.translation = target.realm, target.chosen, target.translation
        CURRENT.set(call)  # decisions of this request are audited under its number
        for _ in target.gate.authorize(_RouteRequest(route, call, target.rule)):
            pass
        if target.chosen and target.realm is None:
            raise not_found(f"there is no such {'namespace' if '/' in target.chosen else 'tenant'}")
        return call

    async def perform(self, route: AnyRoute, call: AdminRequest) -> BaseModel | Raw | None:
        """Answer a request that was admitted. Raises only problems."""
        self.isolation.check(route)  # The login and the body may have taken long.
        who = call.subject.principal
        if who.realm and call.realm is not None and not call.realm.active:  # The realm is suspended or gone.
            raise unauthenticated_problem()
        if not self._running.fits(who, 1, REST_REQUESTS_MAX if self._for_records else REQUESTS_MAX):
            raise Problem(429, "too many requests at once: wait for your other requests to end")
        self._running.add(who)
        self._turns.begin(who)
        rule = route.operator if route.operator and call.chosen and not who.realm else route.permission
        try:
            answer = await self._gate.perform(_RouteRequest(route, call, rule, self._run_handler))
        finally:
            self._running.add(who, -1)
        if isinstance(answer, Problem):
            try:
                raise answer
            finally:
                del answer  # Its traceback has this frame, and that cycle would keep the connection.
        if route.revokes:
            call.unheard = await self.isolation.unconfirmed_nodes()
        elif route.method == "GET":
            self.isolation.check(route)
        return answer


def _tenants_to_verify_jwt(route: AnyRoute, parameters: Mapping[str, str]) -> tuple[str, ...]:
    """Returns the tenants ("" is the operator) whose identity providers are tried for the caller's JWT, in
    order.

    On a route that the operator may call too, the operator's come first. Otherwise a tenant could lock the
    operator out by trusting the operator's provider.
    """
    if not route.in_realms or "tenant" not in parameters:
        return ("",)
    return (parameters["tenant"],) if route.operator is None else ("", parameters["tenant"])


class _RouteRequest(GatedRequest[BaseModel | Raw | Problem | None]):
    """An Admin API request in the form that the authorisation gate runs. Its answer may be a `Problem`."""

    log = _log

    def __init__(
        self,
        route: AnyRoute,
        call: AdminRequest,
        rule: Permission | Open | Self_ | Filter,
        run_handler: RunHandler = _run_plainly,
    ) -> None:
        self._run_handler = run_handler
        self.rules = (rule,)
        self.access = call.access
        self._route = route
        self._call = call
        self._concerned = ""

    def __str__(self) -> str:
        return f"{self._route.method} {self._route.path}"

    def resource(self, rule: Permission) -> str:
        name, translation = fill_template(rule.name, self._call.path), self._call.translation
        if translation is not None and rule.resource_type in ENTITIES:
            of_topic = rule.resource_type is ResourceType.TOPIC
            name = translation.stored_topic(name) if of_topic else translation.stored(name)
        return name

    def items(self, rule: Split) -> list[tuple[str, object]]:
        raise AssertionError("a route has no rule that splits its request")

    def deny(self, rule: Permission | Split, _denied: list[Any], _allowed: list[Any]) -> None:
        assert isinstance(rule, Permission)
        raise missing_right_problem(
            rule.operation, rule.resource_type, fill_template(rule.name, self._call.path)
        )

    async def handle(self) -> Any:
        try:
            return await self._run_handler(self._route, self._call)
        except Problem as problem:
            return without_traceback(problem)

    async def failure(self, error: Exception | None) -> Problem:
        return from_error(error) if isinstance(error, RivvenError) else internal_error_problem()

    async def audit_failure_response(self, error: RivvenError) -> Problem:
        return Problem(503, f"the change was not made: {error}", error=error.code.name)

    def discloses(self, answer: Any) -> bool:
        return not isinstance(answer, Problem)

    async def intents(self) -> list[AuditEvent]:
        route, call = self._route, self._call
        if route.concerns is not None and not call.subject.principal.realm:
            self._concerned = route.concerns(call)  # Ask now: the handler may delete the source.
        return self._audit_events(INTENT)

    async def results(self, answer: Any) -> list[AuditEvent]:
        if isinstance(answer, Problem):
            return self._audit_events(FAILURE, f"{answer.status} {answer.detail}")
        return self._audit_events(SUCCESS)

    def abandoned(self) -> list[AuditEvent]:
        return self._audit_events(UNKNOWN, "the broker stopped before the answer")

    def _audit_events(self, result: str, reason: str = "") -> list[AuditEvent]:
        route, call = self._route, self._call
        if route.audited is None:
            return []
        action = {"DELETE": "delete", "PUT": "alter", "PATCH": "alter"}.get(route.method, "create")
        target = call.made or (route.named_target(call.path) if route.names is None else route.names(call))
        facts = {} if route.facts is None else route.facts(call)
        details = {"route": str(self), "client_id": call.subject.client_id, **facts}
        what = route.audited, route.action or action, target, result, reason, details
        return [change_event(call.subject, call.request_id, *what, self._concerned)]
