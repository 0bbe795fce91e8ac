"""Lists and rotates the key encryption keys (KEKs), and wraps all keys again under the newest.

The provider and the key store are called on threads. Only `shredding` destroys a KEK.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final
from uuid import UUID

from rivven.clock import Clock
from rivven.keys.bootstrap import MetadataKey
from rivven.keys.former_keks import (
    FormerKekRecord,
    last_former_provider,
    losses_since_move,
    short_topic_ids,
    uncovered_keks,
)
from rivven.keys.inventory import MISSING, UNKNOWN, KnownKek
from rivven.keys.kek_states import combined_state, reported_state, states_by_unwrapping
from rivven.keys.metered_provider import MeteredProvider
from rivven.keys.operations import KeyOperationRefused, Rotated
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.record import OldKek
from rivven.keys.topic_keys import RewrapReport, TopicKeys
from rivven_keys.provider import KekInfo, KeyGone, KeyProviderError, KeyRefused, key_name_of

DAY_MS: Final = 86_400_000

_log = logging.getLogger("rivven.keys")


class Keks:
    """Manages the KEKs that wrap the topic keys and the metadata key. Use it only on the event loop."""

    def __init__(
        self,
        provider: MeteredProvider,
        topic_keys: TopicKeys,
        metadata_key: MetadataKey,
        files: ErasureFiles,
        clock: Clock,
        topic_ids: Callable[[], Iterable[UUID]] = tuple,
    ) -> None:
        """`topic_ids` returns the cluster's topics, since older copies of the key store may have any."""
        self._clock = clock
        self._topic_ids = topic_ids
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

    async def keks_by_name(self, names: Sequence[str] | None = None) -> dict[str, list[KekInfo]]:
        """Returns the provider's KEKs by key name; none for an unknown name. Raises KeyProviderError."""
        found = {}
        for name in self.names() if names is None else names:
            try:
                found[name] = await asyncio.to_thread(self.provider.describe, name)
            except KeyGone:
                found[name] = []
        return found

    def _in_use(self) -> dict[str, str]:
        """The key name of each KEK that wraps a key."""
        of_topics = {topic.wrapped.key_id: topic.key_name for topic in self._topic_keys.stored().values()}
        return of_topics | {self.metadata_kek: ""}

    async def needed_by_files(self) -> set[str] | None:
        """The KEKs that the key files name now, or None if a file cannot be read. Raises KeyProviderError."""
        stored, unreadable = await asyncio.to_thread(self._files.store.topics)
        metadata = await asyncio.to_thread(self._metadata_key.on_disk)
        if unreadable or metadata is None:
            return None
        return {metadata.key_id, *(topic.wrapped.key_id for topic in stored.values()), *self.kek_ids()}

    async def list_all(self) -> list[KnownKek]:
        """Returns every KEK that the provider lists, that wraps a key, or that a shredding would destroy.

        No state is assumed: see `keys.kek_states`. Raises KeyProviderError.
        """
        remembered = await asyncio.to_thread(self._files.keks)
        keks = await self._list_keks(dict.fromkeys((*self.names(), *remembered.values())))
        alive = {kek.key_id: kek.name for kek in keks if kek.state != "destroyed"}
        await asyncio.to_thread(self._files.remember_keks, alive)
        former = await self._former_ids()
        ours = {kek: name for kek, name in remembered.items() if kek not in former}
        listed = {kek.key_id for kek in keks}
        for kek, name in (ours | self._in_use()).items():
            if kek not in listed:
                state = (
                    UNKNOWN if kek in former else await asyncio.to_thread(reported_state, self.provider, kek)
                )
                keks.append(KnownKek(name, kek, state))
        # The id of a lost KEK may belong to a key that was made in its place.
        for kek in sorted(await self._lost_kek_ids() - {kek.key_id for kek in keks}):
            state = await asyncio.to_thread(reported_state, self.provider, kek)
            if kek in remembered and state not in (MISSING, UNKNOWN):
                keks.append(KnownKek(remembered[kek], kek, state))
        tried = await states_by_unwrapping(self.provider, self._topic_keys, self._metadata_key)
        return [
            replace(kek, state=combined_state(kek.state, tried[kek.key_id])) if kek.key_id in tried else kek
            for kek in keks
        ]

    async def _list_keks(self, names: Iterable[str]) -> list[KnownKek]:
        """The provider's KEKs of these key names, or only the current one if it refuses to list them."""
        found = []
        for name in names:
            try:
                infos = (await self.keks_by_name([name]))[name]
            except KeyRefused:
                try:
                    current = await asyncio.to_thread(self.provider.current_id, name)
                except KeyRefused:
                    if not name:
                        raise
                    continue  # A key name whose access was withdrawn must not hide the others.
                state = await asyncio.to_thread(reported_state, self.provider, current)
                found.append(KnownKek(name, current, state, current=True))
                continue
            found += [
                KnownKek(name, info.key_id, info.state, info.current, info.created_ms) for info in infos
            ]
        return found

    async def describe_each_name(self) -> tuple[dict[str, list[KekInfo]], list[Exception]]:
        """Ask the provider for the KEKs of each key name. Errors are returned per name, so that one failure
        does not block the rotation of other names.
        """
        found: dict[str, list[KekInfo]] = {}
        problems: list[Exception] = []
        for name in self.names():
            try:
                found |= await self.keks_by_name([name])
            except KeyProviderError as error:
                problems.append(error)
        return found, problems

    async def add_to_history(self, described: Mapping[str, Sequence[KekInfo]]) -> dict[str, str]:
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
        if isinstance(self.provider, MeteredProvider) and (keyring := self.provider.keyring) is not None:
            await asyncio.to_thread(keyring.check_changeable if changes else keyring.check_passphrase)

    async def keks_to_destroy(self, names: Sequence[str], used: Iterable[OldKek]) -> tuple[OldKek, ...]:
        """Returns the KEKs in `used`, and every KEK of these key names that is not destroyed yet.

        It leaves out those that are beyond the provider's reach. Raises KeyProviderError.
        """
        await self._record_losses()
        described = await self.keks_by_name(names)
        known = await self.add_to_history(described)
        found = {kek: name for kek, name in known.items() if name in names}
        found |= {kek.key_id: kek.name for kek in used}
        listed = {info.key_id for infos in described.values() for info in infos}
        # After a change of the configured key, its name no longer leads to the older KEKs. A provider
        # destroys no key's current version, so that key must be rotated under its own name. That includes
        # a key that was lost and made again, but no namesake of a key at a former provider.
        former = await self._former_ids() - listed
        unlisted = found.keys() - listed - (former - await self._lost_kek_ids())
        found = {kek: name for kek, name in found.items() if kek not in former}
        own_names = {key_name_of(self.provider.name, kek) for kek in unlisted}
        own_names -= {key_name_of(self.provider.name, kek) for kek in listed}
        for name, infos in (await self.keks_by_name(sorted(filter(None, own_names)))).items():
            found |= {info.key_id: name for info in infos if info.state != "destroyed"}
        return tuple(OldKek(name, kek) for kek, name in found.items())

    async def check_destroyable(self, kek_ids: Iterable[str]) -> None:
        """Raises KeyOperationRefused if destroying one of these KEKs would erase nothing, because another key
        has its material. Also raises KeyProviderError.
        """
        if not self.provider.replicates_keys:
            return
        try:
            for kek in kek_ids:
                await asyncio.to_thread(self.provider.check_destroyable, kek)
        except KeyRefused as error:
            raise KeyOperationRefused(str(error)) from None

    async def check_name_destroyable(self, name: str) -> None:
        """Like `check_destroyable`, for the KEKs that a tenant's key name has had."""
        if not self.provider.replicates_keys:
            return
        known = await asyncio.to_thread(self._files.keks) | self._in_use()
        with suppress(KeyProviderError):  # A tenant with ordinary keys is deleted during an outage too.
            known[await asyncio.to_thread(self.provider.current_id, name)] = name
        former = await self._former_ids()
        await self.check_destroyable(kek for kek in known if known[kek] == name and kek not in former)

    # -- KEKs beyond the provider's reach --------------------------------------------------------------------

    async def former(self) -> list[FormerKekRecord]:
        """The records of KEKs that the provider may be unable to destroy. Raises KeyProviderError."""
        return await asyncio.to_thread(self._files.former.read)

    async def uncovered_former_keks(
        self, names: Sequence[str], topic_id: UUID | None
    ) -> list[dict[str, Any]]:
        """The `former_keks` of a certificate. Raises KeyProviderError.

        A provider that the node has returned to is left out only if it still lists those KEKs: another
        keyring may lie in the old one's place.
        """
        records = await self.former()
        if any(not record.lost and record.provider == self.provider.location for record in records):
            listed = {info.key_id for infos in (await self.keks_by_name(names)).values() for info in infos}
            records = [
                record
                for record in records
                if record.lost
                or record.provider != self.provider.location
                or any(name in names and kek not in listed for kek, name in record.keks.items())
            ]
        return uncovered_keks(records, names, topic_id)

    async def _former_ids(self) -> set[str]:
        return {kek for record in await self.former() for kek in record.keks}

    async def _lost_kek_ids(self) -> set[str]:
        return {kek for record in losses_since_move(await self.former()) for kek in record.keks}

    async def record_move(self, target: MeteredProvider) -> None:
        """Records once for each move that `target.previous` has the KEKs used so far.

        Raises KeyProviderError.
        """
        previous = target.previous
        assert previous is not None
        last = last_former_provider(await self.former())
        if last is not None and last.provider == previous.location:
            return
        wrapped = {key.key_id for key in self._topic_keys.wrapped_keys() if key.provider == previous.name}
        in_use = {kek: name for kek, name in self._in_use().items() if kek in wrapped}
        await self._record_former_provider(previous.location, target.location, in_use)

    async def record_cancelled_move(self) -> None:
        """Records that a move was called off, if the node runs with the provider that it had begun to leave.

        The other provider may have wrapped keys meanwhile, and the next move needs a record of its own.
        Raises KeyProviderError.
        """
        last = last_former_provider(await self.former())
        if last is not None and last.provider == self.provider.location:
            await self._record_former_provider(last.successor, last.provider, {})

    async def _record_former_provider(self, location: str, successor: str, in_use: Mapping[str, str]) -> None:
        others = (record for record in await self.former() if record.lost or record.provider != location)
        elsewhere = {kek for record in others for kek in record.keks}
        history = await asyncio.to_thread(self._files.keks)
        record = FormerKekRecord(
            provider=location,
            since_ms=self._clock.now_ms(),
            keks={kek: name for kek, name in history.items() if kek not in elsewhere} | dict(in_use),
            topics=self._short_topic_ids(),
            erasures=await self.unfinished_erasures(),
            successor=successor,
        )
        await asyncio.to_thread(self._files.former.add, record)

    async def _record_losses(self) -> None:
        """Records the KEKs in use that are missing while their name has a key. Raises KeyProviderError.

        That is a key which was made again, or a provider that was restored from an older copy. It must be
        recorded before a rewrap, after which nothing shows it any more.
        """
        states = await states_by_unwrapping(self.provider, self._topic_keys, self._metadata_key)
        lost = {kek: name for kek, name in self._in_use().items() if states.get(kek) == MISSING}
        for kek, name in list(lost.items()):
            if not await asyncio.to_thread(self._was_replaced, kek, name):
                del lost[kek]
        series = {key_name_of(self.provider.name, kek) for kek in lost} - {None}
        history = await asyncio.to_thread(self._files.keks)
        lost |= {kek: name for kek, name in history.items() if key_name_of(self.provider.name, kek) in series}
        if self.provider.name == "file":
            # A keyring lists what it has destroyed. So a KEK that it does not know is in another copy.
            known_keks = history | self._in_use()
            for kek in known_keks.keys() - await self._former_ids():
                if await asyncio.to_thread(reported_state, self.provider, kek) == MISSING:
                    lost[kek] = known_keks[kek]
        if not lost:
            return
        topics = self._short_topic_ids()
        for known in await self.former():
            if lost.keys() <= known.keks.keys() and topics <= known.topics:
                return
        record = FormerKekRecord(self.provider.location, self._clock.now_ms(), lost, topics, lost=True)
        await asyncio.to_thread(self._files.former.add, record)

    def _was_replaced(self, kek: str, name: str) -> bool:
        """Whether a KEK that opens nothing has a successor, and is not known to be destroyed. It blocks."""
        try:
            self.provider.current_id(name)
        except KeyGone, KeyRefused:
            return False
        return reported_state(self.provider, kek) != "destroyed"

    def _short_topic_ids(self) -> frozenset[str]:
        return short_topic_ids([*self._topic_ids(), *self._topic_keys.stored()])

    async def unfinished_erasures(self) -> frozenset[str]:
        """The ids of the running erasure and of pending certificates. Raises KeyProviderError."""
        pending = await asyncio.to_thread(self._files.pending_certificates)
        running = await asyncio.to_thread(self._files.store.operation)
        return frozenset([*pending, *([] if running is None else [str(running.get("id"))])])

    async def provider_of(self, erasure_id: str) -> MeteredProvider:
        """The provider that has an erasure's KEKs. Raises KeyRefused if the broker has left it."""
        recorded = await self.former()
        location = next((each.provider for each in recorded if erasure_id in each.erasures), None)
        if location in (None, self.provider.location):
            return self.provider
        if (previous := self.provider.previous) is not None and previous.location == location:
            return previous
        raise KeyRefused(
            f"only {location} can confirm the destruction: name it under storage.encryption.previous"
        )

    # -- rotation --------------------------------------------------------------------------------------------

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
        await asyncio.to_thread(self._files.remember_keks, self._in_use())
        await self._record_losses()
        report = await self._topic_keys.rewrap(only=only)
        # The rewrap has barred the ids that it left. The provider may give those of former KEKs to new ones.
        self._topic_keys.allow_keks(await self._former_ids() - await self._awaiting_destruction())
        return report

    async def _awaiting_destruction(self) -> frozenset[str]:
        erasure = await asyncio.to_thread(self._files.load_erasure)
        return frozenset() if erasure is None else erasure.old_ids

    def needs_rewrap(self, described: Mapping[str, Sequence[KekInfo]]) -> bool:
        """Whether any key is wrapped by a KEK that is not the current one of its name."""
        current = {name: info.key_id for name, infos in described.items() for info in infos if info.current}
        used = [("", self.metadata_kek)]
        used += [(topic.key_name, topic.wrapped.key_id) for topic in self._topic_keys.stored().values()]
        return any(kek != current.get(name, kek) for name, kek in used)

    def unavailable(self, only: Container[str] | None = None) -> dict[UUID, str]:
        """Topics whose keys are unavailable, with the reasons. Their KEKs must not be destroyed."""
        return self._topic_keys.waiting(only)

    def topics_wrapped_by(self, name: str) -> list[UUID]:
        """Returns the topics whose keys are, or will be, wrapped under the key name `name`."""
        return self._topic_keys.topics_wrapped_by(name)

    async def forget(self, topic_id: UUID) -> None:
        """Remove a topic's keys, durably. Raises KeyProviderError."""
        await self._topic_keys.forget(topic_id)


def names_due_for_rotation(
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
