"""The systemd service on this machine, as `install.sh` has installed it."""

from __future__ import annotations

import os
import pwd
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rivven_cli.data_directory import UNIT_DATA
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.setup.node_files import ETC, USER

_AS_SERVICE = ("setpriv", "--reuid", USER, "--regid", USER, "--init-groups")


class Service:
    """Its paths and its programs. The methods raise CommandFailed and OSError."""

    etc = ETC
    data_dir = UNIT_DATA
    unit = Path("/etc/systemd/system/rivven.service")
    scratch = Path("/run")
    """Where temporary copies of secrets go. It is in memory, and unlike root's TMPDIR open to the service."""

    def state(self) -> str:
        """Returns systemd's word, such as active, inactive or failed."""
        return self._run(["systemctl", "is-active", "rivven"], capture=True).stdout.strip()

    def control(self, *words: str) -> None:
        """Runs `systemctl` on the service."""
        command = ["systemctl", *words] if words == ("daemon-reload",) else ["systemctl", *words, "rivven"]
        if self._run(command).returncode:
            raise CommandFailed(
                f"`{' '.join(command)}` failed", "see `journalctl -u rivven`, and run this again"
            )

    def command(self) -> str:
        """Returns the path of the service's own `rivven`."""
        started = re.search(r"^ExecStart=(\S+) server\b", self.unit.read_text(), re.MULTILINE)
        if started is None:
            raise CommandFailed(f"{self.unit} does not run `rivven server`", "", Exit.CONFIG)
        return started[1]

    def rivven(
        self, *words: str | Path, as_root: bool = False, capture: bool = False, with_variables: bool = False
    ) -> str:
        """Runs the service's own `rivven`. Returns its output if that is captured."""
        command = [self.command(), *map(str, words)]
        env = {"PATH": os.environ.get("PATH", os.defpath)}
        if with_variables:  # Ours must not override the file, and root's home is closed to the service.
            env = {name: value for name, value in os.environ.items() if not name.startswith("RIVVEN_")}
            env["HOME"] = pwd.getpwnam(USER).pw_dir
        if not as_root:
            command = [*_AS_SERVICE, *command]
        done = self._run(command, capture=capture, env=env)
        if done.returncode:
            hint = "fix the error above, and run install.sh again"
            raise CommandFailed(f"`rivven {words[0]} {words[1]}` failed", hint, done.returncode)
        return done.stdout if capture else ""

    def can_prepare(self, folder: Path) -> bool:
        """Whether the service's user owns the folder, or can create it. That user looks, as root may not."""
        script = 'if [ -e "$1" ]; then [ -O "$1" ]; else [ -w "$2" ]; fi'
        command = [*_AS_SERVICE, "sh", "-c", script, "sh", str(folder), str(folder.parent)]
        return self._run(command, env={"PATH": os.environ.get("PATH", os.defpath)}).returncode == 0

    @contextmanager
    def as_owner_of_etc(self) -> Iterator[None]:
        """Gives up root's rights meanwhile, because whoever owns the configuration chooses its paths."""
        owner, group, groups = self.etc.stat(), os.getegid(), os.getgroups()
        if owner.st_uid == os.geteuid():
            yield
            return
        try:
            os.setgroups([])
            os.setegid(owner.st_gid)
            os.seteuid(owner.st_uid)
            yield
        finally:
            os.seteuid(0)
            os.setegid(group)
            os.setgroups(groups)

    def hand_over(self, directory: Path) -> None:
        """Gives a directory that we have just made, and the files in it, to the service's user."""
        user = pwd.getpwnam(USER)
        for path in (*directory.iterdir(), directory):
            os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)

    def _run(
        self, command: list[str], *, capture: bool = False, env: dict[str, str] | None = None
    ) -> subprocess.CompletedProcess[str]:
        output = subprocess.PIPE if capture else None
        return subprocess.run(command, stdout=output, env=env, text=True, check=False)  # noqa: S603
