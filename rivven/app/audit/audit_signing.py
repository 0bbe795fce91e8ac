"""Lets operators list the public keys that verify audit checkpoints, and rotate the signing key.

This driver belongs to the event loop. Every broker has it, encrypted or not.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from rivven.app.audit.auditing import Auditing
from rivven.audit.signing import load_signer, new_secret
from rivven.audit.sinks import SinkFailed
from rivven.errors import StorageFailed
from rivven.keys.public_keys import PublicKey
from rivven.keys.secrets import AUDIT_SIGNING, Secrets
from rivven_shared.file_owners import why_failed


class AuditSigning:
    """Lists and rotates the audit trail's signing key, as `keys.operations.Signing`.

    Calls are serialised, because each may create the first key.
    """

    def __init__(self, auditing: Auditing, kept: Secrets) -> None:
        self._auditing = auditing
        self._secrets = kept
        self._alone = asyncio.Lock()

    async def public_keys(self) -> Sequence[PublicKey]:
        """Returns the current public key, followed by the retired ones. Raises StorageFailed."""
        async with self._alone:
            try:
                return await asyncio.to_thread(self._public_keys)
            except SinkFailed as error:
                raise StorageFailed(str(error)) from None

    def _public_keys(self) -> list[PublicKey]:
        current = load_signer(self._secrets.load_or_create(AUDIT_SIGNING, new_secret))
        old = sorted(self._secrets.public.all(AUDIT_SIGNING).items())
        return [
            PublicKey(current.key_id, current.public_pem.decode("ascii"), True),
            *(PublicKey(key, pem.decode("ascii"), False) for key, pem in old if key != current.key_id),
        ]

    async def rotate(self) -> PublicKey:
        """Replaces the key that signs the audit trail. Raises StorageFailed."""
        async with self._alone:
            try:
                made = await self._auditing.rotate_key(self._secrets)
            except (SinkFailed, OSError) as error:
                reason = why_failed(error) if isinstance(error, OSError) else str(error)
                raise StorageFailed(f"the audit signing key was not rotated: {reason}") from None
        return PublicKey(made.key_id, made.public_pem.decode("ascii"), True)
