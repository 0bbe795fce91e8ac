"""What a health check gets: the node's parts, and the rights of its reader."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace

from msgspec import structs

from rivven.api.health_question import Reader
from rivven.api.permissions import Reach
from rivven.app.services import Services
from rivven.cluster.metadata.topics import Topics
from rivven.core.health_check import HealthCheck
from rivven.http.admin.routes import AdminRequest
from rivven.http.admin.services import AdminServices
from rivven.identity.authenticator import Authenticated, Credential
from rivven.protocol.namespaces import ROOT_TRANSLATION, tenant_of
from rivven.rights.authorizer import Subject
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.request_access import Access
from rivven.types import CLUSTER_NAME, Operation, Principal, ResourceType

_NODE = Principal("Node", "health-checks")
"""Stands for the reader in a regular run. It has rights only in that run's own `Access`."""


@dataclass(frozen=True, slots=True)
class NodeParts:
    """The parts of a node that are the same for all checks."""

    services: Services
    admin: AdminServices
    features: object


class CheckContext:
    """The argument of a check, for one run."""

    def __init__(
        self, parts: NodeParts, call: AdminRequest, ends_at: float, *, is_regular: bool, is_thorough: bool
    ) -> None:
        self.services = parts.services
        self.admin = parts.admin
        self.call = call
        """The reader's request, as a route's handler gets it. No decision of its `access` is audited."""
        self.is_regular = is_regular
        """Whether this is a regular run, which only counts. Its `call` sees everything on this node, but has
        no login for Kafka requests.
        """
        self.is_thorough = is_thorough
        """Whether the reader has asked for the costly checks too."""
        self._features = parts.features
        self._ends_at = ends_at

    def feature[Feature](self, kind: type[Feature]) -> Feature:
        """Returns a feature's object, such as the `DataRulesFeature`."""
        return next(each for each in vars(self._features).values() if isinstance(each, kind))

    def reader_may(self, operation: Operation) -> bool:
        """Whether the reader has this right on the cluster."""
        return self.call.access.sees(operation, ResourceType.CLUSTER, CLUSTER_NAME)

    def seconds_left(self) -> float:
        """The time until this run is cancelled. A search can stop before, and say what it has left out."""
        return self._ends_at - self.services.clock.monotonic()


def context_for(
    parts: NodeParts, check: HealthCheck, reader: Reader | None, ends_at: float, *, is_thorough: bool
) -> CheckContext | None:
    """Returns the context in which a check runs, or None if it is not for this reader.

    This node decides by its own rules, whichever node the reader has asked.
    """
    call = _request_of_node(parts) if reader is None else _request_of_reader(parts, check, reader)
    if call is None:
        return None
    context = CheckContext(parts, call, ends_at, is_regular=reader is None, is_thorough=is_thorough)
    return context if context.reader_may(check.right) else None


async def contexts_in_other_namespaces(
    parts: NodeParts, check: HealthCheck, reader: Reader | None, ends_at: float, *, is_thorough: bool
) -> AsyncIterator[CheckContext]:
    """For a reader who asks about a whole tenant, yields a context in each further namespace where it has
    the check's right.
    """
    if reader is None or not reader.whole_tenant or check.tenants != "namespace" or check.tenant_wide:
        return
    subject = reader.subject
    for name in _namespaces_in_use(parts.services, tenant_of(subject.principal.realm)):
        if name == subject.principal.realm:
            continue
        await asyncio.sleep(0)  # Most checks never pause, and a tenant may have thousands of namespaces.
        there = replace(subject, principal=replace(subject.principal, realm=name))
        asked = structs.replace(reader, subject=there)
        if (context := context_for(parts, check, asked, ends_at, is_thorough=is_thorough)) is not None:
            yield context


def _namespaces_in_use(s: Services, tenant: str) -> list[str]:
    """The others have nothing to check, and their authorizers would be built in vain."""
    realms, topics = s.metadata.image.realms, s.metadata.image.of(Topics)
    return sorted(
        each.name
        for each in realms.namespaces_of(tenant)
        if realms.images[each.name].has_changed
        or topics.in_namespace(each.prefix)
        or each.name in s.realms.built
    )


def speaks_for_operator(parts: NodeParts, reader: Reader | None) -> bool:
    """Whether the reader is an administrator, whose runs of the costly checks count in the gauge."""
    if reader is None:
        return True
    subject = reader.subject
    if subject.principal.realm or subject.scope is not None:
        return False
    return Access(subject, parts.services.chain).sees(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)


def sees_everything(parts: NodeParts, reader: Reader | None) -> bool:
    """Whether the reader finds all that a regular run finds.

    An administrator may lack the right to a group. Its counts would end that group's alert with each request.
    """
    if reader is None:
        return True
    is_super_user = parts.services.chain.super_user_grant(reader.subject, Operation.DESCRIBE) is not None
    return is_super_user and speaks_for_operator(parts, reader)


def _request_of_node(parts: NodeParts) -> AdminRequest:
    subject = Subject(_NODE, "")
    chain = AuthorizerChain({}, [str(_NODE)], suspended_roles_of=lambda _user, _groups: ())
    access = Access(subject, chain)
    return _request(parts, subject, Authenticated(_NODE), access)


def _request_of_reader(parts: NodeParts, check: HealthCheck, reader: Reader) -> AdminRequest | None:
    subject = reader.subject
    credential = Credential(reader.credential_kind)
    identity = Authenticated(reader.login, groups=subject.groups, scope=subject.scope, credential=credential)
    chosen = subject.principal.realm
    if not chosen:
        return _request(parts, subject, identity, Access(subject, parts.services.chain).unaudited())
    realm = parts.services.realms.of(chosen)
    if check.tenants is None or realm is None or not realm.active:
        return None
    reach = Reach.TENANT if check.tenants == "tenant" else Reach.NAMESPACE
    gate = realm.gate_for(reach, reader.login, credential)
    call = _request(parts, subject, identity, gate.unaudited_access(subject))
    call.realm = realm.tenant if reach is Reach.TENANT else realm
    call.chosen = chosen
    call.translation = call.realm.translation
    return call


def _request(parts: NodeParts, subject: Subject, identity: Authenticated, access: Access) -> AdminRequest:
    s = parts.services
    call: AdminRequest = AdminRequest(subject, identity, access, {}, s.clock.now_ms(), "health-check")
    call.translation = ROOT_TRANSLATION if s.realms.exist else None
    return call
