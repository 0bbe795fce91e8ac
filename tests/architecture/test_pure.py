"""Pure modules stay pure: values in, values out, whatever they import on the way included."""

from __future__ import annotations

import ast
from fnmatch import fnmatch
from functools import cache

import pytest

from tests.architecture.source import by_name, modules, modules_imported, select

# Decisions and codecs. `!` takes a driver of the same package out again.
PURE = (
    "rivven.types",
    "rivven.text",
    "rivven.features.rest.cursor",
    "rivven.features.rest.page",
    "rivven_client.consumer.offset_ledger",
    "rivven_client.payloads.fields",
    "rivven_client.payloads.format",
    "rivven_shared.backup_findings",
    "rivven_shared.cluster_findings",
    "rivven_shared.config_findings",
    "rivven_shared.durations",
    "rivven_shared.effects",
    "rivven_shared.encryption_rules",
    "rivven_shared.erasure_caveats",
    "rivven_shared.errors",
    "rivven_shared.expiry_findings",
    "rivven_shared.expiry_notice",
    "rivven_shared.findings",
    "rivven_shared.token_text",
    "rivven_shared.realms",
    "rivven_shared.restart_findings",
    "rivven_shared.identity_keys",
    "rivven_shared.commit_topic_ids",
    "rivven_shared.job_delays",
    "rivven_shared.key_placement",
    "rivven_shared.lag",
    "rivven_shared.lag_causes",
    "rivven_shared.listing",
    "rivven_shared.transform_positions",
    "rivven_keys.keyring",
    "rivven_keys.provider",
    "rivven.errors",
    "rivven.protocol*",
    "rivven.records*",
    "rivven.features.bridges.batches",
    "rivven.features.rest.batches",
    "rivven.features.rest.envelope",
    "rivven.features.tenants.delegated_role_admin",
    "rivven.features.tenants.exchanged_tokens",
    "rivven.features.tenants.isolation",
    "rivven.features.tenants.namespace_acls",
    "rivven.features.tenants.rbac",
    "rivven.features.tenants.signing_keys",
    "rivven.features.tenants.usage.cpu_shares",
    "rivven.features.tiered_storage.backup.*_positions",
    "rivven.features.tiered_storage.backup.position_history",
    "rivven.machine.state_machine",
    "rivven.cluster.metadata",
    "!rivven.cluster.metadata.service",  # drives the machine
    "!rivven.cluster.metadata.tenants.realm_view",  # the same service, as one realm sees it
    "!rivven.cluster.metadata.read_barrier",  # waits for that service
    "rivven.cluster.replication.follower_state",
    "rivven.cluster.replication.leader_state",
    "rivven.groups*",
    "!rivven.groups.service",  # drives the machines
    "rivven.shards.live_records",
    "rivven.shards.memory_pools",
    "rivven.shards.sharding",
    "rivven.shards.transactional_records",
    "rivven.transactions.machine",
    "rivven.transactions.st*",
    "rivven.identity*",
    "!rivven.identity.*_loader",  # read the secrets of plug-ins
    "!rivven.identity.oidc.jwks",  # waits for fetches and keeps keys fresh
    "!rivven.identity.name_lookup",  # waits for the password provider
    "!rivven.identity.oidc.oidc_fetch",  # fetches them
    "!rivven.identity.password_check_queue",  # derives keys on threads
    "!rivven.identity.*service",  # joins the mechanisms to files, tasks and the metadata
    "!rivven.identity.authentication_setup",  # starts the users file's watcher and the password checks
    "!rivven.identity.removed_principal_cleanup",  # ends grants in a task
    "!rivven.identity.oidc.service_accounts",  # reads the broker's token, and ends former issuers in tasks
    "!rivven.identity.installed_mechanisms",  # runs plug-ins in tasks
    "!rivven.identity.plugin_threads",  # runs plug-ins on threads
    "!rivven.identity.providers.provider_*",  # load and call the password provider
    "!rivven.identity.providers.suspension_sharing",  # asks other nodes
    "!rivven.identity.oidc.stored_issuers",  # reads and writes a file
    "!rivven.identity.session*",  # ends live sessions
    "!rivven.identity.first_admin",  # names files
    "!rivven.identity.dev_profile",  # writes client files
    "!rivven.identity.tokens.token_expiry",  # makes entries of a list that runs tasks
    "!rivven.identity.tokens.token_owners",  # stores in a task
    "!rivven.identity.tokens.token_maintenance",  # runs in a task
    "!rivven.identity.users_file_watcher",  # follows the users file
    "rivven.rights*",
    "!rivven.rights.authorizer_loader",  # reads the secrets of plug-ins
    "!rivven.rights.policy_loader",  # follows files
    "!rivven.rights.role_loader",  # follows a file
    "!rivven.rights.shadow_rules",  # follows files too
    "!rivven.rights.cedar.policies",  # reads files
    "!rivven.rights.cedar.store",  # follows them
    "!rivven.rights.data_residency",  # reports refusals
    "!rivven.rights.shadow_evaluation",  # compares in a task
    "rivven.tls.certificate",
    "rivven.core.plugin_lookup",
    "rivven.core.fair_share",
    "rivven.log.retention_bound",
    "rivven.log.compaction.plan",
    "rivven.log.compaction.backlog",
    "rivven.log.compaction.batch",
    "rivven.log.compaction.record_loops",
    "rivven.log.erasure.batch",
    "rivven.log.erasure.record_list",
    "rivven.log.epochs",
    "rivven.log.index",
    "rivven.log.producers",
    "rivven.api.request_context",
    "rivven.api.memory_budget",
    "rivven.api.name_authorization",
    "rivven.api.permissions",
    "rivven.api.produce_charges",
    "rivven.api.connection_session",
    "rivven.api.api_table",
    "rivven.audit.decision_counts",
    "rivven.audit.chain",
    "rivven.audit.change_classification",
    "rivven.audit.events",
    "rivven.audit.flood_guard",
    "rivven.audit.login_counts",
    "rivven.audit.repeated_change_counts",
    "rivven.config.broker_settings",
    "rivven.config.principal_prefixes",
    "rivven.config.settings",
    "rivven.config.strict_yaml",
    "rivven.config.topic_settings",
    "rivven.telemetry.redaction",
)
EFFECTS = frozenset(
    {
        "asyncio",
        "concurrent",
        "fcntl",
        "io",
        "logging",
        "multiprocessing",
        "os",
        "pathlib",
        "random",
        "secrets",
        "select",
        "selectors",
        "shutil",
        "signal",
        "socket",
        "ssl",
        "subprocess",
        "tempfile",
        "threading",
        "time",
    }
)
IMPURE_CALLS = frozenset(
    {
        "open",
        "print",
        "input",
        "uuid.uuid1",
        "uuid.uuid4",
        "datetime.datetime.now",
        "datetime.datetime.today",
        "datetime.datetime.utcnow",
        "datetime.date.today",
    }
)


def is_pure(name: str) -> bool:
    excluded = any(fnmatch(name, pattern[1:]) for pattern in PURE if pattern.startswith("!"))
    return not excluded and any(fnmatch(name, pattern) for pattern in PURE)


@cache
def effects_of(name: str) -> list[str]:
    """Everything in the file that is not a computation, readable."""
    module = by_name()[name]
    found = [f"imports {name}" for name in module.imports() if name.split(".")[0] in EFFECTS]
    found += [f"line {line} uses {name}" for line, name in module.uses() if name in IMPURE_CALLS]
    found += [
        f"line {node.lineno} awaits"
        for node in module.of(ast.AsyncFunctionDef, ast.Await, ast.AsyncFor, ast.AsyncWith)
    ]
    return found


def test_every_pure_module_pattern_still_matches_a_module() -> None:
    select(*(pattern.lstrip("!") for pattern in PURE))
    covered = select(*(pattern for pattern in PURE if not pattern.startswith("!")))
    assert [each for each in PURE if each.startswith("!") and not select(each[1:]).keys() & covered] == []


@pytest.mark.parametrize("name", [module.name for module in modules() if is_pure(module.name)])
def test_pure_module_has_no_side_effects(name: str) -> None:
    waiting, seen = [name], set[str]()
    while waiting:
        current = waiting.pop()
        if current in seen:
            continue
        seen.add(current)
        assert not effects_of(current), f"{name} reaches {current}, which is not pure"
        waiting.extend(modules_imported(by_name()[current]))


def test_purity_check_detects_side_effects() -> None:
    """Against a check that always passes: modules known to have effects are recognised."""
    assert effects_of("rivven_shared.clock")
    assert effects_of("rivven.log.files")
    assert any("awaits" in effect for effect in effects_of("rivven.cluster.metadata.service"))
