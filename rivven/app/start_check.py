"""Checks every file and extension that a configuration names, without starting the broker.

It uses the same code as a start, so that both agree. It writes nothing, binds no address and contacts no
server. A running broker also compares the configuration with its ports and data: see `start_dry_run`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from rivven.app.audit.auditing import Auditing
from rivven.app.client_metrics import build_sink
from rivven.app.missing_data_check import require_data
from rivven.app.network import asks_for_certificates
from rivven.app.raft_engine import require_engine
from rivven.app.tracing import Tracing
from rivven.config.models import Config
from rivven.config.shadow_authorization import CedarConfig
from rivven.core.agreed_clock import AgreedClock
from rivven.core.plugin_lookup import UnknownExtension
from rivven.core.start_failures import StartCheck, StartFailed, failures_of
from rivven.identity.authentication_setup import load_mechanisms
from rivven.log.files import OsFiles
from rivven.machine.journal_frames import JournalExtent, first_missing_position
from rivven.rights.authorizer_loader import AuthorizerSettings, load_authorizers
from rivven.rights.policy_loader import open_policies, open_tenant_policies
from rivven.rights.role_loader import RolesFile
from rivven.rights.roles import RoleDirectory
from rivven.rights.shadow_rules import AclFile
from rivven.telemetry import Metrics
from rivven.tls.material import load_at_start, sections_in_use


class _Known:
    """What a running broker tells the check, and what it learns from it beside the failures."""

    def __init__(self, facts: Mapping[str, Any]) -> None:
        self.stored_roles = frozenset(facts["roles"]) if "roles" in facts else None
        self.makes_certificates = bool(facts.get("makes_certificates"))
        self.file_users: list[str] | None = None


def start_problems(config: Config) -> list[StartFailed]:
    """Every reason for which a broker with this configuration would not start."""
    return asyncio.run(_config_failures(config, _Known({})))


def findings(config: Config, facts: Mapping[str, Any]) -> dict[str, Any]:
    """The check for a running broker, which `start_dry_run` calls off its event loop with its `facts`."""
    known = _Known(facts)
    failures = asyncio.run(_config_failures(config, known))
    return {
        "failures": [(failure.reason, failure.hint) for failure in failures],
        "users": known.file_users,
        "journal": journal_damage(JournalExtent(*facts["journal"])) if facts.get("journal") else None,
    }


def journal_damage(written: JournalExtent) -> tuple[str, str] | None:
    """Returns a reason and a hint if the journal's file lacks what was written to it. It blocks."""
    try:
        position = first_missing_position(Path(written.path).read_bytes(), written)
    except OSError:
        return None  # The broker itself reports a journal that it cannot open.
    if position is None:
        return None
    return (
        f"{written.path}: position {position}: the metadata journal is damaged, or was replaced",
        "save the metadata with `rivven export`, and see docs/reference/restoring-files.md",
    )


async def _config_failures(config: Config, known: _Known) -> list[StartFailed]:
    return failures_of(_config_checks(config, known, Metrics(), AgreedClock()))


def _config_checks(
    config: Config, known: _Known, metrics: Metrics, clock: AgreedClock
) -> Iterator[StartCheck]:
    """The individual checks of a configuration.

    They are independent, so all problems are reported at once.
    """
    yield partial(Auditing, config, OsFiles(), clock, metrics)
    if not (config.dev or known.makes_certificates):  # A development start creates its own certificates.
        for section in sections_in_use(config).values():
            yield partial(load_at_start, section, clock)
    if config.cluster is not None:
        from rivven.peers.network import PeerNetwork  # only a cluster needs it

        yield require_engine
        yield partial(PeerNetwork, config, None, clock)
    if (config.processes.count or 1) > 1:
        yield partial(_check_processes, config, clock)
    yield partial(load_mechanisms, config)
    yield partial(_check_password_provider, config)
    yield partial(Tracing, config)
    yield partial(build_sink, config.client_metrics, metrics)
    yield partial(_check_key_provider, config)
    if config.storage.remote is not None and config.storage.remote.bucket is not None:
        from rivven.remote.s3 import require_setup  # only a broker with a bucket needs it

        yield partial(require_setup, config.storage.remote)
    if config.auth.users_file is not None:
        yield partial(_check_users, config.auth.users_file, known, metrics)
    yield partial(_check_issuers, config, metrics)
    if config.admin_asks_for_certificates or any(
        asks_for_certificates(config, listener) for listener in config.listeners
    ):
        yield partial(_check_certificates, config, metrics)
    rules, shadow = config.authorization, config.authorization.shadow
    check_authorizers = partial(_check_authorizers, rules.authorizer_settings, metrics, clock)
    yield partial(check_authorizers, rules.authorizers, rules.cedar, "authorization")
    yield partial(check_authorizers, shadow.authorizers or [], shadow.cedar, "authorization.shadow")
    yield partial(open_tenant_policies, config.tenants.policy_dir, metrics, clock)
    for where, roles in (("authorization", rules.rbac), ("authorization.shadow", shadow.rbac)):
        if roles.file is not None:
            yield RolesFile(roles.file, _RoleNames(known.stored_roles), metrics, f"{where}.rbac.file").open
    if shadow.acl.file is not None:
        yield AclFile(shadow.acl.file, metrics).open
    yield partial(require_data, config)


def _check_processes(config: Config, clock: AgreedClock) -> None:
    from rivven.app.processes.per_process_config import wanted_configs
    from rivven.peers.network import PeerNetwork

    _, *further = wanted_configs(config)
    if config.cluster is None:
        require_engine()
    elif config.cluster.tls is not None:
        for own in further:
            PeerNetwork(own, None, clock)


def _check_password_provider(config: Config) -> None:
    if config.auth.password_provider is None:
        return
    from rivven.identity.providers.provider_loader import load_password_provider

    try:
        load_password_provider(config.auth.password_provider)
    except UnknownExtension as error:
        raise error.as_start_failure("auth.password_provider.name", "name an installed provider") from None


def _check_key_provider(config: Config) -> None:
    encryption = config.storage.encryption
    if not encryption.enabled:
        return
    from rivven.keys.loader import check_providers  # only an encrypted broker needs it

    try:
        check_providers(encryption)
    except UnknownExtension as error:
        raise error.as_start_failure(
            "storage.encryption.key_source", "name an installed key provider"
        ) from None


def _check_users(path: Path, known: _Known, metrics: Metrics) -> None:
    from rivven.identity.users_file_watcher import load_initial_users, users_file  # with the YAML parser

    _, users, _ = load_initial_users(users_file(path, metrics))
    known.file_users = list(users)


def _check_issuers(config: Config, metrics: Metrics) -> None:
    from rivven.identity.oidc.oidc_service import issuers_file, load_initial_issuers

    load_initial_issuers(config, issuers_file(config, metrics))


def _check_certificates(config: Config, metrics: Metrics) -> None:
    from rivven.identity.certificate_service import (
        configured_denials,
        configured_name_mapping,
        denied_file,
        load_initial_denials,
    )

    configured_name_mapping(config)
    configured_denials(config)
    if (file := denied_file(config, metrics)) is not None:
        load_initial_denials(file)


def _check_authorizers(
    own_settings: Mapping[str, Mapping[str, Any]],
    metrics: Metrics,
    clock: AgreedClock,
    names: Sequence[str],
    cedar: CedarConfig,
    section: str,
) -> None:
    policies = open_policies(cedar, f"{section}.cedar", None, metrics, clock)
    settings = AuthorizerSettings(
        policies=None if policies is None else lambda: policies.rules, now_ms=clock.now_ms
    )
    try:
        load_authorizers(names, settings, lambda: (0, ()), own_settings)
    except UnknownExtension as error:
        raise error.as_start_failure(f"{section}.authorizers", "name an installed authorizer") from None


class _RoleNames(RoleDirectory):
    """Has only the names of the stored roles. Without a running broker they are unknown."""

    def __init__(self, stored: frozenset[str] | None) -> None:
        super().__init__()
        self._stored_names = stored

    def stored_names(self) -> frozenset[str] | None:
        return self._stored_names
