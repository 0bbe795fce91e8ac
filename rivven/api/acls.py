"""Handles DescribeAcls (29), CreateAcls (30) and DeleteAcls (31).

The protocol's numeric codes become the enums of `rivven.types`. An unknown code becomes UNKNOWN, which the
metadata refuses.
"""

from __future__ import annotations

import logging
from enum import IntEnum

from rivven.api.permissions import Require, denial_text
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.acls import check_filter, find_exact_acl, matching_acls, why_never_matches
from rivven.cluster.metadata.commands import CreateAcls, InitialiseCluster, RemoveAcls
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.service import MetadataService
from rivven.core.time_slices import TimeSlice, current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol import messages as m
from rivven.types import AclBinding, AclFilter, Operation, PatternType, Permission, ResourceType

_log = logging.getLogger("rivven.authorization")

_Resource = m.DescribeAclsResponse.DescribeAclsResource
_Description = m.DescribeAclsResponse.AclDescription
_Created = m.CreateAclsResponse.AclCreationResult
_FilterResult = m.DeleteAclsResponse.DeleteAclsFilterResult
_Matched = m.DeleteAclsResponse.DeleteAclsMatchingAcl


RULES_AT_ONCE = 500
"""The most ACLs that one metadata command adds or removes, because a command blocks the event loop."""


def _describe_failed(
    _request: m.DescribeAclsRequest, _version: int, code: ErrorCode
) -> m.DescribeAclsResponse:
    return m.DescribeAclsResponse(error_code=code, error_message=denial_text(code))


def _create_failed(request: m.CreateAclsRequest, _version: int, code: ErrorCode) -> m.CreateAclsResponse:
    results = [_Created(error_code=code, error_message=denial_text(code))] * len(request.creations)
    return m.CreateAclsResponse(results=results)


def _delete_failed(request: m.DeleteAclsRequest, _version: int, code: ErrorCode) -> m.DeleteAclsResponse:
    results = [_FilterResult(error_code=code, error_message=denial_text(code))] * len(request.filters)
    return m.DeleteAclsResponse(filter_results=results)


DESCRIBE_ACLS_RULES = (Require(Operation.DESCRIBE, ResourceType.CLUSTER, denied=_describe_failed),)
CREATE_ACLS_RULES = (Require(Operation.ALTER, ResourceType.CLUSTER, denied=_create_failed),)
DELETE_ACLS_RULES = (Require(Operation.ALTER, ResourceType.CLUSTER, denied=_delete_failed),)


class AclHandlers:
    """Handles DescribeAcls, CreateAcls and DeleteAcls 1-3.

    `enabled` says whether an authorizer reads the ACLs. Without one, they would not be enforced.
    """

    def __init__(self, metadata: MetadataService, enabled: bool) -> None:
        self._metadata = metadata
        self._enabled = enabled

    async def describe_acls(
        self, context: RequestContext, request: m.DescribeAclsRequest
    ) -> m.DescribeAclsResponse:
        """Returns the ACLs that match the filter, grouped by resource pattern."""
        asked = _decode_filter(request)
        try:
            self._check_enabled()
            check_filter(asked)
        except RivvenError as error:
            return m.DescribeAclsResponse(error_code=error.code, error_message=error.message)
        resources: dict[tuple[int, str, int], _Resource] = {}
        for rule in await _matching_acls(current_time_slice(), self._metadata.image, asked):
            if current_time_slice().over():
                await current_time_slice().next()
            pattern = (int(rule.resource_type), rule.resource_name, int(rule.pattern_type))
            resource = resources.get(pattern)
            if resource is None:
                kind, name, how = pattern
                resource = resources[pattern] = _Resource(
                    resource_type=kind, resource_name=name, pattern_type=how
                )
            resource.acls.append(
                _Description(
                    principal=rule.principal,
                    host=rule.host,
                    operation=int(rule.operation),
                    permission_type=int(rule.permission),
                )
            )
        return m.DescribeAclsResponse(error_message=None, resources=list(resources.values()))

    async def create_acls(
        self, context: RequestContext, request: m.CreateAclsRequest
    ) -> m.CreateAclsResponse:
        """Create ACLs, and return one result for each, in request order."""
        try:
            self._check_enabled()
        except RivvenError as error:
            return _create_failed(request, 0, error.code)
        turn = current_time_slice()
        results = [_Created(error_message=None)] * len(request.creations)
        # Denials are added first, so that no intermediate state allows too much.
        denials, others = list[int](), list[int]()
        async for some in turn.slices(enumerate(request.creations)):
            for index, creation in some:
                (denials if creation.permission_type == Permission.DENY else others).append(index)
        async for indexes in turn.slices(denials + others, RULES_AT_ONCE):
            bindings = tuple(_decode_binding(request.creations[index]) for index in indexes)
            refusals = await self._metadata.submit(CreateAcls(bindings))
            for index, binding, refusal in zip(indexes, bindings, refusals, strict=True):
                if refusal is not None:
                    results[index] = _Created(error_code=refusal.code, error_message=refusal.message)
                elif doubt := why_never_matches(binding):
                    _log.warning("an ACL for %s will never match: %s", binding.principal, doubt)
            await turn.after_command()
        return m.CreateAclsResponse(results=results)

    async def delete_acls(
        self, context: RequestContext, request: m.DeleteAclsRequest
    ) -> m.DeleteAclsResponse:
        """Delete the ACLs that match each filter, and list them in the response."""
        try:
            self._check_enabled()
            if self._metadata.image.nodes.by_id:
                # A no-op command brings this node's metadata up to date. Otherwise an ACL that the node has
                # not seen yet would survive, although the response says that none is left.
                await self._metadata.submit(InitialiseCluster(self._metadata.image.cluster_id))
                await current_time_slice().after_command()
        except RivvenError as error:
            return _delete_failed(request, 0, error.code)
        response, turn = m.DeleteAclsResponse(), current_time_slice()
        removed: dict[AclBinding, None] = {}
        for asked in map(_decode_filter, request.filters):
            try:
                check_filter(asked)
                matched = await _matching_acls(turn, self._metadata.image, asked)
                result = _FilterResult(error_message=None)
                async for some in turn.slices(matched):
                    removed.update(dict.fromkeys(some))
                    result.matching_acls += map(_matched_acl_entry, some)
            except RivvenError as error:
                result = _FilterResult(error_code=error.code, error_message=error.message)
            response.filter_results.append(result)
            if turn.over():
                await turn.next()
        # Denials are removed last, so that no intermediate state allows too much.
        order = sorted(removed, key=lambda rule: rule.permission, reverse=True)
        async for some in turn.slices(order, RULES_AT_ONCE):
            await self._metadata.submit(RemoveAcls(tuple(some)))
            await turn.after_command()
        return response

    def _check_enabled(self) -> None:
        if not self._enabled:
            raise RivvenError(
                "ACLs are disabled: no authorizer reads ACLs on this broker", ErrorCode.SECURITY_DISABLED
            )


async def _matching_acls(turn: TimeSlice, image: MetadataImage, asked: AclFilter) -> list[AclBinding]:
    found = find_exact_acl(image, asked)
    if found is not None:
        return found
    found = []
    async for some in turn.slices(image.acls[1]):
        found += matching_acls(some, asked)
    return found


def _decode_binding(creation: m.CreateAclsRequest.AclCreation) -> AclBinding:
    return AclBinding(
        _resource_type(creation.resource_type),
        creation.resource_name,
        _enum_or_unknown(PatternType, creation.resource_pattern_type),
        creation.principal,
        creation.host,
        _operation(creation.operation),
        _enum_or_unknown(Permission, creation.permission_type),
    )


def _decode_filter(asked: m.DescribeAclsRequest | m.DeleteAclsRequest.DeleteAclsFilter) -> AclFilter:
    return AclFilter(
        _resource_type(asked.resource_type_filter),
        asked.resource_name_filter,
        _enum_or_unknown(PatternType, asked.pattern_type_filter),
        asked.principal_filter,
        asked.host_filter,
        _operation(asked.operation),
        _enum_or_unknown(Permission, asked.permission_type),
    )


def _matched_acl_entry(rule: AclBinding) -> _Matched:
    return _Matched(
        error_message=None,
        resource_type=int(rule.resource_type),
        resource_name=rule.resource_name,
        pattern_type=int(rule.pattern_type),
        principal=rule.principal,
        host=rule.host,
        operation=int(rule.operation),
        permission_type=int(rule.permission),
    )


def _resource_type(code: int) -> ResourceType:
    """Decode a resource type. Rivven's own types have no Kafka code, so their numbers give UNKNOWN."""
    return _enum_or_unknown(ResourceType, code) if code < ResourceType.RULE else ResourceType.UNKNOWN


def _operation(code: int) -> Operation:
    """Decode an operation. Rivven's own (from UNMASK on) have no Kafka code, so they give UNKNOWN."""
    return _enum_or_unknown(Operation, code) if code < Operation.UNMASK else Operation.UNKNOWN


def _enum_or_unknown[Code: IntEnum](kind: type[Code], code: int) -> Code:
    try:
        return kind(code)
    except ValueError:
        return kind(0)
