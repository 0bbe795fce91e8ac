"""Names and creates the KEKs of tenants. Only a broker with encryption at rest imports this module."""

from __future__ import annotations

import asyncio
from itertools import count

from rivven.app.keys.encryption import Encryption
from rivven.cluster.metadata.service import MetadataService
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.keys.operations import KeyService
from rivven_keys.keyring import is_key_name
from rivven_keys.provider import KeyGone


class TenantKeys:
    """Validates tenants' key names, and creates their KEKs on first use. Runs on the event loop."""

    def __init__(self, encryption: Encryption, metadata: MetadataService) -> None:
        self._encryption = encryption
        self._metadata = metadata
        self._making = asyncio.Lock()
        encryption.topic_keys.call_before_first_key(self._create_tenant_kek)
        encryption.known_keys.of_a_tenant = self._is_tenant_key

    @property
    def _has_keyring(self) -> bool:
        return self._encryption.provider.name == "file"

    async def choose_kek_name(self, tenant: str, asked: str | None, keys: KeyService | None) -> str:
        """Returns the validated KEK name for a new tenant. Raises RivvenError."""
        encryption = self._encryption
        if self._has_keyring:
            if asked is not None and not is_key_name(encryption.provider.named(asked)):
                raise InvalidRequest(
                    "the name of an encryption key must be at most 128 characters of A-Z a-z 0-9 . _ -"
                )
            return asked or await self._unused_key_name(f"tenant-{tenant}", keys)
        if not asked:
            raise InvalidRequest(
                f"a tenant needs a key of its own: make one at {encryption.provider.name}, and name it with"
                " --key; {node} in the name stands for each node's id"
            )
        await encryption.key_names.check(asked)
        kek = await asyncio.to_thread(encryption.provider.current_id, asked)
        stored = encryption.topic_keys.stored().values()
        if kek == encryption.metadata_key.kek_id or any(
            topic.wrapped.key_id == kek and topic.key_name != asked for topic in stored
        ):
            raise RivvenError(
                "this encryption key is in use under another name", ErrorCode.DUPLICATE_RESOURCE
            )
        # A deleted tenant's KMS key has other names too: its ARN, and further aliases.
        history = await asyncio.to_thread(encryption.files.keks)
        self._metadata.image.realms.check_key_not_kept(history.get(kek, asked))
        return asked

    async def _unused_key_name(self, usual: str, keys: KeyService | None) -> str:
        """Returns `usual`, or if an earlier tenant may have had that key, one with the new tenant's number.

        Erasing a tenant destroys every KEK of its key, and so would destroy those of a namesake. A restore
        can bring back a number, so the keyring has the last word. No tenant's name has a dot.
        """
        if not await self._is_known_key(usual) and not await self._may_be_on_another_node(usual, keys):
            return usual
        numbers = count(self._metadata.image.realms.last_number + 1)
        while await self._is_known_key(name := f"{usual}.{next(numbers)}"):
            pass
        return name

    async def _is_known_key(self, name: str) -> bool:
        if name in self._metadata.image.realms.kept_keys:
            return True
        try:
            await asyncio.to_thread(self._encryption.provider.current_id, name)
        except KeyGone:
            return False
        return True

    async def _may_be_on_another_node(self, name: str, keys: KeyService | None) -> bool:
        """Each node has a keyring of its own, with the keys of only those tenants whose topics it has had.
        The metadata does not name the keys of tenants that 0.6.0 has deleted.
        """
        nodes, realms = self._metadata.image.nodes, self._metadata.image.realms
        none_deleted = realms.last_number == len(realms.tenants) + len(realms.namespaces)
        if none_deleted or not nodes.by_id or keys is None:
            return False
        if any(node.member and key not in nodes.alive for key, node in nodes.by_id.items()):
            return True
        try:
            return any(kek.name == name for kek in (await keys.inventory()).keks)
        except RivvenError:
            return True

    def _is_tenant_key(self, name: str, kek: str) -> bool:
        """Whether `kek` is a tenant's key under another name: a KMS key can have many aliases."""
        owned = {tenant.key for tenant in self._metadata.image.realms.tenants.values()} - {name}
        stored = self._encryption.topic_keys.stored().values()
        return any(topic.wrapped.key_id == kek and topic.key_name in owned for topic in stored)

    async def _create_tenant_kek(self, name: str) -> None:
        """Creates a tenant's KEK in a file keyring, and records its id, since the KEK may outlive the topic.

        Raises KeyProviderError.
        """
        encryption, provider = self._encryption, self._encryption.provider
        if not name or all(tenant.key != name for tenant in self._metadata.image.realms.tenants.values()):
            return
        try:
            kek = await asyncio.to_thread(provider.current_id, name)
        except KeyGone:
            # A KEK that has wrapped a key is never recreated: it was revoked, or this is the wrong keyring.
            used = any(topic.key_name == name for topic in encryption.topic_keys.stored().values())
            if used or not self._has_keyring:
                raise
            async with self._making:
                kek = await asyncio.to_thread(self._get_or_create_key, name)
        await asyncio.to_thread(encryption.files.remember_keks, {kek: name})

    def _get_or_create_key(self, name: str) -> str:
        try:
            return self._encryption.provider.current_id(name)
        except KeyGone:
            return self._encryption.provider.rotate(name)
