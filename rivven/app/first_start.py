"""The first credential of a data directory. `init` or a development start creates it; other starts need it.

A first development start writes the client files, stores the verifiers durably, and then shows the password.
After a crash in between, the first start is repeated, so the password is not lost.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shlex
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from rivven.app.metadata import offline_metadata
from rivven.clock import Clock
from rivven.cluster.metadata.commands import StoreScram
from rivven.cluster.metadata.service import MetadataService
from rivven.config.models import Config
from rivven.core.private_files import PrivateFileError, make_private_directory
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.identity.dev_profile import (
    AUTHORITY_FILE,
    DEV_DIRECTORY,
    first_start_lines,
    later_start_lines,
    update_address,
    write_client_files,
)
from rivven.identity.first_admin import (
    DEV_ADMIN,
    NO_ADMINISTRATOR_HINT,
    FirstAdmin,
    NoCredentials,
    make_first_admin,
    require_credentials,
)
from rivven.identity.users import Users
from rivven.tls.dev_pki import can_cover, ensure_dev_pki
from rivven_shared.gitignore import make_ignored_directory

_log = logging.getLogger("rivven.app")


def ensure_dev_certificates(config: Config, clock: Clock) -> None:
    """Make or renew the development certificates. Raises StartFailed."""
    make_dev_certificates(config.data_dir / DEV_DIRECTORY, clock, served_hosts(config))


def served_hosts(config: Config) -> set[str]:
    """The names and addresses under which clients reach a broker."""
    hosts = set(config.admin_names | config.schema_registry.own_names | config.rest.own_names)
    for listener in config.listeners:
        if listener.by_server_name:
            hosts.add(f"*.{listener.advertised_address.host}")
    return hosts


def make_dev_certificates(directory: Path, clock: Clock, hosts: set[str]) -> None:
    """Make or renew the development certificates in `directory` for these hosts. Raises StartFailed."""
    covered = set(filter(can_cover, hosts))
    for host in sorted(hosts - covered):
        _log.warning("the development certificate cannot name %r, so clients refuse it under that name", host)
    try:
        make_ignored_directory(directory)
        make_private_directory(directory)
        had_authority = (directory / AUTHORITY_FILE).exists()
        certificates = ensure_dev_pki(directory, clock.now_ms(), covered)
    except (OSError, PrivateFileError) as error:
        raise StartFailed(
            f"cannot make the development certificates: {error}",
            "check that you may write to the data directory",
            ExitCode.DATA_DIRECTORY,
        ) from None
    if had_authority and "ca" in certificates.made:
        _log.warning(
            "the development authority was for other names or no longer usable, and has been replaced;"
            " clients need the new %s",
            certificates.ca_path,
        )


async def ensure_credentials(
    config: Config, config_path: Path | None, metadata: MetadataService, users: Users, port: Callable[[], int]
) -> list[str]:
    """Make sure somebody can log in; returns the lines to show at this start. Raises StartFailed."""
    if config.dev:
        return await _ensure_dev_admin(config.data_dir / DEV_DIRECTORY, metadata, f"localhost:{port()}")
    require_user(config, config_path, has_user=users.any)
    return []


def require_user(config: Config, config_path: Path | None, *, has_user: bool) -> None:
    """Raises StartFailed if nobody could log in."""
    needs_user = any(listener.uses_sasl for listener in config.listeners)
    try:
        require_credentials(has_user or not needs_user, config_path)
    except NoCredentials as error:
        raise StartFailed(error.reason, error.hint, ExitCode.NO_CREDENTIALS) from None


def require_bootstrap_user(
    config: Config, config_path: Path | None, *, has_user: bool, alone: bool = False
) -> None:
    """Raises StartFailed if a node would found a cluster in which nobody could log in.

    Such a node has more likely lost its disk, so the hint says how to join. That hint is left out with
    `alone`: a machine with several processes and no section `cluster`.
    """
    if config.auth.users_file is not None or config.dev:
        return
    try:
        require_user(config, config_path, has_user=has_user)
    except StartFailed as failure:
        if alone:
            raise
        file = "FILE" if config_path is None else shlex.quote(str(config_path))
        hint = (
            f"if the cluster exists, join it with an empty data directory: rivven cluster join HOST:PORT"
            f" --config {file}, or set cluster.join (after a lost disk, first: rivven cluster replace"
            f" {config.node.id}); only to found a new cluster, {failure.hint}"
        )
        raise StartFailed(failure.reason, hint, failure.exit_code) from None


def init(config: Config, name: str) -> FirstAdmin:
    """Store the first user of a stopped broker. Raises StartFailed."""
    return asyncio.run(_init(config, name))


async def _init(config: Config, name: str) -> FirstAdmin:
    try:
        admin = make_first_admin(name, os.urandom)
    except ValueError as error:
        raise StartFailed(
            f"{name!r} cannot be a user name: {error}", "choose another name", ExitCode.USAGE
        ) from None
    async with offline_metadata(config) as metadata:
        if metadata.image.has_credentials:
            raise StartFailed(
                "this data directory has users already",
                "add more with: rivven user create NAME, on the running broker. If nobody has seen the first"
                " password, make a new one with: rivven server reset-password --user NAME."
                f" {NO_ADMINISTRATOR_HINT}",
                ExitCode.NO_CREDENTIALS,
            )
        await _store_first_user(metadata, admin)
    return admin


async def _store_first_user(metadata: MetadataService, admin: FirstAdmin) -> None:
    """Stores the SCRAM credentials of the first user, who is a super user, in the metadata."""
    await metadata.submit(StoreScram(admin.name, admin.verifiers, new=True, super_user=True))


def init_dev_admin(config: Config, directory: Path, address: str) -> None:
    """Give a stopped broker without users the development user, with its client files in `directory`.

    Raises StartFailed.
    """

    async def store() -> None:
        async with offline_metadata(config) as metadata:
            await _ensure_dev_admin(directory, metadata, address)

    asyncio.run(store())


async def _ensure_dev_admin(directory: Path, metadata: MetadataService, address: str) -> list[str]:
    try:
        if metadata.image.has_credentials:
            update_address(directory, address)
            return later_start_lines(directory, address)
        admin = make_first_admin(DEV_ADMIN, os.urandom)
        write_client_files(directory, admin, address, directory / "ca.crt")
    except (OSError, ValueError, PrivateFileError) as error:
        raise StartFailed(
            f"cannot write the development client files: {error}",
            "check that you may write to the data directory",
            ExitCode.DATA_DIRECTORY,
        ) from None
    await _store_first_user(metadata, admin)
    return first_start_lines(directory, admin, address, rivven_command())


def rivven_command() -> str:
    """The command that runs `rivven` for this user. It is the bare name only if the shell would find it."""
    started = Path(sys.argv[0])
    if started.name == "__main__.py":
        return f"{shlex.quote(sys.executable)} -m rivven"
    found = shutil.which(started.name)
    if found is None or not started.exists() or not os.path.samefile(found, started):
        return shlex.quote(str(started))
    return started.name
