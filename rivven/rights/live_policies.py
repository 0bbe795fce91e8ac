"""Loads a broker's Cedar policies before it starts, and watches them while it runs."""

from __future__ import annotations

from rivven.clock import Clock
from rivven.config.policies import CedarConfig
from rivven.core.extensions import how_to_install
from rivven.core.failures import ExitCode, StartFailed
from rivven.rights.cedar.binding import CedarMissing
from rivven.rights.cedar.book import PoliciesRefused
from rivven.rights.cedar.store import PolicyStore, ReloadObserver
from rivven.rights.cedar.vocabulary import ROLE
from rivven.rights.roles import RoleDirectory


def open_policies(
    settings: CedarConfig,
    key: str,
    roles: RoleDirectory | None,
    observer: ReloadObserver,
    clock: Clock,
) -> PolicyStore | None:
    """The policies that section `key` configures, or None. If `roles` is given, a policy that names any other
    role causes a warning. Raises StartFailed."""

    def known() -> dict[str, frozenset[str]]:
        return {} if roles is None else {ROLE: frozenset(role.name for role in roles.roles())}

    if settings.policy_dir is None:
        return None
    try:
        return PolicyStore(settings.policy_dir, settings.schema_path, observer, clock, known)
    except CedarMissing as error:
        raise StartFailed(str(error), how_to_install("cedar"), ExitCode.CONFIG) from None
    except PoliciesRefused as refused:
        raise StartFailed(
            f"{key}.policy_dir: {refused}", "`rivven policy check DIR` lists every problem", ExitCode.CONFIG
        ) from None
