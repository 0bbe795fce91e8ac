"""A listener's TLS material, with a clock and an audit trail that a test controls."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

from rivven.audit.events import AuditEvent
from rivven.config.models import Config
from rivven.core.credential_expiries import ExpiryList
from rivven.core.tasks import Tasks
from rivven.telemetry import Metrics
from rivven.tls.material import TlsMaterial
from rivven.tls.reloadable_section import TlsSection
from tests.shipped.authority import Authority, Issued


class Clock:
    def __init__(self) -> None:
        self.ahead_s = 0.0
        self.stopped_at: float | None = None

    def now_ms(self) -> int:
        return int(((self.stopped_at or time.time()) + self.ahead_s) * 1000)

    def monotonic(self) -> float:
        return time.monotonic()


class Trail:
    """The audit trail, as far as TLS tells it something."""

    def __init__(self) -> None:
        self.events: list[AuditEvent] = []

    def event(self, event: AuditEvent) -> None:
        self.events.append(event)


class World:
    def __init__(self, directory: Path, **admin: object) -> None:
        self.directory = directory
        self.root, self.clients = Authority(), Authority("clients")
        self.write(self.root.issue())
        (directory / "ca.crt").write_bytes(self.clients.pem)
        (directory / "crl.pem").write_bytes(self.clients.crl())
        self.clock, self.metrics, self.trail = Clock(), Metrics(), Trail()
        self.told: list[str] = []
        self.config = Config.model_validate(self.settings(**admin))
        self.expiries = ExpiryList(self.clock, self.metrics, Tasks())
        self.tls = TlsMaterial(self.config, self.clock, self.metrics, self.trail, self.expiries)  # type: ignore[arg-type]
        self.tls.trust_changed.append(self.told.append)

    def settings(self, **admin: object) -> dict[str, Any]:
        pair = {"cert_path": str(self.directory / "leaf.crt"), "key_path": str(self.directory / "leaf.key")}
        client = {"ca_path": str(self.directory / "ca.crt"), "client_auth": "required"}
        return {
            "data_dir": str(self.directory),
            "listeners": [
                {"name": "one", "bind": "127.0.0.1:1", "protocol": "sasl_ssl"},
                {"name": "two", "bind": "127.0.0.1:2", "protocol": "sasl_ssl"},
                {
                    "name": "mtls",
                    "bind": "127.0.0.1:3",
                    "protocol": "ssl",
                    "tls": {**pair, **client, "crl_path": str(self.directory / "crl.pem")},
                },
            ],
            "server": {"tls": pair},
            "admin": {"bind": "127.0.0.1:4", **admin},
        }

    def write(self, leaf: Issued) -> None:
        leaf.write(self.directory, "leaf")

    def section(self, name: str) -> TlsSection:
        section = self.tls.of_listener(
            next(listener for listener in self.config.listeners if listener.name == name)
        )
        assert section is not None
        return section

    def metric(self, name: str) -> dict[tuple[str, ...], float]:
        family = next(family for family in self.metrics.families() if family.name == name)
        return {labels: item.value for labels, item in family.children()}  # type: ignore[union-attr]
