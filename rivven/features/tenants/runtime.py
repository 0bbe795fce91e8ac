"""Starts tenants' audit trails, encryption keys and deletions. This module is imported at first use."""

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
    def __init__(self, s: Services) -> None:
        self._s = s
        self._encrypts = s.config.storage.encryption.enabled
        trails = TenantTrails(s)
        self.trails = TenantTrailReader(s.metadata, trails.topics)
        self.catch_up = trails.catch_up
        self._deleter = RealmDeleter(s, trails.forget_deleted_tenants)
        self._keys: TenantKeys | None = None
        if s.storage.encryption is not None:
            from rivven.features.tenants.encryption_keys import TenantKeys

            self._keys = TenantKeys(s.storage.encryption, s.metadata)

    async def new_tenant_key_name(self, tenant: str, asked: str | None) -> str | None:
        """Returns the name of a new tenant's key, or None without encryption. Raises RivvenError."""
        if self._keys is not None and self._encrypts:
            return await self._keys.choose_kek_name(tenant, asked, self._s.keys)
        if asked is not None:
            raise InvalidRequest(
                "a tenant can have an encryption key only where storage.encryption is enabled"
            )
        return None

    async def end(
        self, realm: str, number: int, principal: str, *, erase: bool, dry_run: bool = False
    ) -> bytes | None:
        """Deletes a tenant or namespace, and waits until it is gone. An erasure returns its certificate."""
        return await self._deleter.end(realm, number, principal, erase=erase, dry_run=dry_run)
