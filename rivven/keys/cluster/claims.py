"""Records in the metadata which KEKs this node uses, and which public keys verify its certificates."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from rivven.cluster.metadata.holders import KEY_SETTING
from rivven.cluster.metadata.key_orders import ClaimKeys, KeyOrders, MemberKeys, claim_of
from rivven.cluster.metadata.service import MetadataService
from rivven.keys.shredding.signing import ErasureSigning
from rivven.keys.topic_keys import TopicKeys
from rivven_keys.provider import BuiltInProvider, KeyGone, KeyProviderError, KeyRefused


class KeyClaims:
    """Records in the metadata that this node uses certain key-encryption keys (KEKs), because nodes must not
    share one. The methods raise RivvenError, with DUPLICATE_RESOURCE if another node has claimed the KEK.
    """

    def __init__(
        self,
        metadata: MetadataService,
        provider: BuiltInProvider,
        topic_keys: TopicKeys,
        signing: ErasureSigning,
    ) -> None:
        self.member = metadata.image.nodes.known(metadata.node_id).member
        self.has_keyring = provider.name == "file"
        self._metadata = metadata
        self._provider = provider
        self._topic_keys = topic_keys
        self._signing = signing
        self._by_name: dict[str, set[str]] = {}
        self._alone = asyncio.Lock()

    async def renew(self) -> None:
        """Claims the KEKs that are in use, and those of every key name in a topic's `encryption.key`."""
        topics = self._metadata.image.topics_by_id.values()
        names = {"", *(topic.configs.get(KEY_SETTING, "") for topic in topics)}
        used = {"", *(stored.key_name for stored in self._topic_keys.stored().values())}
        found = {}
        for name in sorted(names - self._by_name.keys()):
            with suppress(KeyProviderError):  # Topics with this key name report the error; retried later.
                found[name] = await asyncio.to_thread(
                    self._keks_of, name, self.has_keyring and name not in used
                )
        await self.claim(set().union(*found.values()))
        self._by_name |= found

    async def claim_name(self, name: str) -> None:
        keks = await asyncio.to_thread(self._keks_of, name, False)
        await self.claim(keks)
        self._by_name[name] = keks

    async def claim(self, keks: Iterable[str]) -> None:
        async with self._alone:
            every = self._topic_keys.kek_ids().union(keks, *self._by_name.values())
            public = await asyncio.to_thread(self._signing.public_keys)
            keys = MemberKeys(
                self.member,
                tuple(sorted({claim_of(self._provider.name, kek) for kek in every})),
                tuple((key.key_id, key.pem) for key in public),
            )
            if keys != self._metadata.image.of(KeyOrders).keys.get(self.member):
                await self._metadata.submit(ClaimKeys(keys))

    def _keks_of(self, name: str, may_create: bool) -> set[str]:
        """Returns the ids of the KEKs of a key name.

        With `may_create`, creates the name's first KEK: a new node's keyring lacks the other nodes' names.
        """
        try:
            keks = {self._provider.current_id(name)}
        except KeyGone:
            if not may_create:
                raise
            keks = {self._provider.rotate(name)}
        with suppress(KeyRefused):
            keks.update(kek.key_id for kek in self._provider.describe(name))
        return keks
