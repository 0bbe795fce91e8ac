"""`rivven keys init`: the first keys of a stopped broker. It replaces nothing that exists."""

from __future__ import annotations

import asyncio
import json

from rivven.app.metadata import offline_metadata
from rivven.app.storage import QUORUM_JOURNAL, file_exists
from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.keys.bootstrap import BOOTSTRAP_NAME
from rivven.keys.keyring_file import KEYRING_NAME


def make_keys(config: Config) -> dict[str, str]:
    """Create the keyring, key store and bootstrap file, and seal the metadata. Returns ids and paths.

    Raises StartFailed, also if keys exist already.
    """
    settings = config.storage.encryption
    bootstrap = config.data_dir / BOOTSTRAP_NAME
    if not settings.enabled:
        raise StartFailed(
            "storage.encryption.enabled is false in this configuration",
            "set it to true, because keys are only created for a broker that encrypts",
            ExitCode.CONFIG,
        )
    if file_exists(bootstrap):
        raise StartFailed(
            f"{bootstrap}: this data directory has keys already",
            "nothing was changed; rivven keys rotate makes a new key-encryption key",
            ExitCode.DATA_DIRECTORY,
        )
    if config.cluster is not None and (config.cluster.join or file_exists(config.data_dir / QUORUM_JOURNAL)):
        raise StartFailed(
            "this command cannot create the keys of a cluster's node: the node creates them when it starts",
            "nothing was changed; start the node",
            ExitCode.CLUSTER,
        )
    asyncio.run(_start_once(config))
    made = json.loads(bootstrap.read_bytes())
    directory = settings.key_directory_of(config.data_dir)
    facts = {"provider": str(made["provider"]), "key_id": str(made["kek"])}
    facts |= {"metadata_key": str(bootstrap), "key_store": str(directory)}
    if settings.key_source == "file":
        facts["keyring"] = str(settings.file.path or directory / KEYRING_NAME)
    return facts


async def _start_once(config: Config) -> None:
    """Runs the first steps of a broker's start, until the metadata is read.

    This creates the encryption keys and encrypts the metadata journal.
    """
    async with offline_metadata(config):
        pass
