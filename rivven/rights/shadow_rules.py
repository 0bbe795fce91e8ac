"""Builds the candidate of `authorization.shadow`: ACLs, roles and policies that are evaluated beside the
live ones, but never enforced. Whatever that section does not configure is taken from the live rules.

An operator uses it to see what new rules would change before they take effect. `start_shadow` runs once, when
the broker starts. It loads and watches the candidate's files, and hands both sets of rules to
`shadow_evaluation.Shadow`, which compares their decisions and writes the differences to the audit trail.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from rivven.audit.events import (
    AUTHORIZATION,
    AuditEvent,
    action_word,
    principal_text,
    resource_text,
    subject_details,
)
from rivven.clock import Clock
from rivven.cluster.metadata.acls import check_binding
from rivven.config.authorization import AuthorizationConfig
from rivven.core.plugin_lookup import UnknownExtension
from rivven.core.reloadable_file import ReloadableFile, error_reason
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.core.watched_files import WatchedFiles
from rivven.errors import InvalidRequest
from rivven.rights.acl import AclSource
from rivven.rights.acl_file import FILE_BYTES_MAX, AclFileProblem, parse_rules
from rivven.rights.authorizer import Decision
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.authorizer_loader import AuthorizerSettings, load_authorizers
from rivven.rights.policy_loader import open_policies
from rivven.rights.rbac import ScopeCeiling
from rivven.rights.role_loader import RolesFile
from rivven.rights.shadow_evaluation import Difference, Shadow
from rivven.telemetry import Metrics
from rivven.types import ANONYMOUS, AclBinding

_log = logging.getLogger("rivven.shadow")


class AclFile:
    """The ACLs of the shadow policy, read from a watched file. If the file becomes invalid, the previous ACLs
    stay.
    """

    def __init__(self, path: Path, metrics: Metrics) -> None:
        self._file = ReloadableFile("authorization.shadow.acl.file", path, FILE_BYTES_MAX, "`[]`", metrics)
        self._version = 0
        self._bindings: tuple[AclBinding, ...] = ()
        self.watched = WatchedFiles(
            "the candidate's ACLs", lambda: [path], self.reload, refused=self._file.problems
        )

    def open(self) -> None:
        """Load the shadow policy's ACL file when the broker starts. Raises StartFailed."""
        self.watched.mark()
        try:
            self._bindings = self._load()
        except ValueError as error:
            raise StartFailed(
                f"authorization.shadow.acl.file: {error}",
                "`rivven acl list -o json` prints such a file",
                ExitCode.CONFIG,
            ) from None

    def rules(self) -> tuple[int, tuple[AclBinding, ...]]:
        """Returns the ACLs that were last loaded from the file. This method is an `AclSource`."""
        return self._version, self._bindings

    @property
    def version(self) -> int:
        return self._version

    async def reload(self) -> None:
        """Load the changed file if it is valid."""
        try:
            self._bindings = await asyncio.to_thread(self._load)
        except ValueError as error:
            self._file.refused()
            _log.error("the candidate's ACLs are not used, so the previous ones stay in use: %s", error)
            return
        self._version += 1
        _log.info("ACLs of the candidate loaded: %d", len(self._bindings))

    def _load(self) -> tuple[AclBinding, ...]:
        name = self._file.path.name
        try:
            content = self._file.read()
        except (OSError, ValueError) as error:
            raise AclFileProblem(f"{name}: {error_reason(error)}") from None
        found = parse_rules(content, name)
        for number, binding in enumerate(found, 1):
            try:
                check_binding(binding)
            except InvalidRequest as error:
                raise AclFileProblem(f"{name}: ACL {number}: {error}") from None
        self._file.taken(content)
        return found


class _UncountedReloads:
    """A `ReloadObserver` that does nothing, so that reloads of the shadow policies stay out of the live
    policies' metrics.
    """

    def policies_loaded(self, count: int, now_ms: int) -> None:
        return

    def policy_reload_failed(self) -> None:
        return


@dataclass(frozen=True, slots=True)
class LiveParts:
    """The broker's rules in force. A shadow policy uses them for whatever it does not replace."""

    settings: AuthorizerSettings
    rules: AclSource
    super_users: dict[str, Decision]


def start_shadow(
    config: AuthorizationConfig,
    live: AuthorizerChain,
    parts: LiveParts,
    record: Callable[[AuditEvent], None],
    *,
    metrics: Metrics,
    clock: Clock,
    tasks: Tasks,
) -> None:
    """Start comparing the decisions of `live` with those of the rules in `authorization.shadow`, if there are
    any. Raises StartFailed.
    """
    wanted = config.shadow
    if not wanted.given:
        return
    settings = parts.settings
    if wanted.allow_everyone_if_no_acl_found is not None:
        settings = replace(settings, allow_everyone_if_no_acl_found=wanted.allow_everyone_if_no_acl_found)
    if wanted.rbac.file is not None:
        roles = settings.roles.without_file()
        file = RolesFile(wanted.rbac.file, roles, metrics, "authorization.shadow.rbac.file")
        file.open()
        tasks.spawn(file.watched.run(), "watch the roles file of the candidate")
        settings = replace(settings, roles=roles)
    policies = open_policies(
        wanted.cedar, "authorization.shadow.cedar", settings.roles, _UncountedReloads(), clock
    )
    if policies is not None:
        settings = replace(settings, policies=lambda: policies.rules)
        tasks.spawn(policies.watch(), "policies of the candidate")
    rules = parts.rules
    acl = None
    if wanted.acl.file is not None:
        acl = AclFile(wanted.acl.file, metrics)
        acl.open()
        rules = acl.rules
        tasks.spawn(acl.watched.run(), "watch the ACLs of the candidate")
    super_users: dict[str, Decision] | list[str] = parts.super_users
    if wanted.super_users is not None:
        # If anonymous callers are super users in the live rules, they stay so.
        super_users = [*wanted.super_users, *(name for name in super_users if name == str(ANONYMOUS))]
    try:
        names = wanted.authorizers or config.authorizers
        engines = load_authorizers(names, settings, rules, config.authorizer_settings)
    except UnknownExtension as error:
        hint = "name an installed authorizer, such as acl, rbac or cedar"
        raise error.as_start_failure("authorization.shadow.authorizers", hint) from None
    candidate = AuthorizerChain(
        engines,
        super_users,
        ScopeCeiling(settings.roles),
        suspended_roles_of=settings.roles.suspended_roles_of,
        # The candidate's cached decisions expire when any of these values changes.
        stamp=lambda: (
            live.version,
            settings.roles.version,
            policies and policies.stamp,
            acl and acl.version,
        ),
        engine_failed=lambda name, error: _log.error("the candidate's %s failed", name, exc_info=error),
    )
    shadow = Shadow(live, candidate, lambda difference: record(_audit_event(difference)), metrics, clock)
    tasks.spawn(shadow.run(), "shadow")


def _audit_event(difference: Difference) -> AuditEvent:
    subject = difference.subject
    action = difference.action
    return AuditEvent(
        AUTHORIZATION,
        action_word(action.operation, action.resource_type),
        resource_text(action.resource_type, action.resource_name),
        difference.outcome,
        principal_text(subject.principal),
        reason=difference.candidate.reason,
        client_ip=subject.host,
        listener=subject.listener,
        mechanism=subject.mechanism,
        details={
            **subject_details(subject),
            "engine": difference.candidate.engine,
            "rule": difference.candidate.rule,
            "in_force": difference.live.reason,
        },
    )
