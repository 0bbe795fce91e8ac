"""`rivven server reset-password`: a new password for a user of a stopped broker, when nobody can log in.

It needs write access to the data directory, which already gives full control. The reset is recorded in the
audit log like a change over the network. The user's permissions do not change.
"""

from __future__ import annotations

import asyncio
import contextlib
import getpass
import os

from rivven.app.auditing import Auditing
from rivven.app.metadata import offline_metadata
from rivven.app.storage import METADATA_JOURNAL
from rivven.audit.events import INTENT, SUCCESS, AuditEvent, Fact
from rivven.clock import SystemClock
from rivven.cluster.metadata.commands import StoreScram
from rivven.cluster.metadata.service import MetadataService
from rivven.config.development import DEV_PORT
from rivven.config.models import Config
from rivven.core.failures import ExitCode, StartFailed
from rivven.errors import RivvenError
from rivven.identity.bootstrap import DEV_ADMIN, FirstAdmin, make_first_admin
from rivven.identity.dev_profile import AUTHORITY_FILE, DEV_DIRECTORY, write_client_files
from rivven.log.files import OsFiles
from rivven.telemetry import Metrics

NAMES_SHOWN_MAX = 10


def reset_password(config: Config, name: str) -> FirstAdmin:
    """Give the user another password and return both. Raises StartFailed."""
    if not (config.data_dir / METADATA_JOURNAL).exists():
        raise StartFailed(
            f"{config.data_dir} is no broker's data directory",
            "name it with --data-dir, or the broker's configuration with --config",
            ExitCode.DATA_DIRECTORY,
        )
    made = asyncio.run(_reset(config, name))
    if config.dev and name == DEV_ADMIN:
        directory = config.data_dir / DEV_DIRECTORY
        with contextlib.suppress(OSError, ValueError):  # the password is shown anyway
            # The next start puts its own address there.
            write_client_files(directory, made, f"localhost:{DEV_PORT}", directory / AUTHORITY_FILE)
    return made


async def _reset(config: Config, name: str) -> FirstAdmin:
    async with offline_metadata(config) as metadata:
        _require_user(metadata, name)
        made = make_first_admin(name, os.urandom)
        auditing = Auditing(_with_a_file(config), OsFiles(), SystemClock(), Metrics())
        await auditing.start()
        try:
            await auditing.trail.intent(_event(name, INTENT))
            await metadata.submit(StoreScram(name, made.verifiers))
            with contextlib.suppress(RivvenError):  # The change is made, and its intent is recorded.
                await auditing.trail.result(_event(name, SUCCESS))
        except RivvenError as error:
            raise StartFailed(
                f"the password was not changed: {error}", "mend that and try again", ExitCode.STORAGE
            ) from None
        finally:
            await auditing.trail.close()
    return made


def _require_user(metadata: MetadataService, name: str) -> None:
    if metadata.image.scram_credentials(name):
        return
    known = sorted(metadata.image.scram_users())
    names = ", ".join(known[:NAMES_SHOWN_MAX]) + (", ..." if len(known) > NAMES_SHOWN_MAX else "")
    hint = f"there are: {names}" if known else "make the first one with: rivven server init"
    raise StartFailed(
        f"the data directory has no user {name!r}; those of auth.users_file are changed there",
        hint,
        ExitCode.NO_CREDENTIALS,
    )


def _with_a_file(config: Config) -> Config:
    """The configuration with only the audit file as output, because topics cannot be written offline."""
    audit = config.audit
    if not audit.enabled:
        return config
    files = [output for output in audit.outputs if output.type == "file"]
    if not files:
        raise StartFailed(
            "this change has to be recorded, and audit.output has no file",
            "add `- type: file` there for as long as this takes",
            ExitCode.CONFIG,
        )
    return config.model_copy(update={"audit": audit.model_copy(update={"output": files})})


def _event(name: str, result: str) -> AuditEvent:
    details: dict[str, Fact] = {"offline": True, "system_user": _system_user()}
    return AuditEvent("user_change", "reset-password", f"user:{name}", result, details=details)


def _system_user() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError):  # a container's user need not have a name
        return str(os.getuid())
