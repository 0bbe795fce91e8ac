"""Somebody who has cloned the project and types what the README and the first start say.

Driver of a shell in the directory of a development server. The one thing it changes in what it is given is
the port, because tests do not own 9092: it comes from the client file the server wrote.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.dev.forking import forking_rivven
from tests.dev.transcript import is_transcript, run_transcript
from tests.shipped.dev import DevBroker

COMMAND_SECONDS_MAX = 90.0  # a Java tool on a busy machine
DOCUMENTED_ADDRESS = "localhost:9092"
BIN = Path(sys.executable).parent


class Stranger:
    """A working directory with `.venv` and `data`, and a broker that runs."""

    def __init__(self, broker: DevBroker) -> None:
        self.broker = broker
        self.directory = broker.directory
        (self.directory / ".venv").symlink_to(BIN.parent)

    @property
    def profile(self) -> dict[str, str]:
        return self.broker.client_settings()

    def types(self, script: str, *, path: Path | None = None) -> str:
        """Run shell lines as they stand, `rivven` being on the path; fails with everything printed.

        The output that a `console` block shows is compared too, by the rules of `transcript.py`.
        """
        if is_transcript(script):
            return run_transcript(script, lambda commands: self.types(commands, path=path))
        done = self.tries(script, path=path)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def types_with_curl(self, script: str) -> str:
        """As `types`, for lines that call the Admin API's port with curl."""
        if shutil.which("curl") is None:
            pytest.skip("curl is not installed")
        port = str(self.broker.ready["admin"]).rpartition(":")[2]
        return self.types(script.replace("localhost:9094", f"localhost:{port}"))

    def tries(self, script: str, *, path: Path | None = None) -> subprocess.CompletedProcess[str]:
        """As `types`, whatever comes of it."""
        with forking_rivven() as first:
            places = [str(place) for place in (path, *first, BIN) if place is not None]
            return subprocess.run(
                ["sh", "-ec", script.replace(DOCUMENTED_ADDRESS, self.profile["bootstrap.servers"])],
                cwd=self.directory,
                env=self.broker.environment | {"PATH": os.pathsep.join([*places, os.environ["PATH"]])},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                check=False,
                timeout=COMMAND_SECONDS_MAX,
            )

    def saves(self, name: str, content: str) -> Path:
        """Save a snippet as a file in the directory."""
        path = self.directory / name
        path.write_text(content)
        return path
