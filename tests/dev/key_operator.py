"""The operator of the guides and runbooks about security and encryption keys."""

from __future__ import annotations

import json
import os
from pathlib import Path

from tests.dev.forking import forking_rivven
from tests.dev.runbook import Operator, blocks
from tests.dev.transcript import parse_steps, strip_output
from tests.shipped.on_disk import holding

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
GUIDE, RUNBOOKS = DOCS / "secure/encryption.md", DOCS / "secure/encryption-runbooks.md"
AUTHENTICATION = DOCS / "secure/authentication.md"
MARKER = "Canary-4711-on-disk"
BACKUP_PLACES = ("data-backup", "key-backup", "keyring-backup")


def scripts_below(page: Path, heading: str) -> list[str]:
    """The blocks of commands below a heading, with or without their output."""
    return [text for language, text in blocks(page, heading) if language in ("sh", "console")]


def disk_copy_scripts() -> tuple[str, str]:
    """The backup guide's commands that copy an encrypted broker's disks, and those that restore them."""
    [back_up] = scripts_below(DOCS / "operate/backup.md", "Copy an encrypted broker's disks")
    [put_back] = scripts_below(DOCS / "operate/backup.md", "Restore an encrypted broker's disks")
    return back_up, strip_output(put_back)


class KeyOperator(Operator):
    """An operator whose broker has the sample configuration, with and without encryption."""

    def prepares(self) -> None:
        """Certificates, the sample, its first user and a profile. The broker is not started."""
        self.environment["XDG_CONFIG_HOME"] = str(self.directory / "config")
        # With one partition, the first record that is read is the first that was written.
        self.environment["RIVVEN_BROKER__NUM_PARTITIONS"] = "1"
        for place in BACKUP_PLACES:
            (self.directory / "mounts" / place).mkdir(parents=True)
        self.asks("tls init-ca --cn 'Example CA'")
        self.asks("tls issue --cn broker.example.com --out /etc/rivven/tls --name server")
        self.saves("/etc/rivven/rivven.yaml", (ROOT / "config/production.yaml").read_text())
        [first_user] = scripts_below(AUTHENTICATION, "Create the first user")
        password = self.types(first_user).partition("password: ")[2].split()[0]
        self.saves("admin.password", password).chmod(0o600)
        [connect] = scripts_below(AUTHENTICATION, "Connect as that user")
        self.types(f"{parse_steps(connect)[0].command} --admin-url https://broker.example.com:9094")

    def adapted(self, text: str) -> str:
        return super().adapted(text).replace(" /mnt/", f" {self.directory}/mounts/")

    def _run_script(self, script: str, code: int = 0) -> str:
        with forking_rivven() as first:
            path = os.pathsep.join([*map(str, first), "$PATH"])
            return super()._run_script(f'PATH="{path}"\n{script}', code)

    def adds(self, settings: str) -> None:
        file = self.etc / "rivven.yaml"
        file.write_text(file.read_text() + self.adapted(settings))

    def starts(self) -> None:
        self.serves("rivven server --config /etc/rivven/rivven.yaml")

    def restarts_and_reads(self) -> None:
        """The end of every runbook: the first record of `customers` is still there."""
        self.stops()
        self.starts()
        assert self.asks("consume customers --from-beginning --count 1") == f"{MARKER}\n"

    def asks(self, command: str, *, code: int = 0) -> str:
        return self.types(f"rivven {command}", code=code)

    def topics(self) -> dict[str, dict[str, object]]:
        return {load["topic"]: load for load in json.loads(self.asks("keys list --topics -o json"))}

    def client_settings(self) -> dict[str, str]:
        """The administrator's settings, for librdkafka."""
        return {
            "bootstrap.servers": f"localhost:{self.port}",
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.directory / "pki/ca.crt"),
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": "admin",
            "sasl.password": (self.directory / "admin.password").read_text(),
        }

    def loses_data_and_keys(self) -> None:
        """What a restore starts from."""
        self.types("rm -rf /var/lib/rivven/data /var/lib/rivven-keys")

    def files_with(self, text: str) -> list[str]:
        """Files of the data directory that hold it."""
        return holding(self.data, text.encode())
