"""Connects tenants to the broker. The rest of the feature is imported with the first tenant or request."""

from __future__ import annotations

from collections.abc import Collection
from functools import cached_property
from typing import TYPE_CHECKING

from rivven.app.services import Services
from rivven.features.tenants.id_conflicts import ListIdsLikeStoredNames, find_on_this_node
from rivven.http.relay.audit_questions import CatchUpTrail
from rivven.rights.policy_loader import open_tenant_policies

if TYPE_CHECKING:
    from rivven.features.tenants.audit.reader import TenantTrailReader
    from rivven.features.tenants.jwt import TenantJwts
    from rivven.features.tenants.realm_builder import RealmBuilder
    from rivven.features.tenants.routes.invitations import InvitationLogin
    from rivven.features.tenants.runtime import TenantRuntime
    from rivven.features.tenants.usage.reporter import NodeUsage
    from rivven.rights.quota_allocator import ByRealm


class TenantsFeature:
    def __init__(self, s: Services) -> None:
        self._s = s
        self._usage: NodeUsage | None = None
        s.questions.add(ListIdsLikeStoredNames.answered_by(lambda _asked: find_on_this_node(s)))
        s.questions.add(CatchUpTrail.answered_by(lambda asked: self.runtime.catch_up(asked.tenant)))

    def open_policies(self) -> None:
        """Raises StartFailed for Cedar policies that cannot be used, even while there is no tenant."""
        s = self._s
        self.policies = open_tenant_policies(s.config.tenants.policy_dir, s.metrics, s.clock)
        if self.policies is not None:
            s.tasks.spawn(self.policies.watch(), "policies of tenants")

    def start(self) -> None:
        """Starts tenants' audit trails, keys and deletions as soon as there has been a tenant."""

        def on_commit(_events: object = ()) -> None:
            if self._s.metadata.image.realms.last_number:
                _ = self.runtime

        on_commit()
        self._s.metadata.on_commit(on_commit)

    def start_metering(self) -> None:
        """Measures usage and enforces tenants' quotas as soon as there is a tenant."""

        def on_commit(_events: object = ()) -> None:
            if self._usage is None and self._s.metadata.image.realms.tenants:
                from rivven.features.tenants.usage.reporter import NodeUsage

                self._usage = NodeUsage(self._s)
            if self._usage is not None:
                self._usage.follow()

        on_commit()
        self._s.metadata.on_commit(on_commit)

    @cached_property
    def realm_builder(self) -> RealmBuilder:
        from rivven.features.tenants.realm_builder import RealmBuilder

        return RealmBuilder(self._s, self.policies)

    @cached_property
    def runtime(self) -> TenantRuntime:
        from rivven.features.tenants.runtime import TenantRuntime

        return TenantRuntime(self._s)

    @property
    def jwts(self) -> TenantJwts | None:
        """The verifier and signer of tenants' JWTs, or None until there is a tenant."""
        return self.realm_builder.jwts if "realm_builder" in vars(self) else None

    def trails(self) -> TenantTrailReader:
        return self.runtime.trails

    async def usage(self, realms: Collection[int]) -> ByRealm:
        """Returns what the tenants and namespaces with these numbers use on all nodes. Raises RivvenError."""
        assert self._usage is not None, "a realm exists"
        return await self._usage.figures(realms)

    def invitation_login(self) -> InvitationLogin:
        from rivven.features.tenants.routes.invitations import InvitationLogin

        return InvitationLogin(self._s.metadata)
