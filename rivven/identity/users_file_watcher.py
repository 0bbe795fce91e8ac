"""Loads the users file at the start, and reloads it when its content changes.

If the file is invalid, for example with a typo or a name that is also in the metadata, the previous users
stay. The log gives the reason, and a metric shows the failure until the file is corrected.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import stat
from collections.abc import Callable
from dataclasses import replace
from hashlib import pbkdf2_hmac
from pathlib import Path

from rivven.config.secrets import SecretReference
from rivven.core.reloadable_file import ReloadableFile, error_reason
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.watched_files import WatchedFiles
from rivven.identity.passwords import GENERATED_ITERATIONS, require_complexity, verifiers_of
from rivven.identity.user_files import UsersFileError, parse_users
from rivven.identity.users import FileUser, UserConflict, Users
from rivven.protocol.scram import ScramVerifier
from rivven.telemetry import Metrics
from rivven_shared.secret_text import password_in

_log = logging.getLogger("rivven.auth")


FILE_BYTES_MAX = 4 << 20
"""The users file's size limit: about 15,000 users, parsed in seconds. Put more users in the metadata.

Limit (Files read while running): users file, in bytes. Refusal: at start: exit code 3; later: the last valid
content stays in force, the log says why. Setting: auth.users_file.
"""


CHECK_BYTES = 2
"""How much of a password's hash is remembered: enough to notice another password, too little to find it."""


class PasswordFiles:
    """Reads the password files that one version of the users file names."""

    def __init__(self, salt_key: bytes = b"") -> None:
        self._salt_key = salt_key
        self.paths: set[Path] = set()
        self.checks: dict[str, bytes] = {}

    def verifiers(self, name: str, path: str) -> tuple[ScramVerifier, ...]:
        """Derive verifiers from a password file. The salt is stable, so sessions survive a reload."""
        self.paths.add(Path(path))
        password = SecretReference(f"file:{path}").reveal(password_in)
        require_complexity(password)
        self.checks[name] = pbkdf2_hmac(
            "sha256", password.encode(), name.encode(), GENERATED_ITERATIONS, CHECK_BYTES
        )
        salt = hmac.digest(self._salt_key, name.encode(), "sha512")
        return verifiers_of(password, lambda size: salt[:size])


def read_users_file(
    file: ReloadableFile, passwords: PasswordFiles | None = None
) -> tuple[bytes, dict[str, FileUser], str | None]:
    """The content of a file, its users, and a warning when other users of the machine can read it.

    Raises UsersFileError. A file that others may write to is refused: they could make themselves users.
    """
    path = file.path
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        content = file.read()
    except (OSError, ValueError) as error:
        raise UsersFileError(f"{path}: {error_reason(error)}") from None
    if mode & stat.S_IWOTH:
        raise UsersFileError(f"{path}: every user of this machine may change the file: chmod o-w {path}")
    open_to_others = f"{path} is open to other users, who can guess at its passwords: chmod o-r {path}"
    passwords = passwords or PasswordFiles()
    users = parse_users(content, str(path), passwords.verifiers)
    for name, check in passwords.checks.items():
        users[name] = replace(users[name], password_check=check)
    return content, users, open_to_others if mode & stat.S_IROTH else None


def users_file(path: Path, metrics: Metrics) -> ReloadableFile:
    """The file that `auth.users_file` names."""
    return ReloadableFile("auth.users_file", path, FILE_BYTES_MAX, "`users: {}`", metrics)


def load_initial_users(
    file: ReloadableFile, passwords: PasswordFiles | None = None
) -> tuple[bytes, dict[str, FileUser], str | None]:
    """Read the users file when the broker starts. Raises StartFailed if the file is invalid or insecure."""
    try:
        return read_users_file(file, passwords)
    except UsersFileError as error:
        raise StartFailed(f"auth.users_file: {error}", "correct the users file", ExitCode.CONFIG) from None


def conflict_failure(path: Path | None, conflict: UserConflict) -> StartFailed:
    return StartFailed(
        f"auth.users_file: {path}: {conflict}",
        "take these users out of the file, or start without it and delete them: rivven user delete",
        ExitCode.CONFIG,
    )


def _are_secrets_partly_replaced(old: FileUser, new: FileUser) -> bool:
    before = set(old.identifying_secrets)
    after = set(new.identifying_secrets)
    return bool(before & after and before - after and after - before)


class UsersFile:
    """Loads the users file and reloads it when it changes. It runs on the event loop."""

    def __init__(self, path: Path, users: Users, metrics: Metrics, salt_key: bytes = b"") -> None:
        self._salt_key = salt_key
        self._file = users_file(path, metrics)
        self._users = users
        self._metrics = metrics
        self._password_files: set[Path] = set()
        """The watched password files. Adding one causes a reload, so a concurrent change is not missed."""
        self._files = WatchedFiles(
            "the users file", lambda: [path, *self._password_files], self._reload, refused=self._file.problems
        )
        self.changed: Callable[[], object] = lambda: None
        """Called after users of the file have changed."""

    def load(self) -> None:
        """Load the users at the start. Raises StartFailed."""
        self._files.mark()
        passwords = PasswordFiles(self._salt_key)
        self._password_files = passwords.paths
        try:
            self._apply_users(*load_initial_users(self._file, passwords))
        except UserConflict as error:
            raise conflict_failure(self._file.path, error) from None
        self._metrics.users_file_reloaded(True)

    async def follow(self) -> None:
        """Watch the file until cancelled."""
        await self._files.run()

    async def poll_once(self) -> bool:
        """Poll the file once and return whether it changed."""
        return await self._files.poll_once()

    async def _reload(self) -> None:
        passwords = PasswordFiles(self._salt_key)
        try:
            self._apply_users(*await asyncio.to_thread(read_users_file, self._file, passwords))
        except (UsersFileError, UserConflict) as error:
            self._file.refused()
            self._metrics.users_file_reloaded(False)
            _log.error("the users file was not reloaded, so its last valid content stays in use: %s", error)
            return
        finally:
            self._password_files = passwords.paths
        self._metrics.users_file_reloaded(True)
        self.changed()

    def _apply_users(self, content: bytes, users: dict[str, FileUser], warning: str | None) -> None:
        before = self._users.file_users()
        self._users.replace_file_users(users)
        for old in before:
            if old.name in users and _are_secrets_partly_replaced(old, users[old.name]):
                _log.warning(
                    "user %s has a new hash beside an old one, so its old password still works", old.name
                )
        self._file.taken(content)
        if warning is not None:
            _log.warning("%s", warning)
        _log.info("%s holds %s users", self._file.path, len(users))
