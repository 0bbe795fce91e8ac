"""The shipped command with a client file that also names the Admin API."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from tests.shipped.broker import RIVVEN
from tests.shipped.command import execute
from tests.shipped.connection import Connection


class Cli:
    """The command with the client file of one user."""

    def __init__(self, connection: Connection, admin_url: str, directory: Path) -> None:
        directory.mkdir()
        self.file = connection.librdkafka_file(directory / "client.properties")
        with self.file.open("a") as more:
            more.write(f"admin.url={admin_url}\n")

    def __call__(self, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        return execute([RIVVEN, "--command-config", self.file, *arguments], env={**os.environ, **environment})

    def json(self, *arguments: str) -> Any:
        done = self(*arguments, "-o", "json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def completes(self, *words: str) -> set[str]:
        """What bash would offer for the last word."""
        line = f"rivven --command-config {self.file} {' '.join(words)}"
        done = self(_RIVVEN_COMPLETE="bash_complete", COMP_WORDS=line, COMP_CWORD=str(line.count(" ")))
        assert done.stderr == ""
        return {line.partition(",")[2] for line in done.stdout.splitlines() if line}
