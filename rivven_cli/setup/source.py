"""Reads a node's /etc/rivven into memory: from a directory, or from `USER@HOST` through `ssh`."""

from __future__ import annotations

import io
import posixpath
import re
import subprocess
import sys
import tarfile
from pathlib import Path

import click

from rivven.config.load import parse_yaml, validate
from rivven.config.secrets import SecretReference
from rivven_cli.data_directory import translating_config_errors
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.setup.node_files import CONFIG_NAME, ETC, USER
from rivven_shared.secret_text import secret_in

_LOGIN = re.compile(r"(\w[\w.-]*)@[\w.:-]+")
_SUDO_REFUSED = 1


class Source:
    """The files of another node, by their paths in /etc/rivven. Raises CommandFailed and OSError."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.files = _read_files(name)
        where = f"{name}: {CONFIG_NAME}"
        with translating_config_errors():
            self.values = parse_yaml(self.files[CONFIG_NAME], where)
            self.config = validate(self.values, where)

    @property
    def host(self) -> str:
        return self.config.listeners[0].advertised_address.host

    def content_of(self, path: Path | None) -> bytes | None:
        """Returns the file that the node has at this absolute path, if it is among the source's."""
        name = None if path is None else name_in_etc(path)
        return None if name is None else self.files.get(name)

    def cluster_secrets(self) -> list[str]:
        """Returns the secret in use, and during a rotation the accepted one."""
        assert self.config.cluster is not None
        references = (self.config.cluster.secret, self.config.cluster.accepted_secret)
        return [self._reveal(reference) for reference in references if reference is not None]

    def _reveal(self, reference: SecretReference) -> str:
        content = self.content_of(reference.path)
        if content is None:
            hint = f"keep the cluster's secret in a file in {ETC}"
            raise CommandFailed(f"{self.name} lacks the cluster secret {reference}", hint, Exit.CONFIG)
        return secret_in(content.decode(errors="replace"), reference.path)


def name_in_etc(path: Path) -> str | None:
    """Returns a path relative to /etc/rivven, or None if it is elsewhere."""
    path = Path(posixpath.normpath(path))
    return str(path.relative_to(ETC)) if path.is_relative_to(ETC) else None


def _read_files(name: str) -> dict[str, bytes]:
    directory = Path(name)
    if directory.is_dir():
        has_config = CONFIG_NAME in (each.name for each in directory.iterdir())
        files = _read_directory(directory) if has_config else {}
    elif login := _LOGIN.fullmatch(name):
        files = _read_by_ssh(name, is_root=login[1] == "root")
    else:
        raise CommandFailed(f"{name} is neither a directory nor USER@HOST", "check --from", Exit.USAGE)
    if CONFIG_NAME not in files:
        raise CommandFailed(f"{name} has no {CONFIG_NAME}", f"name a node's {ETC}, or a copy", Exit.CONFIG)
    return files


def _read_directory(directory: Path, prefix: str = "") -> dict[str, bytes]:
    files: dict[str, bytes] = {}
    for path in sorted(directory.iterdir()):
        if path.is_dir():
            files |= _read_directory(path, f"{prefix}{path.name}/")
        elif path.is_file():
            files[prefix + path.name] = path.read_bytes()
    return files


def _read_by_ssh(login: str, *, is_root: bool) -> dict[str, bytes]:
    # The service's user can put links there, so root must not follow them.
    as_service = f"setpriv --reuid {USER} --regid {USER} --init-groups"
    command = f"{as_service} tar --ignore-failed-read -chf - -C {ETC} ."
    hint = (
        "it needs root or sudo, and a terminal for a password; or name a copy of that directory with --from"
    )
    try:
        content = _run_by_ssh(login, command) if is_root else _run_with_sudo(login, command)
        with tarfile.open(fileobj=io.BytesIO(content), mode="r:") as archive:
            return _read_archive(archive)
    except (OSError, subprocess.CalledProcessError, tarfile.TarError) as error:
        why = f"ssh ended with {error.returncode}" if hasattr(error, "returncode") else str(error)
        raise CommandFailed(f"{ETC} of {login} cannot be read: {why}", hint, Exit.UNREACHABLE) from None


def _run_with_sudo(login: str, command: str) -> bytes:
    """`ssh -t` would mix sudo's prompt into the output, so the password is asked for here."""
    try:
        return _run_by_ssh(login, f"sudo -n {command}")
    except subprocess.CalledProcessError as error:
        if error.returncode != _SUDO_REFUSED or not sys.stdin.isatty():
            raise
    password = click.prompt(f"Password for sudo of {login}", hide_input=True, err=True)
    return _run_by_ssh(login, f"sudo -S -p '' {command}", f"{password}\n".encode())


def _run_by_ssh(login: str, command: str, stdin: bytes = b"") -> bytes:
    words = ["ssh", login, command]
    return subprocess.run(words, input=stdin, stdout=subprocess.PIPE, check=True).stdout  # noqa: S603


def _read_archive(archive: tarfile.TarFile) -> dict[str, bytes]:
    files = {}
    for entry in archive:
        name = name_in_etc(ETC / entry.name)  # A name must not lead out of the folder that we write.
        if name is not None and (entry.isfile() or entry.islnk()) and (file := archive.extractfile(entry)):
            files[name] = file.read()
    return files
