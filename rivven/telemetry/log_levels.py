"""The log levels of this process, which an operator may change while it runs."""

from __future__ import annotations

import asyncio
import logging
from typing import NamedTuple

ROOT = "root"
LOGGERS = {
    ROOT: "every logger without a level of its own",
    "rivven": "the broker without its libraries",
    "rivven.api": "failed Kafka requests",
    "rivven.api.groups": "members that join and leave",
    "rivven.app": "start and stop",
    "rivven.audit": "the audit trail's outputs",
    "rivven.auth": "logins",
    "rivven.authorization": "ACLs and roles",
    "rivven.bridges": "bridges",
    "rivven.cluster": "nodes and the controller",
    "rivven.coordinator": "groups and transactions",
    "rivven.erasure": "orders to erase records",
    "rivven.expiry": "certificates, tokens and keys that end",
    "rivven.files": "watched files",
    "rivven.health": "health checks that fail",
    "rivven.http": "the Admin API and the console",
    "rivven.keys": "encryption at rest",
    "rivven.keys.kms": "AWS KMS",
    "rivven.keys.vault": "Vault",
    "rivven.log": "partitions on disk",
    "rivven.machine": "the metadata log",
    "rivven.oidc": "identity providers",
    "rivven.peers": "connections between nodes",
    "rivven.policies": "Cedar policies",
    "rivven.processes": "several processes on a machine",
    "rivven.quotas": "tenants' usage",
    "rivven.regions": "data residency",
    "rivven.remote": "the bucket",
    "rivven.replication": "leaders and followers",
    "rivven.requests": "at debug, Kafka requests but Produce and Fetch",
    "rivven.rules": "data rules",
    "rivven.server": "clients' connections",
    "rivven.sessions": "revoked sessions",
    "rivven.shadow": "the shadow policy",
    "rivven.tasks": "failed background tasks",
    "rivven.tls": "certificates",
}
"""The loggers that can be changed. They are listed, because most exist only once their feature is used."""

LIBRARY_LEVEL_MIN = logging.INFO
"""The lowest log level for libraries. Below it, they log whole requests with credentials and keys."""

_log = logging.getLogger("rivven.app")


class _Temporary(NamedTuple):
    level: int
    ends: float
    timer: asyncio.TimerHandle


class LogLevels:
    """The log levels that are changed at run time. Not thread-safe.

    A logger has its temporary level, else its permanent one, else its parent's.
    """

    def __init__(self) -> None:
        self.configured = logging.INFO
        self._lasting = {ROOT: self.configured}
        self._temporary: dict[str, _Temporary] = {}

    def configure(self, level: int) -> None:
        """Forgets all changes, and gives the root logger this level."""
        for temporary in self._temporary.values():
            temporary.timer.cancel()
        self.configured, self._lasting, self._temporary = level, {ROOT: level}, {}
        self._apply()

    def change(self, name: str, level: int | None, seconds: float | None = None) -> None:
        """Sets the level of one of `LOGGERS`, for `seconds` or for good. None removes the logger's level."""
        if temporary := self._temporary.pop(name, None):
            temporary.timer.cancel()
        if level is None:
            self._lasting.pop(name, None)
        elif seconds is None:
            self._lasting[name] = level
        else:
            loop = asyncio.get_running_loop()
            timer = loop.call_later(seconds, self._fall_back, name)
            self._temporary[name] = _Temporary(level, loop.time() + seconds, timer)
        self._apply()

    def level(self, name: str) -> int:
        return self._explicit_level(self._inherited_from(name)) or self.configured

    def seconds_left(self, name: str) -> float | None:
        """The time until the logger's level falls back, or None if it lasts."""
        temporary = self._temporary.get(self._inherited_from(name))
        return None if temporary is None else temporary.ends - asyncio.get_running_loop().time()

    def _explicit_level(self, name: str) -> int:
        temporary = self._temporary.get(name)
        return temporary.level if temporary else self._lasting.get(name, logging.NOTSET)

    def _inherited_from(self, name: str) -> str:
        while name and not self._explicit_level(name):
            name = name.rpartition(".")[0]
        return name or ROOT

    def _fall_back(self, name: str) -> None:
        del self._temporary[name]
        self._apply()
        _log.info("the log level of %s has fallen back to %s", name, level_name(self.level(name)))

    def _apply(self) -> None:
        # Python's root logger is also the libraries' parent, so a lower level goes to our packages alone.
        root = self.level(ROOT)
        ours = root if root < LIBRARY_LEVEL_MIN else logging.NOTSET
        levels = {name: self._explicit_level(name) for name in LOGGERS}
        levels |= {
            ROOT: max(root, LIBRARY_LEVEL_MIN),
            "rivven": levels["rivven"] or ours,
            "rivven_client": ours,
        }
        for name, level in levels.items():
            if (logger := logging.getLogger(name)).level != level:
                logger.setLevel(level)


LEVELS = LogLevels()
"""The process's only `LogLevels`. It is global, as Python's loggers are."""


def level_name(level: int) -> str:
    return logging.getLevelName(max(level, logging.DEBUG)).lower()  # Kafka's TRACE logs no more than debug.


def is_rivven_record(record: logging.LogRecord) -> bool:
    """Whether Rivven wrote the record, and not a library or an extension."""
    return str(record.name).partition(".")[0] in ("rivven", "rivven_client")
