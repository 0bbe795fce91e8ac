"""Checks that this broker can honour a topic's encryption settings, before the metadata decides.

Handlers use it after authorising the caller. A broker without keys must not mark a topic as encrypted, and a
key that the provider does not have would take the topic offline later.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from rivven.errors import InvalidConfig

ENABLED, KEY = "encryption.enabled", "encryption.key"


class KeyNames(Protocol):
    """The interface for checking that the key provider has the key that a topic's `encryption.key` names."""

    async def check(self, name: str) -> None:
        """Raises InvalidConfig for an unknown key, and another RivvenError if the provider is down."""
        ...


class EncryptionRule:
    """Validates a topic's encryption settings. `names` is None on a broker without keys."""

    def __init__(self, names: KeyNames | None) -> None:
        self._names = names

    async def check(self, settings: Iterable[tuple[str, str | None]]) -> None:
        """Check a topic's new settings. Raises InvalidConfig, or what `KeyNames.check` raises."""
        for name, text in settings:
            value = (text or "").strip()
            if name == KEY and value:
                if self._names is None:
                    raise InvalidConfig(f"{KEY}: {_NO_KEYS}")
                await self._names.check(value)
            elif name == ENABLED and value.lower() == "true" and self._names is None:
                raise InvalidConfig(f"{ENABLED}: {_NO_KEYS}")


_NO_KEYS = "this broker has no keys; storage.encryption has to be set up first"
