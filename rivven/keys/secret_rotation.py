"""Rotates a running broker's symmetric secrets, such as the token hash keys and the decoy key.

It runs on the event loop. A secret is durable before it is used. An old hash key is kept for as long as a
token needs it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from rivven.clock import Clock
from rivven.cluster.metadata.token_records import Token
from rivven.errors import ErrorCode, RivvenError
from rivven.identity.decoy_credentials import Decoys
from rivven.identity.tokens.token_format import HASH_KEYS_MAX, TokenHashKeys
from rivven.keys.secrets import (
    SCRAM_DECOY,
    TOKEN_HASH,
    TOKEN_SIGNING,
    Entropy,
    OlderHashKeys,
    RotatedSecret,
    Secrets,
)

if TYPE_CHECKING:
    from rivven.keys.agreed_secret import AgreedSecret
    from rivven.keys.secret_sharing import SecretSharing

KEY_BYTES: Final = 32

NEWEST_KEPT: Final = 2
"""This many of the newest token hash keys are always kept, because a token being stored may use one."""


class SigningSecret:
    """The secret from which tenants' signing keys are derived. It is empty until a signing key is needed."""

    def __init__(self, value: bytes = b"") -> None:
        self.value = value
        self.changed: Callable[[], object] = lambda: None

    def use(self, value: bytes) -> None:
        self.value = value
        self.changed()


class SecretRotation:
    """Rotates the symmetric secrets of a running broker. It implements `keys.secrets.SecretService`."""

    def __init__(
        self,
        kept: Secrets,
        decoys: Decoys,
        keys: TokenHashKeys,
        tokens: Callable[[], Iterable[Token]],
        clock: Clock,
        entropy: Entropy,
        sharing: SecretSharing | None = None,
        signing: SigningSecret | None = None,
        agreed: Iterable[AgreedSecret] = (),
    ) -> None:
        self._agreed = {secret.name: secret for secret in agreed}
        self.signing = signing or SigningSecret()
        self._sharing = sharing
        self._secrets = kept
        self._decoys = decoys
        self._keys = keys
        self._tokens = tokens
        self._clock = clock
        self._entropy = entropy
        self._alone = asyncio.Lock()

    async def rotate(self, name: str) -> RotatedSecret:
        """Replaces a secret. The new secret is in effect when this returns.

        If this raises RivvenError, nothing has changed.
        """
        async with self._alone:
            if not self.exists(name):
                raise RivvenError("there is no such secret", ErrorCode.RESOURCE_NOT_FOUND)
            if name == TOKEN_HASH:
                return await self._rotate_token_hash()
            if name == SCRAM_DECOY:
                return await self._rotate_decoy()
            if name == TOKEN_SIGNING:
                await self._replace(name, self._entropy(KEY_BYTES), self.signing.use)
            else:
                await self._agreed[name].rotate()
            return RotatedSecret(name, "", 0)

    async def rotate_leaked(self, name: str, *, at_any_cost: bool, dry_run: bool) -> OlderHashKeys:
        """Like `rotate`, but keeps an older hash key only for a valid token, and `at_any_cost` keeps none."""
        if self._sharing is not None and self._sharing.lacks(name):
            # A rotation here would lose what is encrypted or hashed under the current value.
            raise RivvenError("this node lacks the current one: ask another node", ErrorCode.POLICY_VIOLATION)
        if name != TOKEN_HASH:
            if not dry_run:
                await self.rotate(name)
            return OlderHashKeys()
        async with self._alone:
            known = set(self._keys.key_ids)
            needs = [ids & known for ids in self._keys_of_tokens(self._clock.expiry_ms()) if ids & known]
            kept_ids = set() if at_any_cost else set().union(*needs)
            made = await self._next_hash_keys(kept_ids)
            if not dry_run:
                await self._replace(TOKEN_HASH, made, self._keys.replace)
        return OlderHashKeys(len(needs), tuple(sorted(kept_ids)))

    def exists(self, name: str) -> bool:
        """Whether this is a secret that has been made, and that `rotate` can replace."""
        if name == TOKEN_SIGNING:
            return self._has_signing_secret()
        if name in self._agreed:
            return bool(self._agreed[name].agreed)
        return name in (TOKEN_HASH, SCRAM_DECOY)

    def held(self) -> dict[str, str]:
        """See `SecretSharing.held`. A single node shares nothing."""
        return {} if self._sharing is None else self._sharing.held()

    async def make_signing_secret(self) -> bool:
        """Ensures that this node has the cluster's token signing secret. Returns True if none existed.

        Raises RivvenError.
        """
        made = not self._has_signing_secret()
        if made:
            async with self._alone:
                if not self._has_signing_secret():
                    await self._first_signing_secret()
        if not self._has_signing_secret() or (self._sharing and self._sharing.lacks(TOKEN_SIGNING)):
            raise RivvenError(
                "this node cannot sign tokens; ask another node", ErrorCode.BROKER_NOT_AVAILABLE
            )
        return made

    async def _first_signing_secret(self) -> None:
        try:
            await self._replace(TOKEN_SIGNING, self._entropy(KEY_BYTES), self.signing.use)
        except RivvenError as error:
            if error.code is not ErrorCode.CONCURRENT_TRANSACTIONS:  # Another node was first: use its secret.
                raise

    def _has_signing_secret(self) -> bool:
        return bool(self.signing.value) if self._sharing is None else self._sharing.has(TOKEN_SIGNING)

    async def _rotate_token_hash(self) -> RotatedSecret:
        # In a cluster, the clock of one node must not decide that everybody's tokens have expired.
        now_ms = self._clock.expiry_ms() if self._sharing is None else 0
        used: set[str] = set().union(*self._keys_of_tokens(now_ms))
        if self._sharing is not None and self._sharing.lacks(TOKEN_HASH) and used - set(self._keys.key_ids):
            raise RivvenError(
                "this node cannot open the cluster's token-hash key: ask another node, or revoke the"
                " tokens first",
                ErrorCode.POLICY_VIOLATION,
            )
        made = await self._next_hash_keys(used.union(self._keys.key_ids[:NEWEST_KEPT]))
        await self._replace(TOKEN_HASH, made, self._keys.replace)
        return RotatedSecret(TOKEN_HASH, self._keys.key_id, len(self._keys.key_ids) - 1)

    async def _next_hash_keys(self, kept_ids: set[str]) -> bytes:
        """Returns a value for `token-hash`: a new key, and those of the present ones that are named."""
        if self._sharing is None:
            secret = await asyncio.to_thread(self._secrets.load, TOKEN_HASH)
        else:
            secret = self._sharing.in_use[TOKEN_HASH]
        if secret is None or not self._is_loaded(secret):
            raise RivvenError(
                "the stored token-hash key is not the one that the broker loaded at its start:"
                " restart the broker first",
                ErrorCode.POLICY_VIOLATION,
            )
        kept = b""
        for number, key_id in enumerate(self._keys.key_ids):
            if key_id in kept_ids:
                kept += secret[number * KEY_BYTES : (number + 1) * KEY_BYTES]
        if len(kept) >= HASH_KEYS_MAX * KEY_BYTES:
            raise RivvenError(
                f"tokens use {HASH_KEYS_MAX} keys already: rotate or revoke the oldest tokens first",
                ErrorCode.POLICY_VIOLATION,
            )
        return self._entropy(KEY_BYTES) + kept

    async def _replace(self, name: str, made: bytes, use: Callable[[bytes], None]) -> None:
        if self._sharing is None:
            use(await asyncio.to_thread(self._secrets.rotate, name, lambda: made))
        else:
            await self._sharing.replace(name, made)

    def _is_loaded(self, secret: bytes) -> bool:
        try:
            return TokenHashKeys(secret).key_ids == self._keys.key_ids
        except ValueError:
            return False

    def _keys_of_tokens(self, now_ms: int) -> list[set[str]]:
        """Returns for each valid token the ids of the hash keys that its secrets use."""
        return [
            {secret.key_id for _, secret in token.secrets(now_ms)}
            for token in self._tokens()
            if token.state(now_ms) == "active"
        ]

    async def _rotate_decoy(self) -> RotatedSecret:
        await self._replace(SCRAM_DECOY, self._entropy(KEY_BYTES), self._decoys.rekey)
        return RotatedSecret(SCRAM_DECOY, "", 0)
