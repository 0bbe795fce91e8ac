"""Lists and rotates the key encryption keys (KEKs), and wraps all keys again under the newest.

The provider and the key store are called on threads. Only `shredding` destroys a KEK.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Container, Mapping, Sequence
from typing import Final
from uuid import UUID

from rivven.keys.bootstrap import MetadataKey
from rivven.keys.observed_provider import ObservedProvider
from rivven.keys.operations import Rotated
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.topic_keys import RewrapReport, TopicKeys
from rivven_keys.provider import BuiltInProvider, KekInfo, KeyGone, KeyProviderError, KeyRefused

DAY_MS: Final = 86_400_000

_log = logging.getLogger("rivven.keys")


class Keks:
    """Manages the KEKs that wrap the topic keys and the metadata key. Use it only on the event loop."""

    def __init__(
        self,
        provider: BuiltInProvider,
        topic_keys: TopicKeys,
        metadata_key: MetadataKey,
        files: ErasureFiles,
    ) -> None:
        self.provider = provider
        self._topic_keys = topic_keys
        self._metadata_key = metadata_key
        self._files = files

    @property
    def metadata_kek(self) -> str:
        """The KEK that wraps the metadata key."""
        return self._metadata_key.kek_id

    def names(self) -> list[str]:
        """The key names in use. They always include "", the configured default."""
        return list(dict.fromkeys(["", *(topic.key_name for topic in self._topic_keys.stored().values())]))

    def kek_ids(self, besides: UUID | None = None) -> set[str]:
        """The KEKs that currently wrap a key, optionally ignoring the keys of one topic."""
        return self._topic_keys.kek_ids(besides)

    async def described(self, names: Sequence[str] | None = None) -> dict[str, list[KekInfo]]:
        """Returns the provider's KEKs by key name; none for an unknown name. Raises KeyProviderError."""
        found = {}
        for name in self.names() if names is None else names:
            try:
                found[name] = await asyncio.to_thread(self.provider.describe, name)
            except KeyGone:
                found[name] = []
        return found

    async def shown(self) -> dict[str, list[KekInfo]]:
        """Returns the KEKs to display, by key name. Unlike `described`, it includes key names that no topic
        uses any more, and falls back to a name's current KEK if the provider refuses to list its KEKs.

        Raises KeyProviderError.
        """
        found: dict[str, list[KekInfo]] = {}
        remembered = await asyncio.to_thread(self._files.keks)
        for name in dict.fromkeys((*self.names(), *remembered.values())):
            try:
                found |= await self.described([name])
            except KeyRefused:
                try:
                    current = await asyncio.to_thread(self.provider.current_id, name)
                except KeyRefused:
                    if not name:
                        raise
                    continue  # A key name whose access was withdrawn must not hide the others.
                found[name] = [KekInfo(current, None, "enabled", True)]
        return found

    async def described_singly(self) -> tuple[dict[str, list[KekInfo]], list[Exception]]:
        """Ask the provider for the KEKs of each key name. Errors are returned per name, so that one failure
        does not block the rotation of other names.
        """
        found: dict[str, list[KekInfo]] = {}
        problems: list[Exception] = []
        for name in self.names():
            try:
                found |= await self.described([name])
            except KeyProviderError as error:
                problems.append(error)
        return found, problems

    async def known(self, described: Mapping[str, Sequence[KekInfo]]) -> dict[str, str]:
        """Add the `described` KEKs to the key store's history of KEKs. Returns the key name of each KEK that
        was used and is not destroyed, by its id.
        """
        found = {
            info.key_id: name
            for name, infos in described.items()
            for info in infos
            if info.state != "destroyed"
        }
        return await asyncio.to_thread(self._files.remember_keks, found) | found  # The history may drop some.

    async def check_keyring(self, *, changes: bool) -> None:
        """Raises KeyProviderError if the provider is a keyring whose passphrase has been replaced, or, for an
        operation that `changes` KEKs, one that cannot be written.
        """
        if isinstance(self.provider, ObservedProvider) and (keyring := self.provider.keyring) is not None:
            await asyncio.to_thread(keyring.check_changeable if changes else keyring.check_passphrase)

    async def rotate(self, name: str) -> Rotated:
        """Create a KEK for a name and use it at once. The name may be new if the provider supports that.

        Raises KeyProviderError.
        """
        try:
            previous = await asyncio.to_thread(self.provider.current_id, name)
            await asyncio.to_thread(self._files.remember_keks, {previous: name})
        except KeyGone:
            previous = ""
        made = await asyncio.to_thread(self.provider.rotate, name)
        await asyncio.to_thread(self._files.remember_keks, {made: name})
        stored = self._topic_keys.stored().values()
        older = sum(
            len(topic.key_ids) for topic in stored if topic.key_name == name and topic.wrapped.key_id != made
        )
        _log.info("key %s: new KEK %s instead of %s", name or "(default)", made, previous or "none")
        return Rotated(name, made, previous, older)

    async def rewrap(self, only: Container[str] | None = None) -> None:
        """Wraps every key under the newest KEK of its key name. Raises KeyProviderError if any key fails.

        `only` holds key names and KEK ids. Topics that use none of them are skipped.
        """
        report = await self.rewrap_all(only)
        if report.failed:
            raise KeyProviderError(report.failed[0])

    async def rewrap_all(self, only: Container[str] | None = None) -> RewrapReport:
        """Like `rewrap`, but lists failures in the report. Raises KeyProviderError if it cannot start."""
        left = {topic.wrapped.key_id: topic.key_name for topic in self._topic_keys.stored().values()}
        await asyncio.to_thread(self._files.remember_keks, {**left, self.metadata_kek: ""})
        return await self._topic_keys.rewrap(only=only)

    def behind(self, described: Mapping[str, Sequence[KekInfo]]) -> bool:
        """Whether any key is wrapped by a KEK that is not the current one of its name."""
        current = {name: info.key_id for name, infos in described.items() for info in infos if info.current}
        used = [("", self.metadata_kek)]
        used += [(topic.key_name, topic.wrapped.key_id) for topic in self._topic_keys.stored().values()]
        return any(kek != current.get(name, kek) for name, kek in used)

    def unavailable(self, only: Container[str] | None = None) -> dict[UUID, str]:
        """Topics whose keys are unavailable, with the reasons. Their KEKs must not be destroyed."""
        return self._topic_keys.waiting(only)

    def topics_under(self, name: str) -> list[UUID]:
        """Returns the topics whose keys are, or will be, wrapped under the key name `name`."""
        return self._topic_keys.under(name)

    async def forget(self, topic_id: UUID) -> None:
        """Remove a topic's keys, durably. Raises KeyProviderError."""
        await self._topic_keys.forget(topic_id)


def due(
    described: Mapping[str, Sequence[KekInfo]], days: int, now_ms: int, ages: Mapping[int, int] | None = None
) -> list[str]:
    """The key names whose current KEK is at least `days` old. A KEK whose age the provider does not know is
    never due.

    `ages` maps a creation time that a wrong clock may have written to the age that is used instead.
    """
    return [
        name
        for name, infos in described.items()
        for info in infos
        if info.current
        and info.created_ms is not None
        and (ages or {}).get(info.created_ms, now_ms - info.created_ms) >= days * DAY_MS
    ]
