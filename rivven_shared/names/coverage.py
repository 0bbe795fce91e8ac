"""Words for what a denial, a mask or a revocation leaves out. Pure.

Each of them is stored in one place: the root, a tenant or a namespace. Whoever gives one for a whole tenant,
or as the cluster's operator, may expect it to reach further. `rivven.http.admin.coverage` decides what is
left out. The words are here because the command needs them without the Admin API too.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Literal

from rivven_shared.listing import first_few

Restriction = Literal["denial", "mask", "revocation"]

_NAMED = 20
"""How many tenants or namespaces a sentence names. It counts the others."""

_IN_TENANTS: dict[Restriction, str] = {
    "denial": "each tenant has its own ACLs, and a forbid in tenants.policy_dir holds in all",
    "mask": "each namespace has its own data rules",
    "revocation": "each tenant's administrator must revoke it too, with --tenant",
}


def describe_tenants_left_out(what: Restriction, tenants: Collection[str] | None) -> str:
    """The sentence for a restriction of the root. `tenants` is None if the caller may not list them."""
    missed = "all tenants" if tenants is None else _name_all("tenant", tenants)
    return f"the {what} holds only outside tenants, and leaves out {missed}; {_IN_TENANTS[what]}"


def describe_namespaces_left_out(what: Restriction, namespace: str, others: Collection[str] | None) -> str:
    """The sentence for a restriction that was given for a tenant, and is stored in its `namespace`.

    `others` is None if the tenant's namespaces are not known.
    """
    missed = "the tenant's other namespaces" if others is None else _name_all("namespace", others)
    return f"the {what} holds only in {namespace}, and leaves out {missed}; repeat it there with --namespace"


def _name_all(noun: str, names: Collection[str]) -> str:
    if len(names) == 1:
        return f"the {noun} {min(names)}"
    return f"the {noun}s {first_few(sorted(names), _NAMED)}"
