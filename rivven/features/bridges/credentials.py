"""Encrypts a source's connection properties with the secret `bridge-sealing`, for storage in the metadata."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from uuid import UUID

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from rivven.cluster.metadata.mirrors.bridges import Bridge, Bridges, ChangeBridge
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.shared_secrets import secret_digest
from rivven.errors import ErrorCode, RivvenError
from rivven.keys.secrets import Entropy

_NONCE_BYTES = 12


def seal_properties(
    properties: Mapping[str, str], bridge_id: UUID, keys: Iterable[bytes], entropy: Entropy
) -> dict[str, bytes]:
    """Encrypts a source's connection properties for `Bridge.sealed`. Returns one ciphertext for each key, by
    key digest, bound to `bridge_id`.
    """
    plain, sealed = json.dumps(dict(properties)).encode(), {}
    for secret in keys:
        nonce = entropy(_NONCE_BYTES)
        sealed[secret_digest(secret)] = nonce + AESGCM(secret).encrypt(nonce, plain, bridge_id.bytes)
    return sealed


def unseal_properties(bridge: Bridge, secret: bytes) -> dict[str, str]:
    """Decrypts a bridge's connection properties. Raises RivvenError if `secret` does not open them."""
    sealed = bridge.sealed.get(secret_digest(secret), b"")
    with suppress(InvalidTag, ValueError):
        plain = AESGCM(secret).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], bridge.bridge_id.bytes)
        return dict(json.loads(plain))
    hint = f"give them again with: rivven bridge alter {bridge.name} --from FILE"
    raise RivvenError(
        f"the credentials of the bridge cannot be decrypted on this node; {hint}", ErrorCode.POLICY_VIOLATION
    )


async def reseal_credentials(metadata: MetadataService, old: bytes, new: bytes, entropy: Entropy) -> None:
    """Encrypts all bridges' credentials under both the old and the new secret before a rotation, so that a
    crash loses none.
    """
    for name in list(metadata.image.of(Bridges).by_name):
        bridge = metadata.image.of(Bridges).by_name.get(name)
        if bridge is not None and bridge.state != "closing" and secret_digest(old) in bridge.sealed:
            sealed = seal_properties(unseal_properties(bridge, old), bridge.bridge_id, (old, new), entropy)
            await metadata.submit(ChangeBridge(name, bridge.bridge_id, sealed=sealed))
