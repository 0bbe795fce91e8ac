"""What the command and the client may import: the broker package only where the architecture says so."""

from __future__ import annotations

import ast
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

# Offline tools and the server itself; passwords.py and actions.py take only rules and words.
MAY_IMPORT_THE_BROKER = {
    "debug_bundle.py",
    "entry.py",
    "erase.py",
    "hints.py",
    "actions.py",
    "amounts.py",
    "cluster_clocks.py",
    "version.py",
    "audit.py",
    "audit_follow.py",
    "audit_report.py",
    "audit_tenant.py",
    "server.py",
    "cluster_local.py",
    "cluster_status.py",
    "config.py",
    "connect.py",
    "data_directory.py",
    "log.py",
    "authz_try.py",
    "policy.py",
    "remote.py",
    "rules.py",
    "auth.py",
    "passwords.py",
    "main.py",
    "tls.py",
    "tls_authority.py",
    "tls_files.py",
    "keys.py",
    "output.py",
    "cache.py",
    "consume.py",
    "findings.py",
    "query_output.py",
    "record_format.py",
    "schema.py",
    "schema_records.py",
    "token.py",
    "top.py",
    "transform_test.py",
    "authz.py",
}

VOCABULARY = ("rivven.core.actions", "rivven.text", "rivven.tls", "rivven.tls.pki")
"""What imports nothing else of the broker: help texts and answers are made of it, and certificates."""

IMPORTED_LATE = (
    "rivven_cli.bench_batches",
    "rivven_cli.bench_clients",
    "rivven_cli.bench_sockets",
    "rivven_cli.doctor_ids",
    "rivven_cli.sockets",
)
"""Clients without commands of their own. They are as heavy as what they import, and come as late."""
HEAVY = ("confluent_kafka", "rich", "yaml")


def imports(path: Path) -> list[tuple[str, bool]]:
    """Imported modules of a file, and whether the import stands at the top level and runs."""
    tree = ast.parse(path.read_text(encoding="utf-8"))
    typing_only = {
        id(inner)
        for node in ast.walk(tree)
        if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.dump(node.test)
        for inner in ast.walk(node)
    }
    found = []
    for node in ast.walk(tree):
        if id(node) in typing_only:
            continue
        top = node in tree.body
        if isinstance(node, ast.Import):
            found += [(alias.name, top) for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module == "rivven_cli":
            found += [(f"rivven_cli.{alias.name}", top) for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module:
            found.append((node.module, top))
    return found


def test_the_client_imports_nothing_of_the_broker_and_librdkafka_late() -> None:
    for path in (ROOT / "rivven_client").glob("*.py"):
        for module, top in imports(path):
            assert module.split(".")[0] not in ("rivven", "rivven_cli"), f"{path.name}: {module}"
            assert not (top and module.startswith("confluent_kafka")), f"{path.name}: {module}"


def test_the_command_imports_the_broker_late_and_only_where_it_may() -> None:
    seen = set()
    for path in (ROOT / "rivven_cli").glob("*.py"):
        if f"rivven_cli.{path.stem}" in IMPORTED_LATE:
            assert "click" not in dict(imports(path)), path.name
            continue
        for module, top in imports(path):
            if module.split(".")[0] == "rivven":
                seen.add(path.name)
                assert path.name in MAY_IMPORT_THE_BROKER, f"{path.name}: {module}"
                assert not top or module in VOCABULARY, (
                    f"{path.name}: {module} is imported before it is needed"
                )
            heavy = module.split(".")[0] in HEAVY or module in IMPORTED_LATE or ".applying" in module
            assert not (top and heavy), f"{path.name}: {module}"
    assert seen == MAY_IMPORT_THE_BROKER
