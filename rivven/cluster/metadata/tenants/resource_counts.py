"""Counts the resources that metadata events add to a tenant or namespace, and defines the limits for a whole
tenant. Pure.

The quota `rules` omits role memberships, so that a tenant's first administrator uses none of it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from rivven.cluster.metadata.acls import ACLS_MAX, AclsAdded, AclsRemoved
from rivven.cluster.metadata.data_rules import (
    DATA_RULES_MAX,
    REVISION_KIB_MAX,
    REVISIONS_MAX,
    DataRules,
    RulesRevision,
)
from rivven.cluster.metadata.interfaces import Image
from rivven.cluster.metadata.ownership.labels import MARKS_MAX, Marks, SetMarked
from rivven.cluster.metadata.quotas import ENTITIES_MAX, QuotaFamily, QuotasChanged
from rivven.cluster.metadata.registry.subjects import REGISTRY_BYTES_MAX, Subjects
from rivven.cluster.metadata.roles import (
    BINDINGS_MAX,
    DynamicRole,
    RoleDeleted,
    RoleGranted,
    RolePut,
    RoleRevoked,
    Roles,
)
from rivven.cluster.metadata.tenants.topic_sharing import (
    ExportDropped,
    ImportDropped,
    Sharing,
    TopicExport,
    TopicImport,
)
from rivven.cluster.metadata.transforms import TRANSFORMS_MAX, Transform, TransformDropped, Transforms
from rivven.cluster.metadata.users import USERS_MAX, ScramCredentials, ScramDeleted, ScramUpserted
from rivven.cluster.metadata.wasm import (
    CODE_BYTES_MAX,
    WASM_ENTRIES_MAX,
    WasmDropped,
    WasmModule,
    WasmModules,
    WasmRevocation,
    WasmVendor,
)

SHARINGS_MAX = 10_000
"""The limit on the exports and imports of all namespaces of a tenant together.

Limit (Tenants): exports and imports of a tenant. Refusal: `POLICY_VIOLATION` (44); 422.
"""

SCHEMA_BYTES = "schema_bytes"
CODE_BYTES, _WASM_ENTRIES = "bytes of modules", "vendors, modules and revocations of modules"
_MEMBERS, _ENTITIES, _SHARINGS = "members of roles", "entities with quotas", "exports and imports"
_DATA_RULES, _REVISIONS = "rules on data", "KiB of rules on data with their history"
_MARKS = "things that sets have made"

BOUNDS: Mapping[str, int] = {
    "users": USERS_MAX,
    "rules": ACLS_MAX,
    _MEMBERS: BINDINGS_MAX,
    _ENTITIES: ENTITIES_MAX,
    _SHARINGS: SHARINGS_MAX,
    _DATA_RULES: DATA_RULES_MAX,
    _REVISIONS: REVISIONS_MAX * REVISION_KIB_MAX,
    _MARKS: MARKS_MAX,
    "transforms": TRANSFORMS_MAX,
    SCHEMA_BYTES: REGISTRY_BYTES_MAX,
    CODE_BYTES: CODE_BYTES_MAX,
    _WASM_ENTRIES: WASM_ENTRIES_MAX,
}
"""The limit on each kind of resource for a whole tenant. These are the root's limits, which also apply per
tenant because a tenant could otherwise exhaust memory by adding namespaces.
"""


def count_changes(events: Iterable[Any], image: Image) -> Counter[str]:
    """Returns how the events of one command change a tenant's number of each resource in `BOUNDS`.

    `image` is the metadata before those events.
    """
    added, roles, users = Counter[str](), image.of(Roles), image.of(ScramCredentials)
    # A user exists while it has a credential for any SCRAM mechanism, and one command may change several. So
    # users are counted at the end, from the mechanisms that each has left.
    mechanisms: dict[str, set[Any]] = {}

    def left(user: str) -> set[Any]:
        return mechanisms.setdefault(user, {verifier.mechanism for verifier in users.verifiers(user)})

    for event in events:
        match event:
            case ScramUpserted(user, verifier):
                left(user).add(verifier.mechanism)
            case ScramDeleted(user, mechanism):
                left(user).discard(mechanism)
            case AclsAdded(bindings):
                added["rules"] += len(bindings)
            case AclsRemoved(bindings):
                added["rules"] -= len(bindings)
            case RolePut(role):
                added["rules"] += _rules_of(role) - _rules_of(roles.roles.get(role.name))
            case RoleDeleted(name):
                added["rules"] -= _rules_of(roles.roles[name])
                added[_MEMBERS] -= len(roles.members_of(name))
            case RoleGranted(_, members):
                added[_MEMBERS] += len(members)
            case RoleRevoked(_, members):
                added[_MEMBERS] -= len(members)
            # These events may replace an entry, so only the difference counts.
            case QuotasChanged(entity, values):
                added[_ENTITIES] += bool(values) - (entity in image.of(QuotaFamily).values)
            case TopicExport(topic_id, to):
                added[_SHARINGS] += (topic_id, to) not in image.of(Sharing).exports
            case RulesRevision():
                added[_DATA_RULES] += len(event.rules) - len(image.of(DataRules).rules)
                added[_REVISIONS] += image.of(DataRules).added_kib(event)
            case SetMarked():
                added[_MARKS] += image.of(Marks).growth(event)
            case WasmVendor() | WasmModule() | WasmRevocation() | WasmDropped():
                entries, size = image.of(WasmModules).growth(event)
                added.update({_WASM_ENTRIES: entries, CODE_BYTES: size})
            case Transform(name):
                added["transforms"] += name not in image.of(Transforms).by_name
            case TransformDropped(name):
                added["transforms"] -= name in image.of(Transforms).by_name
            case TopicImport():
                added[_SHARINGS] += 1
            case ExportDropped() | ImportDropped():
                added[_SHARINGS] -= 1
            # `growth` is 0 for an event that is not the schema registry's.
            case _:
                added[SCHEMA_BYTES] += image.of(Subjects).growth(event)
    added["users"] = sum(bool(after) - bool(users.verifiers(user)) for user, after in mechanisms.items())
    return added


def _rules_of(role: DynamicRole | None) -> int:
    return 0 if role is None else max(1, len(role.permits))
