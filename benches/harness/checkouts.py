"""The code that a measured Rivven runs: this checkout, another one, or a commit. All use our packages."""

from __future__ import annotations

import json
import runpy
import shutil
import subprocess
import sys
import zipfile
from dataclasses import dataclass
from pathlib import Path

from benches.harness.report import commit_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.earlier import export, write_program
from tools.native import COMPILED, SOURCE, compile_native

ROOT = Path(__file__).parents[2]


@dataclass(frozen=True, slots=True)
class Candidate:
    """The code of a broker, its event loop and its TLS engine. The broker chooses what is not given."""

    name: str
    checkout: Path
    event_loop: str = ""
    tls_engine: str = ""
    entry: tuple[str, ...] = ("-m", "rivven")

    def program_in(self, directory: Path) -> Path:
        """Write a `rivven` command that runs this code."""
        choices = {"RIVVEN_EVENT_LOOP": self.event_loop, "RIVVEN_SERVER__TLS_ENGINE": self.tls_engine}
        variables = {name: value for name, value in choices.items() if value}
        variables["PYTHONDONTWRITEBYTECODE"] = ""
        return write_program(directory / "program", self.checkout, entry=self.entry, **variables)

    def compile(self) -> None:
        """Build this code's own C module. The one that a checkout has may be from other source."""
        if not compile_native(str(self.checkout / SOURCE), str(self.checkout / COMPILED)):
            raise RuntimeError(f"{self.checkout / SOURCE} could not be compiled")

    def install(self, nodes: list[ShippedBroker]) -> None:
        """Let the nodes run this code. The first is the founder."""
        founder = nodes[0]
        program = self.program_in(founder.directory)
        # This code makes its own data directory, because it may not read ours.
        for made in (founder.data, Path(f"{founder.data}-keys")):
            shutil.rmtree(made, ignore_errors=True)
        command = [
            program,
            "server",
            "init",
            "--config",
            founder.config_path,
            "--admin",
            "admin",
            "-o",
            "json",
        ]
        said = subprocess.check_output(command, cwd=founder.directory, stderr=subprocess.PIPE)
        for node in nodes:
            node.program, node.admin = program, Account("admin", json.loads(said)["password"])


OURS = Candidate("Rivven", ROOT)


def candidate_of(name: str, directory: Path) -> Candidate:
    """A commit is written into the directory. Raises ValueError if the history does not have it."""
    checkout = Path(name).resolve()
    if (checkout / "rivven" / "__main__.py").exists():
        return Candidate("this checkout" if checkout == ROOT else commit_of(checkout), checkout)
    if not export(name, directory):
        raise ValueError(f"{name} is neither a checkout nor a commit")
    if (directory / SOURCE).exists():
        compile_native(str(directory / SOURCE), str(directory / COMPILED))
    if (directory / "native").exists():
        _unpack_wheel(directory)
    return Candidate(name, directory)


def _unpack_wheel(checkout: Path) -> None:
    """Give a commit the wheel of its own `native/`. That is built once, and kept beside our wheels."""
    kept = ROOT / "native/target"
    kept.mkdir(exist_ok=True)
    (checkout / "native/target").symlink_to(kept)
    environment = runpy.run_path(str(checkout / "tools/environment.py"))["Environment"](sys.prefix)
    if wheel := environment.engine_wheel():
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(checkout)
