"""The route that lists the recent access denials of all nodes, each with the advice of `authz`.

Each denial is explained by the current rules, for the session that was refused. Whoever has Describe on a
realm's cluster resource sees all its denials. Others see only their own, and only those that reveal no
resource name to them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Literal

from pydantic import BaseModel, ConfigDict, Field

from rivven.api.access_denials import KEPT_SECONDS, Denial, ListDenials
from rivven.api.permissions import Filter, Reach
from rivven.api.realm_security import BOUND_KINDS, Realm
from rivven.audit.events import action_word, principal_text, resource_text
from rivven.core.permission_actions import RBAC_ACTIONS, WordError, parse_member
from rivven.http.admin.access.authz import (
    NAME_LENGTH_MAX,
    OperationInfo,
    explainer_for_realm,
    explanation_for_caller,
    is_disabled,
)
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route, tenant_only_field
from rivven.http.admin.services import AdminServices
from rivven.protocol.namespaces import tenant_of
from rivven.rights.authorizer import Action, Decision
from rivven.rights.authorizer_chain import WALL, Explanation
from rivven.rights.explain import Account, Explainer
from rivven.text import hide_secrets
from rivven.types import CLUSTER_NAME, WILDCARD, Operation, ResourceType

DENIALS_MAX = 500
"""Limit (Users, ACLs and quotas): recent denials in an answer. Refusal: older ones are left out."""

_UNADVISED = {
    Operation.UNMASK: "This right lifts a mask, so no command is advised.",
    Operation.ERASE: "This right can destroy evidence, so no command is advised.",
}
_CHANGED = "The name is too long, holds a secret or does not print, so no command is advised."


class DenialsQuery(BaseModel):
    """Selects recent access denials by principal and age. Unknown parameters are refused."""

    model_config = ConfigDict(extra="forbid")

    principal: str = Field(
        default="", max_length=NAME_LENGTH_MAX, description="user:NAME; by default all that you may see."
    )
    seconds: int = Field(default=3_600, ge=1, le=KEPT_SECONDS, description="How far to look back.")
    by_address: bool = Field(default=False, description="Advise ACLs for the client's address alone.")


class DenialInfo(BaseModel):
    """One action that was denied to one user on one resource."""

    principal: str
    realm: str = tenant_only_field("The tenant or namespace whose rules decided.")
    action: str
    resource: str
    count: int
    last_at_ms: int = Field(description="When it was last denied, in milliseconds since 1970.")
    address: str = Field(description="This and the next five are of the last such request.")
    listener: str
    mechanism: str
    client_id: str
    groups: list[str]
    scope: list[str] | None
    disabled: bool = Field(description="Whether the user is disabled, and so cannot use any right.")
    state: Literal["missing", "forbidden", "allowed"] = Field(
        description="Today: a right is missing, a denial is in the way, or it is allowed."
    )
    advice: OperationInfo


class DenialsAnswer(BaseModel):
    """The recent access denials, newest first. A node forgets its denials when it stops."""

    items: list[DenialInfo]
    complete: bool = Field(description="False if older denials are left out.")
    silent_nodes: list[int] = Field(description="Nodes that do not answer.")


class DenialRoutes:
    def __init__(self, services: AdminServices, explainer: Explainer) -> None:
        self._services = services
        self._root = explainer

    async def listing(self, call: AdminRequest[object, DenialsQuery]) -> DenialsAnswer:
        call.access.mark_self_service()
        return await self.find(call, call.query)

    async def find(
        self,
        call: AdminRequest,
        query: DenialsQuery,
        names: list[str] | None = None,
        is_wanted: Callable[[Denial], bool] = lambda _denial: True,
    ) -> DenialsAnswer:
        """Returns the denials that the caller may see. `names` of resources and `is_wanted` select some."""
        own, calls = str(call.subject.principal), self._calls_by_realm(call)
        try:
            principal = query.principal and parse_member(query.principal)
        except WordError as error:
            raise Problem(422, str(error)) from None
        if principal.startswith("Group:"):
            raise Problem(422, "Denied requests are recorded by user, not by group: write user:NAME.")
        # Where the caller oversees a realm, it sees everybody's denials. Elsewhere it sees only its own.
        overseen = [name for name, there in calls.items() if _may_see_all_denials(there)]
        if not overseen and principal not in ("", own):
            call.require(Operation.DESCRIBE, ResourceType.CLUSTER)
        others = [name for name in calls if name not in overseen and principal in ("", own)]
        found, silent = await self._collect(overseen, principal, query.seconds, names)
        mine, silent_too = await self._collect(others, own, query.seconds, names)
        found += [each for each in mine if _may_see_own_denial(calls[each.subject.principal.realm], each)]
        found = sorted(filter(is_wanted, found), key=lambda each: -each.last_at_ms)
        # Denials that would read the same become one row: the newest, with the sum of their counts.
        merged: dict[tuple[object, ...], DenialInfo] = {}
        for denial in found[:DENIALS_MAX]:
            info = self._denial_info(
                calls[denial.subject.principal.realm], denial, by_address=query.by_address
            )
            same = info.realm, info.principal, info.resource, info.advice.model_dump_json()
            if (first := merged.setdefault(same, info)) is not info:
                first.count += info.count
            await asyncio.sleep(0)
        return DenialsAnswer(
            items=list(merged.values()),
            complete=len(found) <= DENIALS_MAX,
            silent_nodes=sorted({*silent, *silent_too}),
        )

    def _calls_by_realm(self, call: AdminRequest) -> dict[str, AdminRequest]:
        """Returns a copy of the request for each tenant or namespace whose denials it covers, by name.

        A namespace includes its tenant, and a tenant includes all its namespaces.
        """
        if call.realm is None:
            return {"": call}
        names = [call.realm.tenant.name, call.chosen]
        if call.realm is call.realm.tenant:
            namespaces = self._services.metadata.image.realms.namespaces
            names += [name for name in namespaces if tenant_of(name) == call.chosen]
        realms = (self._services.realms.of(name) for name in names)
        return {realm.name: _request_in_realm(call, realm) for realm in realms if realm is not None}

    async def _collect(
        self, realms: list[str], principal: str, seconds: int, names: list[str] | None
    ) -> tuple[list[Denial], list[int]]:
        """Returns the recent denials of all nodes, and the nodes that did not answer."""
        if not realms:
            return [], []
        question = ListDenials(realms, principal, seconds, DENIALS_MAX + 1, names)
        replies = await self._services.questions.ask_all(question)
        return [denial for answer in replies.answers.values() for denial in answer], list(replies.missing)

    def _denial_info(self, there: AdminRequest, denial: Denial, *, by_address: bool) -> DenialInfo:
        subject, explainer = denial.subject, explainer_for_realm(there, self._root)
        account = _explain_denial(explainer, denial, anywhere=not by_address)
        allowed = account.explanation.decision.allowed
        return DenialInfo(
            principal=hide_secrets(principal_text(subject.principal)),
            realm=there.chosen,
            action=action_word(denial.operation, denial.resource_type),
            resource=resource_text(denial.resource_type, denial.name),
            count=denial.count,
            last_at_ms=denial.last_at_ms,
            address=subject.host,
            listener=subject.listener,
            mechanism=subject.mechanism,
            client_id=subject.client_id,
            groups=list(subject.groups),
            scope=None if subject.scope is None else list(subject.scope),
            disabled=is_disabled(there, self._services.realms, subject),
            state="allowed" if allowed else "forbidden" if account.denials else "missing",
            advice=explanation_for_caller(there, explainer, account),
        )


def _explain_denial(explainer: Explainer, denial: Denial, *, anywhere: bool) -> Account:
    action = Action(denial.operation, denial.resource_type, denial.name)
    subject = denial.subject
    then = Decision.deny(denial.reason, engine=denial.engine)
    if denial.engine == WALL or denial.operation in RBAC_ACTIONS.values():
        # More than the realm's rules has decided, so asking them again would mislead.
        return Account(Explanation(subject, action, then, ()), (then,), ())
    if note := _UNADVISED.get(denial.operation):
        today = explainer.explain(subject, action).explanation.decision
        return Account(Explanation(subject, action, today, ()), (), (), "" if today.allowed else note)
    if not denial.exact or hide_secrets(subject.key[0]) != subject.key[0]:
        return Account(Explanation(subject, action, then, ()), (), (), _CHANGED)
    # A producer that asks for its id must be allowed to write to some topic.
    for_its_id = action == (Operation.WRITE, ResourceType.TOPIC, WILDCARD)
    if for_its_id and (some := explainer.decide_any(subject, action)).allowed:
        return Account(Explanation(subject, action, some, ()), (), ())
    return explainer.explain(subject, action, anywhere=anywhere)


def _request_in_realm(call: AdminRequest, realm: Realm) -> AdminRequest:
    gate = realm.gate_for(Reach.NAMESPACE, call.identity.principal, call.identity.credential)
    subject = replace(call.subject, principal=replace(call.subject.principal, realm=realm.name))
    access = gate.access(Filter(), subject, "recent denials")
    return replace(
        call, subject=subject, access=access, realm=realm, chosen=realm.name, translation=realm.translation
    )


def _may_see_all_denials(there: AdminRequest) -> bool:
    return there.access.sees(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)


def _may_see_own_denial(there: AdminRequest, denial: Denial) -> bool:
    """Whether a user may be shown one of its own denied requests. The resource's name could be news to the
    user, because the broker may have looked it up, for example from a topic id.
    """
    if there.subject.scope is not None and there.subject.scope != denial.subject.scope:
        return False
    login = there.identity.principal.realm
    if there.identity.credential.kind in BOUND_KINDS and "/" in login and login != there.chosen:
        return False
    if denial.sent or denial.resource_type is ResourceType.CLUSTER or denial.name == WILDCARD:
        return True
    stored = there.stored_topic if denial.resource_type is ResourceType.TOPIC else there.stored
    return there.access.sees(Operation.DESCRIBE, denial.resource_type, stored(denial.name))


def routes(services: AdminServices, explainer: Explainer) -> list[AnyRoute]:
    return [
        Route(
            "GET",
            "/v1/authz/denials",
            Reach.NAMESPACE,
            Filter("any user about himself, describe on the cluster about others"),
            DenialRoutes(services, explainer).listing,
            "Recent denials, and what would allow them",
            DenialsAnswer,
            query=DenialsQuery,
            in_realms=True,
        )
    ]
