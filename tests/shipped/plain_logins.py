"""A broker for tests that make many librdkafka clients, and are not about their logins.

librdkafka computes SCRAM's rounds anew for each connection, which takes 20 ms even for a generated password.
That is nearly half of the processor time of a test of a worker or a command. With PLAIN the broker computes
them, and remembers a correct password.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account, Connection

MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"]


class PlainLoginBroker(ShippedBroker):
    """Its connections log in by PLAIN over TLS. It offers SCRAM too."""

    def __init__(
        self,
        directory: Path,
        *,
        settings: Mapping[str, object] | None = None,
        extra: Mapping[str, Any] | None = None,
    ) -> None:
        extra = dict(extra or {})
        extra["auth"] = {**extra.get("auth", {}), "mechanism": MECHANISMS}
        super().__init__(directory, settings=settings, extra=extra)

    def connection(self, protocol: str = "sasl_ssl", account: Account | None = None) -> Connection:
        return super().connection(protocol, account).with_mechanism("PLAIN")
