"""Routes for shredding topics, and for the certificates that prove the erasure."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Protocol

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.audit.events import principal_text
from rivven.http.admin.audit.audit_search import sees_only_root
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.routes import AdminRequest, AnyRoute, Body, Handler, Input, Media, Query, Raw, Route
from rivven.keys.operations import CertificateEntry, KeyService, NotFound
from rivven.keys.shredding.tenants import realm_of_erasure
from rivven.protocol.namespaces import prefix_of
from rivven.rights import cluster_right_shortcuts
from rivven.types import Operation, ResourceType

TOPIC_NAME_MAX = 249

JSON = Media("application/json")


class NeedsKeys(Protocol):
    """A decorator that passes a handler the key service, or answers 501 if the broker does not encrypt."""

    def __call__(
        self, handler: Callable[[KeyService, AdminRequest[Body, Query]], Awaitable[Any]]
    ) -> Handler[Body, Query]: ...


class ShredRequest(Input):
    """Names the topic to erase for ever by destroying its encryption keys."""

    topic: str = Field(min_length=1, max_length=TOPIC_NAME_MAX)
    accept_plaintext_history: bool = Field(
        default=False,
        description="Go on although records were stored unencrypted, where destroying keys does not reach.",
    )


class CertificateInfo(BaseModel):
    """One erasure certificate."""

    id: str
    topic: str
    state: str = Field(description="complete or pending.")
    finished_at: str = Field(description="When the steps were done; of a completion, when it was confirmed.")
    completes: str = Field(description="The pending certificate that it completes; empty for a first one.")
    completed_by: str = Field(description="The certificate that completes it.")
    problem: str = Field(description="Why it will not be completed by waiting; empty otherwise.")


def visibility_filter(call: AdminRequest) -> Callable[[str], bool]:
    """Returns a predicate for whether the caller may see a topic or an erasure of a given name."""
    hidden = sees_only_root(call)
    return lambda name: not (hidden and realm_of_erasure(name))


async def _shred_unless_denied(
    shred: Handler[ShredRequest, object], call: AdminRequest[ShredRequest]
) -> BaseModel | Raw | None:
    """Shred a topic, unless the caller is denied deleting it."""
    topic = call.body.topic
    # The operator's rules cannot name a tenant's topic. The gate has audited the grant already.
    if not prefix_of(topic) and not call.access.sees_with(cluster_right_shortcuts.SHRED_TOPIC, topic):
        call.require_with_shortcut(cluster_right_shortcuts.SHRED_TOPIC, topic)
    return await shred(call)


def routes(needs_keys: NeedsKeys) -> list[AnyRoute]:

    @needs_keys
    async def shred(keys: KeyService, call: AdminRequest[ShredRequest]) -> Raw | None:
        body, principal = call.body, principal_text(call.subject.principal)
        accept = body.accept_plaintext_history
        if call.dry_run:
            await keys.check_shred(body.topic, accept_plaintext=accept)
            return None
        sees = partial(call.access.sees, Operation.DESCRIBE, ResourceType.TOPIC)
        return Raw(await keys.shred(body.topic, principal, accept_plaintext=accept, sees=sees))

    @needs_keys
    async def certificates(
        keys: KeyService, call: AdminRequest[object, PageQuery]
    ) -> Listing[CertificateInfo]:
        shown = visibility_filter(call)
        found = [entry for entry in await keys.certificates() if shown(entry.topic)]
        return page(found, lambda erasure: erasure.id, _certificate_info, call.query)

    @needs_keys
    async def certificate(keys: KeyService, call: AdminRequest) -> Raw:
        content = await keys.certificate(call.path["id"])
        if call.translation is not None and not visibility_filter(call)(json.loads(content)["topic"]["name"]):
            raise NotFound("there is no such certificate")
        return Raw(content)

    return [
        Route(
            "POST",
            "/v1/keys/shred",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            partial(_shred_unless_denied, shred),
            "Delete a topic and permanently destroy its keys; the response is the erasure certificate",
            JSON,
            request=ShredRequest,
            audited="key_change",
            names=lambda call: f"topic:{call.body.topic}",
            facts=lambda call: {
                "operation": "shred",
                "accept_plaintext_history": call.body.accept_plaintext_history,
            },
            has_dry_run=True,
        ),
        Route(
            "GET",
            "/v1/keys/certificates",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            certificates,
            "Erasure certificates",
            Listing[CertificateInfo],
            query=PageQuery,
        ),
        Route(
            "GET",
            "/v1/keys/certificates/{id}",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            certificate,
            "One erasure certificate",
            JSON,
        ),
    ]


def _certificate_info(entry: CertificateEntry) -> CertificateInfo:
    return CertificateInfo(
        id=entry.id,
        topic=entry.topic,
        state=entry.state,
        finished_at=entry.finished_at,
        completes=entry.completes,
        completed_by=entry.completed_by,
        problem=entry.problem,
    )
