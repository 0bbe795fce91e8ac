"""Records in the metadata which KEKs this node uses, and which public keys verify its certificates."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from rivven.cluster.metadata.key_operations import ClaimKeys, KeyOrders, MemberKeys, kek_claim_id
from rivven.cluster.metadata.replica_history import KEY_SETTING
from rivven.cluster.metadata.service import MetadataService
from rivven.keys.metered_provider import MeteredProvider
from rivven.keys.shredding.signing import ErasureSigning
from rivven.keys.topic_keys import TopicKeys
from rivven_keys.provider import KeyGone, KeyProviderError, KeyRefused, WrappedKey


class KeyClaims:
    """Records in the metadata that this node uses certain key-encryption keys (KEKs), because nodes must not
    share one. The methods raise RivvenError, with DUPLICATE_RESOURCE if another node has claimed the KEK.
    """

    def __init__(
        self,
        metadata: MetadataService,
        provider: MeteredProvider,
        topic_keys: TopicKeys,
        signing: ErasureSigning,
    ) -> None:
        self.member = metadata.image.nodes.require_node(metadata.node_id).member
        self._metadata = metadata
        self._provider = provider
        self._topic_keys = topic_keys
        self._signing = signing
        self._by_name: dict[str, set[str]] = {}
        """The claims of the KEKs of each key name, at the provider `_location`."""
        self._location = provider.location
        self._coming: set[str] = set()
        """The claims at a provider that this node is moving to."""
        self._alone = asyncio.Lock()

    @property
    def has_keyring(self) -> bool:
        return self._provider.name == "file"

    async def renew(self) -> None:
        """Claims the KEKs that are in use, and those of every key name in a topic's `encryption.key`."""
        if self._location != self._provider.location:
            self._location, self._by_name = self._provider.location, {}
        topics = self._metadata.image.topics_by_id.values()
        names = {"", *(topic.configs.get(KEY_SETTING, "") for topic in topics)}
        used = {"", *(stored.key_name for stored in self._topic_keys.stored().values())}
        found = {}
        for name in sorted(names - self._by_name.keys()):
            with suppress(KeyProviderError):  # Topics with this key name report the error; retried later.
                found[name] = await asyncio.to_thread(
                    self._keks_of, name, self.has_keyring and name not in used
                )
        await self._claim(set().union(*found.values()))
        self._by_name |= found

    async def claim_name(self, name: str) -> None:
        keks = await asyncio.to_thread(self._keks_of, name, False)
        await self._claim(keks)
        self._by_name[name] = keks

    async def claim_for_move(self, test_keys: Iterable[WrappedKey], only_check: bool) -> None:
        """Claims the KEKs of keys that the next provider has wrapped as a test, or only checks them."""
        claims = claims_of(test_keys)
        self._metadata.image.of(KeyOrders).check_claims(self.member, claims, self._metadata.image.nodes)
        if not only_check:
            await self._claim(claims)
            self._coming = claims

    async def claim(self, keks: Iterable[str]) -> None:
        """Claims these KEKs of the present provider, beside those in use."""
        await self._claim({kek_claim_id(self._provider.name, kek) for kek in keks})

    async def _claim(self, claims: set[str]) -> None:
        async with self._alone:
            in_use = claims_of(self._topic_keys.wrapped_keys())
            every = in_use.union(claims, self._coming, *self._by_name.values())
            public = await asyncio.to_thread(self._signing.public_keys)
            keys = MemberKeys(
                self.member,
                tuple(sorted(every)),
                tuple((key.key_id, key.pem) for key in public),
            )
            if keys != self._metadata.image.of(KeyOrders).keys.get(self.member):
                await self._metadata.submit(ClaimKeys(keys))

    def _keks_of(self, name: str, may_create: bool) -> set[str]:
        """Returns the claims of the KEKs of a key name.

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
        return {kek_claim_id(self._provider.name, kek) for kek in keks}


def claims_of(keys: Iterable[WrappedKey]) -> set[str]:
    return {kek_claim_id(key.provider, key.key_id) for key in keys}
