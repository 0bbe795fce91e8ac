"""The option --backup: where a backup goes, and the settings that send it there."""

from __future__ import annotations

import configparser
import re
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import click
from msgspec import structs
from pydantic import ValidationError

from rivven.config.storage import RemoteConfig
from rivven.config.validation_messages import from_pydantic
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.setup.job import Backup
from rivven_cli.setup.node_files import ETC, FURTHER_KEYRINGS, KEYRING
from rivven_client.profile import read_text

_HIDDEN_FROM_SERVICE = ("/home", "/root", "/run/user", "/tmp", "/var/tmp", "/dev")  # noqa: S108
_OF_THE_SERVICE = (ETC, Path("/var/lib/rivven"), KEYRING.parent)
_CREDENTIAL_FILES = {"access_key_id": "backup/access-key-id", "secret_access_key": "backup/secret-access-key"}


def parse_backup(target: str, credentials: Path | None, *, same_disk: bool) -> Backup:
    """Raises UsageError and CommandFailed."""
    if target == "off":
        backup = Backup()
    elif target.startswith("s3://"):
        backup = _parse_bucket(target)
    elif target.startswith("/"):
        backup = Backup(folder=_parse_folder(target), same_disk=same_disk)
    else:
        raise click.UsageError("--backup takes an absolute path, s3://BUCKET/PREFIX, or off.")
    if same_disk and backup.folder is None:
        raise click.UsageError("--same-disk can only be used with a backup to a folder.")
    if credentials is None:
        return backup
    if backup.bucket is None:
        raise click.UsageError("--backup-credentials can only be used with a backup to a bucket.")
    return structs.replace(backup, credentials=_read_credentials(credentials))


def is_plain_path(path: Path) -> bool:
    return bool(re.fullmatch(r"(/[A-Za-z0-9._-]+)+", str(path))) and ".." not in path.parts


def _parse_folder(target: str) -> str:
    folder = Path(target)
    if not is_plain_path(folder):
        raise click.UsageError(f"--backup: {target!r} is not a plain path of letters, digits and . _ -")
    if any(map(folder.is_relative_to, _HIDDEN_FROM_SERVICE)):
        raise click.UsageError(f"--backup: the unit hides {folder} from the service; use a path in /mnt.")
    if any(folder.is_relative_to(own) or own.is_relative_to(folder) for own in _OF_THE_SERVICE):
        raise click.UsageError(f"--backup: {folder} must be apart from the node's own directories.")
    return str(folder)


def _parse_bucket(target: str) -> Backup:
    try:
        url = urlsplit(target)
        pairs = parse_qsl(url.query, keep_blank_values=True)
        query = dict(pairs)
        if query.keys() - {"region", "endpoint"} or len(query) < len(pairs) or url.fragment:
            raise click.UsageError("--backup: after the prefix, give only ?region=NAME&endpoint=URL.")
        remote = RemoteConfig(
            bucket=url.netloc,
            prefix=url.path.removeprefix("/"),
            region=query.get("region"),
            endpoint_url=query.get("endpoint"),
        )
    except ValidationError as error:
        raise click.UsageError(f"--backup: {from_pydantic(error.errors()[0])}.") from None
    except ValueError:
        raise click.UsageError("--backup: the address is not s3://BUCKET/PREFIX.") from None
    return Backup(
        bucket=remote.bucket, prefix=remote.prefix, region=remote.region, endpoint=remote.endpoint_url
    )


def _read_credentials(path: Path) -> tuple[str, str]:
    """Reads the section `default`, or the only one. No error repeats a line of the file."""
    hint = "it needs a section [default] with aws_access_key_id and aws_secret_access_key"
    parser = configparser.ConfigParser(interpolation=None)
    try:
        parser.read_string(read_text(path))
        section = parser[parser.sections()[0] if len(parser.sections()) == 1 else "default"]
    except configparser.Error, KeyError:
        raise CommandFailed(f"{path} is not a file of AWS credentials", hint, Exit.CONFIG) from None
    key_id, secret = section.get("aws_access_key_id"), section.get("aws_secret_access_key")
    if not key_id or not secret:
        raise CommandFailed(f"{path} lacks an access key", hint, Exit.CONFIG)
    if section.get("aws_session_token"):
        raise CommandFailed(f"{path} has temporary credentials", "give a lasting access key", Exit.CONFIG)
    return key_id, secret


def refuse_folder_for_several(backup: Backup | None, machines: int) -> None:
    if backup is not None and backup.folder is not None and machines > 1:
        hint = "use a bucket: --backup s3://BUCKET/PREFIX"
        raise CommandFailed("nodes on several machines cannot back up to a folder", hint, Exit.REFUSED)


def is_same_place(backup: Backup, remote: RemoteConfig) -> bool:
    if backup.folder is not None:
        return remote.folder == Path(backup.folder)
    return (remote.bucket, remote.prefix) == (backup.bucket, backup.prefix)


def backup_settings(backup: Backup, remote: RemoteConfig | None, etc: Path) -> dict[str, Any]:
    """Returns the settings for a node that has `remote` now, and its files in `etc`.

    Turning the backup off keeps the place, which may have the only copy of old segments.
    """
    if not backup.is_on:
        return {} if remote is None else {"storage.remote.backup": False}
    settings: dict[str, Any] = {"folder": backup.folder, "bucket": backup.bucket}
    if remote is None or not is_same_place(backup, remote):
        settings["prefix"] = backup.prefix or None
    if backup.region is not None:
        settings["region"] = backup.region
    if backup.endpoint is not None:
        settings["endpoint_url"] = backup.endpoint
    if backup.credentials is not None:
        settings |= {key: f"file:{etc / name}" for key, name in _CREDENTIAL_FILES.items()}
    return {f"storage.remote.{key}": value for key, value in (settings | {"backup": True}).items()}


def backup_files(backup: Backup) -> dict[str, bytes]:
    """Returns the files that `backup_settings` names."""
    if backup.credentials is None:
        return {}
    names = _CREDENTIAL_FILES.values()
    return {name: f"{text}\n".encode() for name, text in zip(names, backup.credentials, strict=True)}


def describe_what_to_keep(profiles: Path) -> str:
    return (
        f"The backup has no keys and no configuration. Keep copies of each node's {ETC} and {KEYRING}"
        f" elsewhere, apart from the backup, and a copy of {profiles.parent}."
        f" With several processes, also keep {FURTHER_KEYRINGS}."
    )
