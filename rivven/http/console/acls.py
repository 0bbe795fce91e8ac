"""The console's routes about access rules."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, Any, Literal

from pydantic import ConfigDict, Field

from rivven import types
from rivven.api.permissions import Permission, Reach
from rivven.core.permission_actions import TYPE_WORDS, WordError, operations_for, parse_resource
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.resource_name_listing import NameSource, look_up_for_caller, names_visible_to_caller
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.relay.in_process_client import RELAYED, InProcessClient, raise_on_error
from rivven.http.views.responses import TEXT_LENGTH_MAX, ListQuery, answer, paginate
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.rights.ineffective_denials import why_ineffective
from rivven.types import WILDCARD, AclBinding, Operation
from rivven_shared.names import never_matches
from rivven_shared.names.principals import read_principal, split_principal
from rivven_shared.names.resources import why_acl_never_matches
from rivven_shared.names.unknown_names import KnownNames

Word = Annotated[str, Field(min_length=1, max_length=2 * TEXT_LENGTH_MAX)]


class NewRule(Input):
    """An ACL to create, with the same fields as the arguments of `rivven acl create`."""

    principal: Word
    resource: Word
    action: Word
    permission: Literal["allow", "deny"]
    host: Word = WILDCARD
    pattern: Literal["literal", "prefixed"] | None = None


class StoredRule(Input):
    model_config = ConfigDict(str_max_length=2**15)

    rule: AclBinding


class PrincipalQuery(Input):
    principal: Word


def routes(kafka: InProcessClient, names: NameSource) -> list[AnyRoute]:

    async def listing(call: AdminRequest[object, ListQuery]) -> Raw:
        rules = list((kafka.metadata if call.realm is None else call.realm.metadata).image.acls[1])
        rules, position = await paginate(rules, lambda rule: " ".join(_acl_fields(rule).values()), call.query)
        return answer(items=[{**_acl_fields(rule), "rule": rule} for rule in rules], **position)

    async def add(call: AdminRequest[NewRule]) -> Raw:
        try:
            creations, warnings = _acl_creations(call.body, await _names_for_rule(call, names))
        except WordError as error:
            raise Problem(422, str(error)) from None
        request = m.CreateAclsRequest(creations=creations)
        for result in (await kafka.send(call, ApiKey.CREATE_ACLS, request)).results:
            raise_on_error(result)
        return answer(**warnings)

    async def remove(call: AdminRequest[StoredRule]) -> None:
        rule: AclBinding = call.body.rule
        matching = m.DeleteAclsRequest.DeleteAclsFilter(
            resource_type_filter=rule.resource_type,
            resource_name_filter=rule.resource_name,
            pattern_type_filter=rule.pattern_type,
            principal_filter=rule.principal,
            host_filter=rule.host,
            operation=rule.operation,
            permission_type=rule.permission,
        )
        response = await kafka.send(call, ApiKey.DELETE_ACLS, m.DeleteAclsRequest(filters=[matching]))
        if not [
            raise_on_error(removed) for removed in raise_on_error(response.filter_results[0]).matching_acls
        ]:
            raise not_found("there is no such ACL")

    return [
        Route(
            "GET",
            "/acls",
            Reach.NAMESPACE,
            Permission(Operation.DESCRIBE),
            listing,
            "ACLs",
            JSON,
            query=ListQuery,
        ),
        Route(
            "POST",
            "/acls",
            Reach.NAMESPACE,
            RELAYED,
            add,
            "Add",
            JSON,
            request=NewRule,
            relayed=True,
            revokes=True,
        ),
        Route(
            "DELETE",
            "/acls",
            Reach.NAMESPACE,
            RELAYED,
            remove,
            "Remove",
            request=StoredRule,
            status=204,
            relayed=True,
            revokes=True,
        ),
    ]


def principal_route(names: NameSource) -> AnyRoute:
    async def check_principal(call: AdminRequest[object, PrincipalQuery]) -> Raw:
        """Says why nobody has a name. Pages ask before they save, since the change can make it known."""
        kind, name = split_principal(call.query.principal)
        unknown = None if name == WILDCARD else names_visible_to_caller(call, names).principal(kind, name)
        return answer(unmatched=[unknown.as_clause(f"the {kind.lower()} '{{}}'")] if unknown else [])

    return Route(
        "GET",
        "/principal",
        Reach.NAMESPACE,
        Permission(Operation.DESCRIBE),
        check_principal,
        "Whether a user or group is known",
        JSON,
        query=PrincipalQuery,
    )


def _acl_fields(rule: AclBinding) -> dict[str, str]:
    return {
        "principal": rule.principal,
        "resource": f"{TYPE_WORDS[rule.resource_type]}:{rule.resource_name}",
        "pattern": rule.pattern_type.name.lower(),
        "operation": rule.operation.name,
        "permission": rule.permission.name.lower(),
        "host": rule.host,
    }


async def _names_for_rule(call: AdminRequest[NewRule], names: NameSource) -> KnownNames:
    """Raises WordError."""
    denied = [read_principal(call.body.principal)] if call.body.permission == "deny" else []
    looked_up = await look_up_for_caller(call, names, denied)
    return replace(names_visible_to_caller(call, names), looked_up=looked_up)


def _acl_creations(rule: NewRule, known: KnownNames) -> tuple[list[Any], dict[str, Any]]:
    """Returns the ACLs for a request, and the answer's warnings of what they miss or leave out."""
    if rule.resource == WILDCARD:
        raise WordError("An ACL cannot be for all types of resource. Name a type of resource, as in topic:*.")
    (pattern,) = parse_resource(rule.resource, rule.pattern)
    kind, prefixed = TYPE_WORDS[pattern.resource_type], pattern.pattern_type is types.PatternType.PREFIXED
    principal = known.respelled(read_principal(rule.principal))
    if doubt := why_acl_never_matches(principal, kind, pattern.name, prefixed):
        raise WordError(f"No ACL was added, because {never_matches(doubt)}.")
    creations = [
        m.CreateAclsRequest.AclCreation(
            resource_type=pattern.resource_type,
            resource_name=pattern.name,
            resource_pattern_type=pattern.pattern_type,
            principal=principal,
            host=rule.host,
            operation=operation,
            permission_type=types.Permission[rule.permission.upper()],
        )
        for operation in operations_for(rule.action, kind)
    ]
    denies = rule.permission == "deny"
    found = known.acl_warnings(principal, kind, pattern.name, prefixed=prefixed, denies=denies)
    if denies:
        found += why_ineffective(operations_for(rule.action, kind)[0].name, kind, rule.host)
    if denies and (left_out := known.left_out_by_denial(principal)):
        return creations, {"unmatched": found, "left_out": left_out}
    return creations, {"unmatched": found}
