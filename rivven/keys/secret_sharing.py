"""Makes the broker's symmetric secrets the same on all nodes of a cluster.

The metadata holds them encrypted under the cluster secrets. When a node's cluster secrets change, it
re-encrypts them under every cluster secret that it accepts; each of its peers knows one of those. Each node
also stores them locally, so they survive if the cluster secret is replaced while all nodes are stopped.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.shared_secrets import SharedSecret, SharedSecrets, ShareSecret, secret_digest
from rivven.cluster.peer_interfaces import PeerCalls
from rivven.core.tasks import wait_for_event
from rivven.errors import RivvenError
from rivven.keys.secrets import Secrets

_log = logging.getLogger("rivven.keys")

POLL_SECONDS = 1.0
_PURPOSE = b"shared secrets"
_NONCE_BYTES = 12


def sealed_secret(name: str, secret: bytes, links: PeerCalls) -> SharedSecret:
    sealed = {}
    for secret_id, key in links.derived_keys(_PURPOSE).items():
        nonce = os.urandom(_NONCE_BYTES)
        sealed[secret_id] = nonce + AESGCM(key).encrypt(nonce, secret, name.encode())
    return SharedSecret(name, secret_digest(secret), sealed)


def _decrypt_secret(shared: SharedSecret, links: PeerCalls) -> bytes | None:
    for secret_id, key in links.derived_keys(_PURPOSE).items():
        if sealed := shared.sealed.get(secret_id):
            with suppress(InvalidTag, ValueError):
                return AESGCM(key).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], shared.name.encode())
    return None


class SecretSharing:
    """Syncs secrets through the metadata. `users` has a callback per secret, called with each new value.

    A secret that the metadata lacks is left alone until `replace` shares its first value.
    """

    def __init__(
        self,
        kept: Secrets,
        users: Mapping[str, Callable[[bytes], None]],
        metadata: MetadataService,
        links: PeerCalls,
    ) -> None:
        self._kept = kept
        self._users = users
        self._metadata = metadata
        self._links = links
        self._saved = {name: kept.load(name) or b"" for name in users}
        self.in_use = dict(self._saved)
        self._sealed_for: dict[str, tuple[str, ...]] = {}
        self._problem = ""
        self._changed = asyncio.Event()
        metadata.on_commit(self._on_metadata_change)
        self._adopt_secrets()

    @property
    def _shared_secrets(self) -> dict[str, SharedSecret]:
        return self._metadata.image.of(SharedSecrets).by_name

    async def replace(self, name: str, secret: bytes) -> None:
        """Put a new secret into effect on all nodes. Raises RivvenError."""
        sealed = sealed_secret(name, secret, self._links)
        await self._metadata.submit(
            ShareSecret(name, sealed, self._shared_secrets[name].digest if self.has(name) else "")
        )

    def has(self, name: str) -> bool:
        """Whether the metadata has a secret of this name. This node may still be unable to decrypt it."""
        return name in self._shared_secrets

    def held(self) -> dict[str, str]:
        """The digest of each secret that this node uses, and would still use after a restart."""
        return {name: secret_digest(used) for name, used in self.in_use.items() if used == self._saved[name]}

    def _on_metadata_change(self, events: tuple[Any, ...]) -> None:
        if any(isinstance(event, SharedSecret) for event in events):
            self._adopt_secrets()
            self._changed.set()

    def lacks(self, name: str) -> bool:
        return self.has(name) and self._shared_secrets[name].digest != secret_digest(self.in_use[name])

    def _adopt_secrets(self) -> None:
        for name, use in self._users.items():
            if self.lacks(name) and (secret := _decrypt_secret(self._shared_secrets[name], self._links)):
                self.in_use[name] = secret
                use(secret)

    async def follow(self) -> None:
        """Keeps this node's copies of the shared secrets, and their encrypted copies in the metadata, up to
        date until cancelled.
        """
        while True:
            self._changed.clear()
            await self.sync_secrets()
            await wait_for_event(self._changed, POLL_SECONDS)

    async def sync_secrets(self) -> None:
        self._adopt_secrets()
        problem = ""
        for step in (self._save, self._seal):
            for name in filter(self.has, self._users):
                try:
                    await step(name)
                except RivvenError as error:
                    problem = f"the shared secret {name} is not up to date here: {error}"
        if problem and problem != self._problem:
            _log.error("%s", problem)
        self._problem = problem

    async def _save(self, name: str) -> None:
        secret = self.in_use[name]
        if secret != self._saved[name]:
            self._saved[name] = await asyncio.to_thread(self._kept.rotate, name, lambda: secret)

    async def _seal(self, name: str) -> None:
        if self.lacks(name):
            raise RivvenError(
                "the shared secret is sealed under another cluster secret; start a node that has it, or"
                " set that secret as"
                " cluster.accepted_secret"
            )
        # Seal once per change. Nodes in different steps of a rotation would otherwise overwrite each other
        # for ever.
        accepted = self._links.secret_ids
        if self._sealed_for.get(name) != accepted and self._shared_secrets[name].sealed.keys() != set(
            accepted
        ):
            await self.replace(name, self.in_use[name])
        self._sealed_for[name] = accepted
