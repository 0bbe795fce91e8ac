"""Every route under /console/api: the console's own, and those of the Admin API that its pages use."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from pydantic import Field

from rivven.api.permissions import Filter, Reach, Self_
from rivven.audit.events import principal_text
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.admin.services import AdminServices, TenantTrailAccess
from rivven.http.console import (
    acls,
    broker_settings,
    dead_letters,
    groups,
    messages,
    node_routes,
    overview,
    quotas,
    records,
    topic_effects,
    topics,
    transactions,
)
from rivven.http.console.data_rules import ConsoleRules
from rivven.http.console.schemas import ConsoleSchemas
from rivven.http.relay.in_process_client import InProcessClient
from rivven.http.views.responses import ROWS_MAX, answer, rights
from rivven.identity.tokens.token_service import may_manage_tokens
from rivven.rights.explain import Explainer
from rivven.types import CLUSTER_NAME, Operation, ResourceType

_FOLDERS = ("/v1/authz", "/v1/deleted-topics", "/v1/roles", "/v1/tokens", "/v1/users")
_READINGS = (
    *("/v1/audit/trails", "/v1/bridges", "/v1/bridges/{name}", "/v1/expiries"),
    *("/v1/cluster", "/v1/findings"),
    *("/v1/keys", "/v1/keys/topics", "/v1/listeners", "/v1/policies"),
    *("/v1/revocations", "/v1/sources", "/v1/transforms"),
)
_RULES = ("/v1/rules", "/v1/rules/revisions", "/v1/rules/findings", "/v1/topics/{topic}/masks")
_TENANT = "/v1/tenants/{tenant}"
_ABOUT_TENANTS = {
    *(("GET", path) for path in ("/v1/tenants", "/v1/namespaces", _TENANT, f"{_TENANT}/usage")),
    *(("POST", path) for path in ("/v1/tenants", f"{_TENANT}/suspend", f"{_TENANT}/resume")),
    ("PATCH", _TENANT),
    ("POST", f"{_TENANT}/namespaces"),
    ("PATCH", f"{_TENANT}/namespaces/{{namespace}}"),
    ("GET", f"{_TENANT}/namespaces/{{namespace}}/usage"),
}
"""The tenant routes of the console. No browser session can shred, erase a tenant or remove a node."""


class OwnersQuery(Input):
    owners: list[str] = Field(default=[], max_length=ROWS_MAX)


async def _list_token_owners(call: AdminRequest[object, OwnersQuery]) -> Raw:
    others = call.access.filter(Operation.CREATE_TOKENS, ResourceType.USER, call.query.owners)
    return answer(managed=[str(call.subject.principal), *others])


def _tenant_operations(call: AdminRequest) -> list[str] | None:
    """The caller's operations on its tenant, which owns the users and the namespaces. A caller outside of
    tenants has none.
    """
    if call.realm is None:
        return None
    gate = call.realm.gate_for(Reach.TENANT, call.identity.principal, call.identity.credential)
    there = replace(call, access=gate.access(Filter(), call.subject, "the caller's rights"))
    return rights(there, ResourceType.CLUSTER, CLUSTER_NAME)


def console_routes(
    admin_rows: Sequence[AnyRoute],
    services: AdminServices,
    explainer: Explainer,
    schemas: ConsoleSchemas,
    rules: ConsoleRules,
    trails: Callable[[], TenantTrailAccess],
    key_rotation_days: int,
) -> list[AnyRoute]:
    questions, workers = services.questions, services.console_workers

    async def me(call: AdminRequest) -> Raw:
        may = rights(call, ResourceType.CLUSTER, CLUSTER_NAME)
        chain = services.chain if call.realm is None else call.realm.chain
        creates = chain.authorize_any(call.subject, Operation.CREATE, ResourceType.TOPIC).allowed
        return answer(
            principal=principal_text(call.subject.principal),
            session=call.session.id if call.session and call.realm is None else None,
            namespace=call.chosen or None,
            may=may,
            may_in_tenant=_tenant_operations(call),
            creates_topics=creates or Operation.CREATE.name in may,
            writes_topics=chain.authorize_any(call.subject, Operation.WRITE, ResourceType.TOPIC).allowed,
            grace_ms=services.metadata.static_broker_values["delete.topic.grace.ms"],
            manages_tokens=may_manage_tokens(call.subject, call.identity.credential),
            kinds=[],  # A browser tab that was opened before an upgrade still reads this key.
            node=questions.node_id,
            nodes=sorted(services.metadata.image.nodes.alive | {questions.node_id}),
        )

    readings = {*_READINGS, *_RULES}
    kafka = InProcessClient(questions, services.metadata)
    everywhere: list[AnyRoute] = [
        Route(
            "GET", "/me", Reach.DATA, Self_("about the caller only"), me, "Who is logged in, and where", JSON
        ),
        Route(
            "GET",
            "/token-owners",
            Reach.TENANT,
            Filter(),
            _list_token_owners,
            "Whose tokens one manages",
            JSON,
            query=OwnersQuery,
        ),
        *topics.routes(kafka),
        *topic_effects.routes(kafka, services),
        *messages.routes(kafka, workers, schemas, rules),
        *records.routes(kafka, workers, schemas),
        *schemas.routes(),
        *rules.routes(),
        *groups.routes(kafka, services, explainer),
        *dead_letters.routes(kafka, workers, rules),
        *acls.routes(kafka, services.names),
        acls.principal_route(services.names),
        *quotas.routes(kafka, services.names),
        *transactions.routes(kafka),
    ]
    return [
        *(replace(row, in_realms=True) for row in everywhere),
        *overview.routes(kafka),
        *broker_settings.routes(kafka),
        *node_routes.routes(questions, key_rotation_days, trails),
        *(row for row in admin_rows if row.path.startswith(_FOLDERS)),
        *(row for row in admin_rows if row.path in readings and row.method == "GET"),
        *(row for row in admin_rows if (row.method, row.path) in _ABOUT_TENANTS),
    ]
