"""No two classes share a name, so that a search or a traceback says which one is meant."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterable

from tests.architecture.source import Module, modules

# These classes keep their names although another class has the same. Programs import them, get them from the
# client, or find them in the OpenAPI document.
RELEASED = {
    "rivven.http.admin.broker": "CertificateInfo",
    "rivven.http.admin.cluster_status": "ClusterInfo",
    "rivven.http.admin.erasures": "CertificateInfo",
    "rivven.http.admin.keys": "KekInfo",
    "rivven.http.admin.roles": "MemberInfo",
    "rivven.http.admin.users": "UserInfo",
    "rivven.testing.broker": "Broker",
    "rivven.types": "Permission",
    "rivven_client.admin_client": "Admin",
    "rivven_client.administration": "Admin",
    "rivven_client.cache": "Cache",
    "rivven_client.cache_client": "Cache",
    "rivven_client.consumer": "Consumer",
    "rivven_client.admin.groups": "MemberInfo",
    "rivven_client.job_worker": "Worker",
    "rivven_client.producer": "PipelinedClient Producer",
    "rivven_client.records": "Record",
    "rivven_client.resilient": "ResilientClient",
    "rivven_client.admin.security": "UserInfo",
    "rivven_client.sync": "Consumer PipelinedClient Producer ResilientClient Worker",
    "rivven_client.admin.topics": "ClusterInfo",
    "rivven_keys.provider": "KekInfo",
}
EXCEPTIONS = {(module, name) for module, names in RELEASED.items() for name in names.split()}


def homes_of(searched: Iterable[Module]) -> dict[str, set[str]]:
    """The modules that define each class. Nested classes are named by their outer class, and do not count."""
    homes = defaultdict(set)
    for module in searched:
        for node in module.tree.body:
            if isinstance(node, ast.ClassDef):
                homes[node.name].add(module.name)
    return homes


def doubles(searched: Iterable[Module]) -> dict[str, set[str]]:
    internal = {
        name: {home for home in homes if (home, name) not in EXCEPTIONS}
        for name, homes in homes_of(searched).items()
    }
    return {name: homes for name, homes in internal.items() if len(homes) > 1}


def test_no_two_classes_share_a_name() -> None:
    assert not doubles(modules())


def test_every_exemption_for_a_duplicate_class_name_is_still_needed() -> None:
    homes = homes_of(modules())
    assert not [(home, name) for home, name in EXCEPTIONS if home not in homes[name] or len(homes[name]) < 2]


def test_class_name_check_detects_a_new_duplicate() -> None:
    one, other = (Module(name, f"{name}.py", "class Broker: ...") for name in ("one", "other"))
    assert doubles([one, other]) == {"Broker": {"one", "other"}}
    assert not doubles([one, Module("rivven.testing.broker", "broker.py", one.text)])
