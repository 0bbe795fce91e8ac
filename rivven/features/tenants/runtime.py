"""Builds the trails, keys and ends of tenants, and answers their routes. It is imported at the first use."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven.app.services import Services
from rivven.errors import InvalidRequest
from rivven.features.tenants.audit.reader import TenantTrailReader
from rivven.features.tenants.audit.writer import TenantTrails
from rivven.features.tenants.deletion import RealmDeleter

if TYPE_CHECKING:
    from rivven.features.tenants.encryption_keys import TenantKeys


class TenantRuntime:
    """Implements `http.admin.services.TenantServices`."""

    def __init__(self, s: Services) -> None:
        self._encrypts = s.config.storage.encryption.enabled
        trails = TenantTrails(s)
        self.trails = TenantTrailReader(s.metadata, trails.topics)
        self._endings = RealmDeleter(s, trails.forget_ended)
        self._keys: TenantKeys | None = None
        if s.storage.encryption is not None:
            from rivven.features.tenants.encryption_keys import TenantKeys

            self._keys = TenantKeys(s.storage.encryption, s.metadata)

    async def key_for(self, tenant: str, asked: str | None) -> str | None:
        if self._keys is not None and self._encrypts:
            return await self._keys.name_for(tenant, asked)
        if asked is not None:
            raise InvalidRequest("a tenant has a key only where storage.encryption is enabled")
        return None

    async def end(self, realm: str, number: int, principal: str, *, erase: bool) -> bytes | None:
        return await self._endings.end(realm, number, principal, erase=erase)
