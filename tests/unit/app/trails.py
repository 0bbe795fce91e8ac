"""The audit trail as a broker composes it from a configuration."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from rivven.app.audit.auditing import Auditing
from rivven.clock import SystemClock
from rivven.config.load import validate
from rivven.config.models import Config
from rivven.keys.key_file import PrivateOsFiles
from rivven.keys.secrets import Secrets
from rivven.log.files import OsFiles
from rivven.telemetry import Metrics

LISTENER = {"name": "main", "bind": "127.0.0.1:9092", "protocol": "sasl_plaintext"}


def config(data: Path, *outputs: dict[str, Any]) -> Config:
    section = {"output": [{"type": "file"}, *outputs]}
    return validate({"listeners": [LISTENER], "data_dir": str(data), "audit": section}, "test")


def made(settings: Config) -> Auditing:
    return Auditing(settings, OsFiles(), SystemClock(), Metrics())


def kept(data: Path) -> Secrets:
    return Secrets(PrivateOsFiles(), str(data), os.urandom)
