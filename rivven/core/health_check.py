"""How a health check is declared. `rivven.app.health` finds and runs the checks.

A check is an asynchronous generator of findings, in a module whose name ends in ``health_checks.py``. Its
argument is a `rivven.app.health.context.CheckContext`. A module below that layer names what it needs of the
context with a Protocol. CONTRIBUTING.md has the rules for a check.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Any, Literal

from rivven.types import Operation
from rivven_shared.findings import Finding, FindingCode

Find = Callable[[Any], AsyncIterator[Finding]]

TenantScope = Literal["namespace", "tenant"]


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """One check. `health_check` makes it, and explains the fields."""

    name: str
    find: Find
    codes: tuple[FindingCode, ...]
    right: Operation
    tenants: TenantScope | None
    on_request: bool
    each_node: bool
    deepens: bool = False
    tenant_wide: bool = False


def health_check(
    *codes: FindingCode,
    right: Operation = Operation.DESCRIBE,
    tenants: TenantScope | None = None,
    on_request: bool = False,
    each_node: bool = False,
    deepens: bool = False,
    tenant_wide: bool = False,
) -> Callable[[Find], HealthCheck]:
    """Declares a check that yields findings of these codes.

    - `right`: what its reader needs on the cluster. For other readers the check does not run.
    - `tenants`: whether it also runs for a tenant's users, and then with their rights in their namespace or
      in their tenant. For a request that names only a tenant, the former runs in each of its namespaces.
    - `tenant_wide`: it finds the same in every namespace of a tenant, so it runs in only one.
    - `on_request`: it is costly, and runs only for a thorough request. Other checks also run regularly.
    - `each_node`: it runs on every node, and looks only at that node. Other checks run on one node.
    - `deepens`: it is regular, but does more for a thorough request, and then has that request's time. It
      must itself keep readers from multiplying the cost.
    """

    def declare(find: Find) -> HealthCheck:
        name = f"{find.__module__}.{find.__name__}"
        return HealthCheck(name, find, codes, right, tenants, on_request, each_node, deepens, tenant_wide)

    return declare
