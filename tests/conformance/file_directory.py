"""Login plug-ins whose directory is a folder that the test writes. The broker imports this file's copy."""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from pathlib import Path

from rivven.plugins import Authenticated, Deferred, Identity, PluginSettings, Principal, Refused

ENTRY_POINTS = """
[rivven.password_providers]
folder = file_directory:Provider
[rivven.authenticators]
FOLDER = file_directory:Mechanism
"""
HERE = Path(__file__).parent


class Folder:
    """The test's side. Each user's password is the name with `-secret`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        info = path / "file_directory-1.dist-info"
        info.mkdir(parents=True)
        (info / "METADATA").write_text("Metadata-Version: 2.1\nName: file-directory\nVersion: 1\n")
        (info / "entry_points.txt").write_text(ENTRY_POINTS)
        shutil.copy(__file__, path)
        (path / "asked").touch()
        (path / "looked-up").touch()
        self.installation = f"import sys; sys.path.insert(0, {str(path)!r})"
        self.section = {"name": "folder", "settings": {"path": str(path)}, "timeout_secs": 60}
        self._users: dict[str, list[str] | None] = {}
        self.set()

    def set(self, **groups_by_user: list[str] | None) -> None:
        """None disables a user."""
        self._users |= groups_by_user
        (self.path / "new").write_text(json.dumps(self._users))
        (self.path / "new").replace(self.path / "users")

    def delete(self, name: str) -> None:
        del self._users[name]
        self.set()

    def count_lookups(self, name: str) -> int:
        """Those in an outage count too, and so does the one in each login."""
        return (self.path / "looked-up").read_text().splitlines().count(name)

    def asked(self) -> list[str]:
        """The names whose passwords the plug-ins have seen."""
        return (self.path / "asked").read_text().splitlines()


def wait_while_hung(path: Path, name: str) -> None:
    with (path / "asked").open("a") as asked:
        asked.write(f"{name}\n")
    while (path / "hung").exists():
        time.sleep(0.05)


class Provider:
    class Settings(PluginSettings):
        path: Path
        lookup_problem: str = ""

    def __init__(self, settings: Settings) -> None:
        self._path = settings.path
        self.lookup_problem = settings.lookup_problem

    def check_password(self, name, password):
        wait_while_hung(self._path, name)
        answer = self.look_up(name.lower())
        return answer if password == f"{name.lower()}-secret" else Refused("not the password")

    def look_up(self, name):
        with (self._path / "looked-up").open("a") as looked_up:
            looked_up.write(f"{name}\n")
        if (self._path / "down").exists():
            raise ConnectionError("the directory is down")
        groups = json.loads((self._path / "users").read_text()).get(name)
        if groups is None:
            return Refused("unknown or disabled", password_was_tried=False)
        return Identity(name, groups)


class Mechanism:
    """Believes a token such as `ann staff`. `local NAME` asks the broker, `raise` raises, `hang` hangs."""

    def __init__(self, context, credentials, entropy) -> None:
        self._credentials = credentials

    def step(self, token, now_ms):
        name, *groups = token.decode().split()
        if name == "raise":
            raise ValueError(token)
        if name == "local":
            return self._credentials.identity(groups[0])

        async def outcome():
            if name == "hang":
                await asyncio.to_thread(wait_while_hung, HERE, name)
            return Authenticated(Principal("User", name), groups=tuple(groups))

        return Deferred(outcome)
