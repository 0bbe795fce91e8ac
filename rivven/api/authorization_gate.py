"""The gate that every request passes, whether it came over the Kafka protocol or the Admin API.

The gate must not know a wire format: `api.dispatch` and `http.admin.dispatch` translate their protocol into a
`GatedRequest`. Each API and route declares *rules* (`api.permissions`), which say what a caller needs.

A request takes three steps, all on the event loop:

1. `Gate.access` binds the request to its caller. Without a login, only an `Open` rule lets it pass.
2. `Gate.authorize` applies the rules whose resources are known before the handler runs. A denied `Permission`
   refuses the whole request, and the dispatcher then skips step 3. A `Split` removes only the denied items.
3. `Gate.perform` runs the handler, which checks `Each` and `Filter` rules itself. If the handler never asks
   for authorisation, its answer is replaced by a failure, so a forgotten check discloses nothing. A Produce
   has no such rule, and its dispatcher starts the handler directly.

Auditing a change
-----------------
The *intent* is stored before the handler runs, and the *result* after it. If the intent cannot be stored, the
request is refused. So a crash can leave an intent without a result, but no change without an intent. For a
routine repeat, that is the intent of an earlier, equal request (`audit.repeated_change_counts`).
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Generator, Iterable
from typing import Any, ClassVar

from rivven.api.permissions import Each, Filter, Open, Permission, Rule, Split
from rivven.audit.change_recording import RecordedRequest
from rivven.audit.events import AuditEvent
from rivven.audit.sinks import AuditUnavailable, ShareUsedUp
from rivven.audit.trail import AuditTrail
from rivven.cluster.metadata.image import MetadataImage
from rivven.errors import ErrorCode, RivvenError, without_traceback
from rivven.protocol.exceptions import ProtocolError
from rivven.rights.authorizer import Action, SentAction, Subject
from rivven.rights.authorizer_chain import AuthorizerChain, Barrier
from rivven.rights.request_access import Access
from rivven.types import Operation, ResourceType

_TOPIC, _CREATE = ResourceType.TOPIC, Operation.CREATE


class NotAuthenticated(ProtocolError):
    """A request that needs an identity came before there was one, or after its session ended."""


class GatedRequest[Answer](ABC):
    """What the gate needs to know of a request. Its `str` names the API or route in log lines."""

    __slots__ = ("access", "rules")

    log: ClassVar[logging.Logger]
    access: Access
    """Asks the authorizers on behalf of this request's caller."""
    rules: tuple[Rule, ...]
    """The permissions that the API or route declares, in the order in which they are checked."""
    audited = True
    """False if the request is known to change nothing, so that `intents` need not be called."""

    @abstractmethod
    def resource(self, rule: Permission) -> str:
        """Returns the name of the resource on which the whole request needs a permission."""

    @abstractmethod
    def items(self, rule: Split) -> Iterable[tuple[str, object]]:
        """Returns each item of the request that a `Split` rule is about, behind the name of its resource."""

    @abstractmethod
    def deny(self, rule: Permission | Split, denied: list[Any], allowed: list[Any]) -> None:
        """Removes the denied items from the request, so that the handler never sees them.

        A denied `Permission` refuses the whole request.
        """

    def cluster_right_suffices(self, name: str) -> bool:
        """Whether a permission on the cluster can replace the permission on the resource `name`."""
        return False

    @abstractmethod
    def handle(self) -> Awaitable[Answer]:
        """Run the handler and return its answer."""

    @abstractmethod
    async def failure(self, error: Exception | None) -> Answer:
        """The answer for a failed handler. Only a RivvenError may be shown to the caller."""

    async def audit_failure_response(self, error: RivvenError) -> Answer:
        """Returns the response for a change that was not made, because the audit trail could not record it
        beforehand.
        """
        return await self.failure(error)

    def discloses(self, answer: Answer) -> bool:
        """Whether the response could hold information that the caller needs a permission to see."""
        return True

    @abstractmethod
    async def intents(self) -> list[AuditEvent]:
        """The audit events that announce a change before the handler runs; none if the
        request changes nothing.
        """

    @abstractmethod
    async def results(self, answer: Answer) -> list[AuditEvent]:
        """The audit events that record the outcome of a change after the handler has run."""

    @abstractmethod
    def abandoned(self) -> list[AuditEvent]:
        """The audit events for a handler that was cancelled, so that its result is unknown."""


class Gate:
    """Authorises and audits requests on the event loop. It is stateless, and finds topics in `image`."""

    def __init__(
        self,
        chain: AuthorizerChain,
        trail: AuditTrail | None = None,
        image: Callable[[], MetadataImage] = MetadataImage,
    ) -> None:
        self.image = image
        self._chain = chain
        self.trail = trail

    @property
    def wall(self) -> Barrier | None:
        """The tenant isolation check that runs before the authorizers; None while there is no tenant."""
        return self._chain.wall

    def access(self, rule: Rule, subject: Subject | None, what: str) -> Access:
        """Return the object that decides what `subject` may do in a request whose first rule is `rule`.

        A request that needs no login gets no permissions, whoever sent it. Any other raises NotAuthenticated
        if there is no subject. `what` names the API or route in that error.
        """
        if type(rule) is Open:
            return Access(None, self._chain)
        if subject is None:
            raise NotAuthenticated(f"{what} was requested without an identity: the client must log in first")
        return Access(subject, self._chain)

    def unaudited_access(self, subject: Subject) -> Access:
        """Returns what a caller may do, for a health check. None of its decisions is audited."""
        return Access(subject, self._chain).unaudited()

    def authorize[Answer](self, request: GatedRequest[Answer]) -> Generator[None]:
        """Apply the request's `Permission` and `Split` rules in order, and pass what is denied to
        `request.deny`.

        Yields after each item, so that a long request can pause.
        """
        access = request.access
        for rule in request.rules:
            # The handler checks `Each` and `Filter`. The remaining rules name no resource.
            if isinstance(rule, Permission):
                name = request.resource(rule)
                if not access.decide(rule.operation, rule.resource_type, name, SentAction).allowed:
                    request.deny(rule, [], [])
                    return
            elif isinstance(rule, Split):
                allowed, denied = [], []
                # A request may name an existing topic by its id, and then the broker has found the name.
                by_id = rule.resource_type is _TOPIC and rule.operation is not _CREATE
                form = Action if by_id else SentAction
                for name, item in request.items(rule):
                    if rule.unless is not None and request.cluster_right_suffices(name):
                        granted = access.allowed_with(rule.unless, name, form)
                    else:
                        granted = access.decide(rule.operation, rule.resource_type, name, form).allowed
                    if granted:
                        allowed.append(item)
                    else:
                        denied.append(item)
                    yield
                if denied:
                    request.deny(rule, denied, allowed)

    def perform[Answer](self, request: GatedRequest[Answer]) -> Awaitable[Answer]:
        """Run an authorised request's handler.

        A change is made only after its audit intent has been stored.
        """
        if self.trail is None or not request.audited:
            return _handle(request)
        return self._handle_with_audit(self.trail, request)

    @staticmethod
    async def _handle_with_audit[Answer](trail: AuditTrail, request: GatedRequest[Answer]) -> Answer:
        if not (intents := await request.intents()):
            return await _handle(request)
        recorded = RecordedRequest(trail)
        try:
            await recorded.announce(intents)
        except ShareUsedUp as error:
            return await request.audit_failure_response(
                error
            )  # A line for each would let the flood into the log.
        except RivvenError as error:
            request.log.error("%s is refused: %s", request, error)
            return await request.audit_failure_response(error)
        try:
            answer = await _handle(request)
            results = await request.results(answer)
        # `_handle` turns errors into answers, so this is a cancellation. The change may have been made.
        except BaseException:
            recorded.abandon(request.abandoned())
            raise
        try:
            await recorded.conclude(results)
        except AuditUnavailable as error:
            # The change is made and its intent is recorded. A client that got an error would repeat it.
            request.log.error("the result of %s is not recorded yet: %s", request, error)
        return answer


async def _handle[Answer](request: GatedRequest[Answer]) -> Answer:
    """Run the handler, and turn its errors into answers."""
    try:
        answer = await request.handle()
    except RivvenError as error:
        if error.code != ErrorCode.RESOURCE_NOT_FOUND:  # That is an ordinary answer, as for a cache miss.
            request.log.info("%s failed: %s", request, error)
        answer = await request.failure(without_traceback(error))
    except Exception as error:
        request.log.exception("unexpected error in %s", request)
        answer = await request.failure(error)
    # Fail closed if the handler had to check permissions itself, and never asked.
    if (
        not request.access.used
        and any(isinstance(rule, Filter | Each) for rule in request.rules)
        and request.discloses(answer)
    ):
        request.log.error("%s answered without asking for authorisation", request)
        return await request.failure(None)
    return answer
