"""Sets, changes and removes the passphrase of a broker's keyring, for `rivven keys passphrase`.

The configuration is the only source of the new passphrase, so the keyring ends up as the next start expects
it, and no passphrase travels over the network. A running broker has its keyring open, and needs no old
passphrase. For a stopped one, the caller supplies it.

The keyring is replaced atomically. After a crash it has the old passphrase or the new one, and the command
can be repeated.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from rivven.config.load import ConfigError
from rivven.config.models import Config
from rivven.config.storage import EncryptionConfig
from rivven.keys.keyring_file import keyring_path
from rivven.keys.metered_provider import MeteredProvider
from rivven.keys.operations import KeyringSealing
from rivven_keys.keyring_file import KeyringFile
from rivven_keys.provider import KeyProviderError, KeyRefused

_log = logging.getLogger("rivven.keys")


def check_settings(settings: EncryptionConfig, *, remove: bool) -> None:
    """Raises KeyRefused if the configuration contradicts what is asked for."""
    if settings.key_source != "file":
        raise KeyRefused(f"only a keyring has a passphrase, and key_source is {settings.key_source}")
    if remove and settings.file.passphrase is not None:
        raise KeyRefused("take storage.encryption.file.passphrase out of the configuration first")


def seal_as_configured(
    keyring: KeyringFile, settings: EncryptionConfig, node: int, *, remove: bool
) -> KeyringSealing:
    """Gives an open keyring the passphrase that `settings` name. Blocks. Raises KeyProviderError."""
    reference = settings.file.passphrase
    # The setting may only have been forgotten, or be in a variable that this process lacks.
    if reference is None and not remove and keyring.is_sealed():
        raise KeyRefused(
            "the configuration names no storage.encryption.file.passphrase: name the new one, or give"
            " --remove to leave the keyring unsealed"
        )
    changed = keyring.change_passphrase(None if reference is None else reference.reveal)
    return KeyringSealing(node, keyring.path, str(reference or ""), changed)


class LivePassphrase:
    """Has a running node take over the passphrase that its next start would read."""

    def __init__(
        self, provider: MeteredProvider, node: int, read_config: Callable[[], Awaitable[Config]]
    ) -> None:
        self._provider = provider
        self._node = node
        self._read_config = read_config
        self._turn = asyncio.Lock()

    async def take_over(self, *, remove: bool) -> KeyringSealing:
        """A failure is returned as `problem`, so that it does not hide the results of other nodes."""
        try:
            async with self._turn:
                done = await asyncio.to_thread(self._seal, await self._read_config(), remove)
        except ConfigError as error:
            return KeyringSealing(self._node, problem=f"the configuration is invalid: {error.problems[0]}")
        except KeyProviderError as error:
            return KeyringSealing(self._node, problem=str(error))
        if done.changed:
            _log.warning("the keyring %s has a new passphrase: %s", done.keyring, done.passphrase or "none")
        return done

    def _seal(self, config: Config, remove: bool) -> KeyringSealing:
        settings, keyring = config.storage.encryption, self._provider.keyring
        check_settings(settings, remove=remove)
        path = keyring_path(settings, settings.key_directory_of(config.data_dir))
        if keyring is None or keyring.path != str(path):
            raise KeyRefused(
                f"the configuration now names the keyring {path}, which this broker does not use; undo that"
                " change first"
            )
        return seal_as_configured(keyring, settings, self._node, remove=remove)
