"""The operator of the guides and runbooks about encryption keys."""

from __future__ import annotations

import json
from pathlib import Path

from tests.dev.runbook import Operator, blocks
from tests.shipped.on_disk import holding

DOCS = Path(__file__).parents[2] / "docs"
GUIDE, RUNBOOKS = DOCS / "secure/encryption.md", DOCS / "secure/encryption-runbooks.md"
TLS_FIRST = "Runbook: the first authority and certificates"
MARKER = "Canary-4711-on-disk"


class KeyOperator(Operator):
    """An operator whose broker is the one of docs/secure/tls.md, with and without encryption."""

    def prepares(self, certified: Operator) -> None:
        """Certificates and configuration, as docs/secure/tls.md has them; the broker is not started."""
        self.goes_on_from(certified)
        tls = blocks(DOCS / "secure/tls.md", TLS_FIRST)
        self.saves("/etc/rivven/rivven.yaml", next(text for language, text in tls if language == "yaml"))
        self.saves("admin.properties", next(text for language, text in tls if language == "properties"))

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
        return self.types(f"rivven --command-config admin.properties {command}", code=code)

    def topics(self) -> dict[str, dict[str, object]]:
        return {load["topic"]: load for load in json.loads(self.asks("keys list --topics -o json"))}

    def client_settings(self) -> dict[str, str]:
        """The administrator's file, for librdkafka."""
        lines = (self.directory / "admin.properties").read_text().splitlines()
        settings = dict(line.split("=", 1) for line in lines if line and not line.startswith(("#", "admin.")))
        files = {name: str(self.directory / path) for name, path in settings.items() if "location" in name}
        return settings | files

    def files_with(self, text: str) -> list[str]:
        """Files of the data directory that hold it."""
        return holding(self.data, text.encode())
