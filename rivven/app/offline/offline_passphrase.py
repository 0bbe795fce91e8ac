"""`rivven keys passphrase --config`: the keyrings of a stopped broker, and of its further processes."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from rivven.app.processes.per_process_config import stored_process_paths
from rivven.config.models import Config
from rivven.config.storage import EncryptionConfig
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.keys.key_file import PrivateOsFiles
from rivven.keys.operations import KeyringSealing
from rivven.keys.passphrase import check_settings, seal_as_configured
from rivven.log.files import OsFiles
from rivven.log.identity import DirectoryLocked, DirectoryRefused, lock_directory
from rivven_keys.files import Lock, path_exists
from rivven_keys.keyring_file import KeyringFile, KeyringSealed
from rivven_keys.provider import KeyMismatch, KeyProviderError


def seal_keyrings(config: Config, old_passphrase: Callable[[], str], *, remove: bool) -> list[KeyringSealing]:
    """Gives every keyring the configured passphrase. Raises StartFailed, and OSError.

    `old_passphrase` is called only for a keyring that does not open without it.
    """
    settings, processes = config.storage.encryption, stored_process_paths(config)
    with ExitStack() as stack:
        try:
            check_settings(settings, remove=remove)
            # All are opened before one changes, so that a wrong old passphrase changes nothing.
            keyrings = {}
            for process in processes:
                if path_exists(process.data_dir):
                    stack.callback(_lock_data_directory(process.data_dir).release)
                # A further process makes its keyring at its first start with encryption.
                if process.node_id == config.node.id or path_exists(process.keyring):
                    keyrings[process.node_id] = _open_keyring(process.keyring, settings, old_passphrase)
                    stack.callback(keyrings[process.node_id].close)
        except KeyProviderError as error:
            raise StartFailed(str(error), "nothing was changed", ExitCode.KEYS) from None
        return [_seal_keyring(keyring, settings, node, remove) for node, keyring in keyrings.items()]


def _lock_data_directory(data_dir: Path) -> Lock:
    """Keeps the broker away, which could not open the keyring if it read another configuration."""
    try:
        return lock_directory(OsFiles(), str(data_dir))
    except DirectoryLocked:
        raise StartFailed(
            f"a broker is running on {data_dir}",
            "leave out --config: the broker then changes the passphrase itself, and needs no old one",
            ExitCode.DATA_DIRECTORY,
        ) from None
    except DirectoryRefused as error:
        raise StartFailed(str(error), "nothing was changed", ExitCode.DATA_DIRECTORY) from None


def _open_keyring(path: Path, settings: EncryptionConfig, old_passphrase: Callable[[], str]) -> KeyringFile:
    """Tries the configured passphrase first, which an interrupted run may have set already."""
    reference = settings.file.passphrase
    keyring = KeyringFile(PrivateOsFiles(), str(path), None if reference is None else reference.reveal)
    try:
        keyring.is_sealed()
        return keyring
    except KeyMismatch, KeyringSealed:
        keyring = KeyringFile(PrivateOsFiles(), str(path), old_passphrase)
    try:
        keyring.is_sealed()
    except KeyMismatch:
        raise KeyMismatch(f"{path}: the old passphrase does not open the keyring") from None
    return keyring


def _seal_keyring(
    keyring: KeyringFile, settings: EncryptionConfig, node: int, remove: bool
) -> KeyringSealing:
    try:
        return seal_as_configured(keyring, settings, node, remove=remove)
    except KeyProviderError as error:
        return KeyringSealing(node, problem=str(error))
