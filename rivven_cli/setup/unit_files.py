"""Updates the installed systemd unit and the drop-in of `rivven setup`, but never the operator's drop-ins."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

from rivven.core.private_files import write_for_service
from rivven_cli.commands.config import UNIT_FILE, read_bundled_file
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import warn
from rivven_cli.setup.backup_target import is_plain_path
from rivven_cli.setup.node_files import CLUSTER_ID_NAME, CONFIG_NAME
from rivven_cli.setup.service import Service

_DEFAULT_COMMAND = "/opt/rivven/bin/rivven"

_RETIRED_SETTINGS = f"""
[Unit]
Documentation=file:///usr/share/doc/rivven/README.md
[Service]
ExecReload=/bin/kill -HUP $MAINPID
ExecStartPre={_DEFAULT_COMMAND} config check /etc/rivven/rivven.yaml
KillMode=mixed
ProcSubset=pid
ProtectSystem=strict
StateDirectory=rivven
TimeoutStopSec=45
"""
"""The lines that only the units of earlier releases have. Any other unknown line is the operator's."""

_READ_ONLY = ("/usr", "/boot", "/efi", "/etc", "/opt/rivven")
"""What the shipped unit keeps the service from writing to."""

_BACKUP_DROP_IN = """\
# Written by `rivven setup`. With the dash, the service also starts while the folder is missing.
[Service]
ReadWritePaths=-{folder}
"""


class _Setting(NamedTuple):
    section: str
    """systemd ignores a key in the wrong section, or before the first."""
    key: str
    value: str


def update_unit(service: Service) -> str:
    """Installs this version's unit, and returns what was done. Raises CommandFailed and OSError."""
    if not service.unit.exists():
        raise CommandFailed(f"{service.unit} does not exist", "run this on an installed node", Exit.NOT_FOUND)
    installed = service.unit.read_text()
    shipped = read_bundled_file(UNIT_FILE).replace(_DEFAULT_COMMAND, service.command())
    _refuse_to_lose_edits(service, installed, shipped)
    _refuse_two_commands(service, shipped)
    result = f"{service.unit} is up to date."
    if installed != shipped:
        previous = service.unit.with_suffix(".service.previous")
        write_for_service(previous, installed.encode())
        write_for_service(service.unit, shipped.encode(), public=True)
        result = f"The unit is updated, and applies from the next start. The previous one is in {previous}."
    allow_writes_to(_allowed_folder(service), service)
    _warn_without_cluster_id_file(service)
    return result


def allow_writes_to(folder: Path | None, service: Service) -> None:
    """Lets the service write to this backup folder from its next start.

    systemd inspects each path of `ReadWritePaths` at a start, and waits forever for a dead NFS server. So the
    folder is named only if it would otherwise be read-only.
    """
    if folder is not None and not is_plain_path(folder):  # systemd would read a blank, a % or a new line.
        reason = f"the backup's folder {str(folder)!r} is not a plain path of letters, digits and . _ -"
        raise CommandFailed(reason, "mount it at another path, and name that with --backup", Exit.CONFIG)
    drop_in = _backup_drop_in(service)
    if folder is not None and _is_read_only(folder, service):
        drop_in.parent.mkdir(exist_ok=True)
        drop_in.parent.chmod(0o755)
        write_for_service(drop_in, _BACKUP_DROP_IN.format(folder=folder).encode(), public=True)
        warn(
            f"warning: with this unit, the service cannot start while {folder} hangs:"
            " see 'Under systemd' in docs/reference/backup-folder.md"
        )
    else:
        drop_in.unlink(missing_ok=True)
    service.control("daemon-reload")


def _refuse_to_lose_edits(service: Service, installed: str, shipped: str) -> None:
    """An edit may name another data directory, without which the broker would look new."""
    retired = _RETIRED_SETTINGS.replace(_DEFAULT_COMMAND, service.command())
    known = _settings_in(shipped, retired, *_read_drop_ins(service))
    # Only keys are shown, because a value may be a secret.
    edited = {f"{each.key} in {each.section}" for each in _settings_in(installed) if each not in known}
    if edited:
        raise CommandFailed(
            f"{service.unit} has your own values for {', '.join(sorted(edited))}, so nothing was changed",
            "copy those lines and their section headers into a drop-in with `systemctl edit rivven`, and run"
            " this again. If ReadWritePaths names the backup's folder, delete that path instead",
            Exit.REFUSED,
        )


def _refuse_two_commands(service: Service, shipped: str) -> None:
    commands = _service_values("ExecStart", shipped, *_read_drop_ins(service))
    if len(commands) > 1 and commands[-2] != "":
        raise CommandFailed(
            "a drop-in adds a second ExecStart, which systemd refuses, so nothing was changed",
            "put an empty `ExecStart=` before yours with `systemctl edit rivven`, and run this again",
            Exit.REFUSED,
        )


def _warn_without_cluster_id_file(service: Service) -> None:
    """The key is not added, because the configuration is the operator's."""
    config = service.etc / CONFIG_NAME
    if config.exists() and not re.search(rb"(?m)^[^#\n]*\bcluster_id_file\b", config.read_bytes()):
        warn(
            "warning: if the volumes of its data and keys are both missing, this node may start empty:"
            f" after the upgrade, set node.cluster_id_file to {service.etc / CLUSTER_ID_NAME}"
        )


def _is_read_only(folder: Path, service: Service) -> bool:
    protections = _service_values("ProtectSystem", service.unit.read_text(), *_read_drop_ins(service))
    return protections[-1:] == ["strict"] or any(map(folder.is_relative_to, _READ_ONLY))


def _allowed_folder(service: Service) -> Path | None:
    drop_in = _backup_drop_in(service)
    if not drop_in.exists():
        return None
    found = re.search(r"^ReadWritePaths=-(\S+)$", drop_in.read_text(), re.MULTILINE)
    return Path(found[1]) if found else None


def _backup_drop_in(service: Service) -> Path:
    return service.unit.with_suffix(".service.d") / "backup-folder.conf"


def _read_drop_ins(service: Service) -> list[str]:
    return [path.read_text() for path in sorted(service.unit.with_suffix(".service.d").glob("*.conf"))]


def _service_values(key: str, *texts: str) -> list[str]:
    return [each.value for each in _settings_in(*texts) if (each.section, each.key) == ("[Service]", key)]


def _settings_in(*texts: str) -> list[_Setting]:
    settings = []
    for text in texts:
        section = "no section"
        lines = [line.strip() for line in text.splitlines() if not line.lstrip().startswith(("#", ";"))]
        # A backslash continues a value, which must not be shown as a key.
        for line in "\n".join(lines).replace("\\\n", " ").splitlines():
            if line.startswith("["):
                section = line
            elif line:
                key, _, value = line.partition("=")
                settings.append(_Setting(section, key.strip(), value.strip()))
    return settings
