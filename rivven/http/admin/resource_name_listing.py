"""Gives routes and commands the names that a rule can match, as far as the caller may list them."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import fields, replace
from itertools import islice
from typing import Protocol

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.api.realm_security import Realm
from rivven.http.admin.coverage import find_left_out, may_describe, may_list_tenants
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from rivven_shared.names.principals import ROLE
from rivven_shared.names.unknown_names import LOOKED_UP_AT_ONCE, KnownNames

_LISTED = 10_000
"""The most topics, and the most granted principals, in an answer. They serve only to suggest a spelling."""


class NameSource(Protocol):
    def known(self, realm: Realm | None) -> KnownNames: ...
    def file_warnings(self) -> list[str]: ...
    async def look_up(self, denied: Collection[str]) -> dict[str, str]: ...


class KnownNamesQuery(Input):
    """The principals whose spelling is to be checked at the password provider."""

    denied: list[str] = Field(
        default=[], max_length=LOOKED_UP_AT_ONCE, description="User:NAME or Group:NAME."
    )


class KnownNamesInfo(BaseModel):
    """The names that ACLs, policies and quotas can match. Commands use them to find misspelt ones."""

    users: list[str]
    groups: list[str] = Field(description="The local groups that have a member.")
    roles: list[str]
    topics: list[str] = Field(description=f"Up to {_LISTED} that the caller may describe.")
    granted: list[str] = Field(description=f"Up to {_LISTED} principals that have a role or an Allow.")
    user_prefixes: list[str] = Field(description="How external users begin; an empty one fits any name.")
    group_prefixes: list[str] = Field(description="How external groups begin.")
    subject_prefixes: list[str] = Field(description="What comes before the subject of a certificate.")
    super_users: list[str] = Field(description="The principals whom no denial binds.")
    complete: list[str] = Field(description="The types of principal that are listed in full.")
    tenants: list[str] = Field(description="The tenants that the caller may list, or else its own.")
    realm: str = Field(description="The namespace that these names are of; empty outside tenants.")
    left_out: list[str] = Field(description="Says which tenants or namespaces a denial here does not reach.")
    warnings: list[str] = Field(description="What matches nothing in the files of this node.")
    looked_up: dict[str, str] = Field(description="For those of `denied` that a denial may miss: why.")


def names_visible_to_caller(call: AdminRequest, source: NameSource) -> KnownNames:
    """Returns the names that the caller may list, so that no suggestion gives another away."""
    if not call.access.sees(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME):
        return KnownNames()
    known = source.known(call.realm)
    topics = [
        name
        for name in islice(known.topics, _LISTED)
        if call.access.sees(Operation.DESCRIBE, ResourceType.TOPIC, call.stored_topic(name))
    ]
    left_out = find_left_out(call, "denial", known.tenants)
    tenants = known.tenants if call.realm or may_list_tenants(call) else ()
    # Users belong to a tenant, so a right in one of its namespaces is not enough.
    if call.realm is not None and not may_describe(call, call.realm.tenant):
        known = KnownNames(roles=known.roles, complete=(ROLE,), realm=known.realm)
    granted = sorted(known.granted)[:_LISTED]
    return replace(known, topics=topics, granted=granted, tenants=tenants, left_out=left_out)


async def look_up_for_caller(
    call: AdminRequest, source: NameSource, denied: Collection[str]
) -> dict[str, str]:
    """Returns the doubts about these principals, if the caller may inspect the provider's users."""
    if call.realm is not None or not call.access.sees(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME):
        return {}
    return await source.look_up(denied)


def routes(source: NameSource) -> list[AnyRoute]:

    async def listing(call: AdminRequest[object, KnownNamesQuery]) -> KnownNamesInfo:
        known = names_visible_to_caller(call, source)
        lists = (field.name for field in fields(known) if field.name not in ("realm", "looked_up"))
        names = {name: sorted(getattr(known, name)) for name in lists}
        warnings = [] if call.realm else source.file_warnings()
        looked_up = await look_up_for_caller(call, source, call.query.denied)
        return KnownNamesInfo(**names, realm=known.realm, warnings=warnings, looked_up=looked_up)

    return [
        Route(
            "GET",
            "/v1/known-names",
            Reach.NAMESPACE,
            Permission(Operation.DESCRIBE),
            listing,
            "The names that ACLs, policies and quotas can match",
            KnownNamesInfo,
            query=KnownNamesQuery,
            in_realms=True,
            for_tenant="default",
        )
    ]
