"""Loads a broker's Cedar policies before it starts, and turns their problems into a failed start.

The result is a `PolicyStore`, whose `watch` the caller runs to reload changes. There are two sets: the
policies for the root's users, and the operator's policies over all tenants, which may only forbid.
"""

from __future__ import annotations

from pathlib import Path

from rivven.clock import Clock
from rivven.config.shadow_authorization import CedarConfig
from rivven.core.plugin_lookup import how_to_install
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.rights.cedar.cedarpy_wrapper import CedarMissing
from rivven.rights.cedar.store import Known, PolicyStore, ReloadObserver
from rivven.rights.cedar.validated_policies import PoliciesRefused
from rivven.rights.cedar.vocabulary import ROLE
from rivven.rights.roles import RoleDirectory
from rivven_shared.names.unknown_names import KnownNames


class _OnlyFailures:
    """A `ReloadObserver` for the tenants' policies, which reports only failed reloads. The metrics about
    loaded policies describe those of the root.
    """

    def __init__(self, observer: ReloadObserver) -> None:
        self.policy_reload_failed = observer.policy_reload_failed

    def policies_loaded(self, count: int, now_ms: int) -> None:
        return


def open_tenant_policies(
    directory: Path | None, observer: ReloadObserver, clock: Clock
) -> PolicyStore | None:
    """Load the operator's Cedar policies that apply to all tenants. None if there are none. Raises
    StartFailed.
    """
    settings = CedarConfig(policy_dir=directory)
    return open_policies(settings, "tenants", None, _OnlyFailures(observer), clock, forbids_only=True)


def open_policies(
    settings: CedarConfig,
    key: str,
    roles: RoleDirectory | None,
    observer: ReloadObserver,
    clock: Clock,
    *,
    forbids_only: bool = False,
    names: Known | None = None,
) -> PolicyStore | None:
    """Loads the Cedar policies that the configuration's section `key` names, or returns None if it names
    none.

    A policy gets a warning for what is not among the `names`, or else the `roles`. Raises StartFailed.
    """

    def known() -> KnownNames:
        if roles is None:
            return KnownNames()
        return KnownNames(roles=[role.name for role in roles.roles()], complete=(ROLE,))

    if settings.policy_dir is None:
        return None
    try:
        return PolicyStore(
            settings.policy_dir, settings.schema_path, observer, clock, names or known, forbids_only
        )
    except CedarMissing as error:
        raise StartFailed(str(error), how_to_install("cedar"), ExitCode.CONFIG) from None
    except PoliciesRefused as refused:
        raise StartFailed(
            f"{key}.policy_dir: {refused}", "`rivven policy check DIR` lists every problem", ExitCode.CONFIG
        ) from None
