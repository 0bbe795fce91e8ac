"""A configuration with OAUTHBEARER, and an issuer for it."""

from __future__ import annotations

from typing import Any

LISTENER = {"name": "main", "bind": "127.0.0.1:9093", "protocol": "sasl_ssl", "sasl": ["OAUTHBEARER"]}
BASE: dict[str, Any] = {
    "listeners": [LISTENER],
    "server": {"tls": {"cert_path": "server.crt", "key_path": "server.key"}},
}
ISSUER = {"issuer": "https://a.example", "audiences": ["rivven"]}
