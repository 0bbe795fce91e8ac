"""The shipped command, run in a user's directory with that user's client file."""

from __future__ import annotations

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.shipped.broker import RIVVEN
from tests.shipped.command import execute

COMMAND_SECONDS_MAX = 120
RESPONSE_TIMEOUT = "60s"
"""On a busy machine, librdkafka computes the 600,000 rounds of SCRAM for longer than the default of 15 s."""


@dataclass(frozen=True, slots=True)
class Cli:
    """The command with the client file of one user."""

    properties: Path
    home: Path

    def __call__(self, *arguments: str, text: str | None = None) -> subprocess.CompletedProcess[str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("RIVVEN_")}
        command = [RIVVEN, "--command-config", self.properties, "--timeout", RESPONSE_TIMEOUT, *arguments]
        return execute(command, input=text, timeout=COMMAND_SECONDS_MAX, cwd=self.home, env=environment)

    def ok(self, *arguments: str, text: str | None = None) -> str:
        done = self(*arguments, text=text)
        assert done.returncode == 0, f"{arguments}: {done.returncode} {done.stdout} {done.stderr}"
        return done.stdout

    def json(self, *arguments: str, text: str | None = None) -> Any:
        return json.loads(self.ok(*arguments, "-o", "json", text=text))

    def records(self, *arguments: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.ok("consume", *arguments, "-o", "json").splitlines()]

    def refused(self, code: int, *arguments: str) -> str:
        done = self(*arguments)
        assert done.returncode == code, f"{arguments}: {done.returncode} {done.stdout} {done.stderr}"
        lines = done.stderr.splitlines()
        assert len(lines) <= 2
        assert lines[0].startswith("rivven: ")
        return done.stderr
