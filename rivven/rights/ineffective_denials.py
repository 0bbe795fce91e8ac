"""Finds a Deny ACL whose operation or host no request has. `KnownNames` judges its names. Pure."""

from __future__ import annotations

from rivven.core.permission_actions import RESOURCE_TYPES, operation_of
from rivven.rights.operations import VALID_OPERATIONS
from rivven.types import Operation, ResourceType
from rivven_shared.names.hosts import canonical_host


def why_ineffective(operation_name: str, kind: str, host: str) -> list[str]:
    """`kind` is a word like ``topic``. A type or an operation that a client has no name for is not judged."""
    found = []
    operation = operation_of(operation_name.upper().replace("-", "_"))
    if operation is not None and kind in RESOURCE_TYPES:
        asked = {Operation.ALL, *VALID_OPERATIONS[RESOURCE_TYPES[kind]]}
        if RESOURCE_TYPES[kind] is ResourceType.CLUSTER:
            asked.add(Operation.DELETE)  # See `cluster_right_shortcuts`.
        if operation not in asked:
            found.append(f"no request needs {operation.name} on a {kind}")
    if canonical_host(host) in ("0.0.0.0", "::"):  # noqa: S104 - nothing listens here
        found.append(f"no client has the address {host}; every address is written *")
    return found
