"""The steps that shred a topic, or a tenant: they destroy every KEK that has ever wrapped its keys.

Removing the topic's keys is not enough, because backups of the key store still hold them. But the *old KEKs*
(key encryption keys) may also wrap the keys of other topics, which must move to a new KEK first.

The `Erasure` record in the key store names the last completed step:

| step      | what is true after it                                                        |
|-----------|------------------------------------------------------------------------------|
| PLANNED   | the old KEKs are listed, and the shredding can no longer be abandoned        |
| DELETED   | the topic and its files are gone                                             |
| FORGOTTEN | the topic's keys are gone from memory and from the key store                 |
| RENEWED   | no old KEK that is still needed is the one that wraps new keys               |
| REWRAPPED | no old KEK wraps a key in the key store                                      |
| DESTROYED | the provider has destroyed each old KEK, or has named the date when it will  |

Then the certificate is issued, and the record is removed.

Why a crash is safe at every step
---------------------------------
- `begin` creates the new KEKs before it stores the record. A provider that refuses them therefore stops the
  shredding while nothing is deleted yet.
- A step is recorded only after it is done, and can be repeated.
- A KEK counts as destroyed only if the provider says so of that very KEK (`_destruction_date`). No error
  does, because an ingress, another account or another keyring does not find a living key either.
- Just before each KEK is destroyed, `_check_unused` confirms again that no old KEK wraps a key, because a
  mistake here would make other topics unreadable.
- If the key store is backed up to a bucket, that copy is renewed before a KEK is destroyed. A former
  node's copy cannot be renewed, so the shredding waits for as long as `_check_former_stores` says.
- The certificate is stored before the record is removed, so a finished shredding always has one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Container
from dataclasses import replace
from typing import Final, Protocol
from uuid import UUID

from rivven.clock import Clock
from rivven.errors import RivvenError, StorageFailed
from rivven.keys.keks import Keks
from rivven.keys.key_store_backup import StoreCopies
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.record import Erasure, Step
from rivven_keys.files import KeyFileRefused
from rivven_keys.provider import BuiltInProvider, KeyGone, KeyLifecycle, KeyRefused

RETRY_SECONDS_MIN: Final = 1.0
RETRY_SECONDS_MAX: Final = 60.0
"""The bounds of the backoff between attempts at an erasure.

An unreachable provider is retried indefinitely, at the longest pause.
"""

_log = logging.getLogger("rivven.keys")


class TopicDeletion(Protocol):
    """Deletes topics and their files in the broker."""

    async def delete(self, topic_id: UUID) -> None:
        """Delete the topic permanently and wait until its files, caches and waiting readers are gone.

        A topic that does not exist any more is no error.
        """
        ...

    def existing_topic_ids(self) -> Container[UUID]:
        """The ids of the topics that the metadata has now."""
        ...

    async def remove(self, topic_ids: Collection[UUID]) -> None:
        """Like `delete`, for topics that the metadata has deleted already."""
        ...


Issue = Callable[[Erasure], Awaitable[bytes]]
"""A function that signs an erasure's certificate, stores it durably, and returns its bytes."""


class StillInUse(StorageFailed):
    """An old KEK still wraps a key after the rewrap, so it is not destroyed."""


class Shredder:
    """Runs one erasure at a time, on the event loop. Files and the provider are accessed on threads."""

    def __init__(
        self,
        *,
        records: ErasureFiles,
        topics: TopicDeletion,
        wrappings: Keks,
        provider: BuiltInProvider,
        issue: Issue,
        clock: Clock,
        on_stop: Callable[[Erasure, str], None] = lambda _erasure, _reason: None,
        copies: StoreCopies | None = None,
    ) -> None:
        """Sets up the runner of shreddings. `on_stop` is called with the reason each time an attempt to
        finish one fails.
        """
        self._on_stop = on_stop
        self._copies = copies or StoreCopies()
        self._records = records
        self._topics = topics
        self._wrappings = wrappings
        self._provider = provider
        self._issue = issue
        self._clock = clock
        self.running: Erasure | None = None
        """The record of the shredding under way, as it was last stored. None if there is none."""
        self.problem = ""
        """Why the last attempt to finish the shredding failed; empty if none did."""

    async def begin(self, erasure: Erasure) -> None:
        """Create the new KEKs and store the plan. After that the erasure always runs to completion. If the
        provider creates no KEK, this raises StorageFailed and nothing has changed."""
        await self.renew(erasure)
        await asyncio.to_thread(self._records.save_erasure, erasure)
        self.running = erasure

    def resume(self, erasure: Erasure) -> None:
        """Continue an erasure that an earlier process began."""
        self.running = erasure

    async def finish(self) -> bytes:
        """Runs the erasure's remaining steps without retries, and returns the certificate."""
        assert self.running is not None, "nothing is being shredded"
        steps = (
            (Step.DELETED, self._delete),
            (Step.FORGOTTEN, self._delete_topic_keys),
            (Step.RENEWED, self.renew),
            (Step.REWRAPPED, self._rewrap),
            (Step.DESTROYED, self._destroy),
        )
        order = list(Step)
        for step, perform in steps:
            if order.index(self.running.step) >= order.index(step):
                continue
            await perform(self.running)
            await self._record_step(step)
        certificate = await self._issue(self.running)
        await asyncio.to_thread(self._records.clear_erasure)
        self.running, self.problem = None, ""
        return certificate

    async def retry_until_done(self) -> bytes:
        """Retry with growing delays until the erasure is finished."""
        delay = RETRY_SECONDS_MIN
        while True:
            try:
                return await self.finish()
            except (RivvenError, OSError) as error:
                self.stopped(error)
            await asyncio.sleep(delay)
            delay = min(delay * 2, RETRY_SECONDS_MAX)

    def stopped(self, error: Exception) -> None:
        """Record and report why an attempt failed."""
        self.problem = str(error)
        if self.running is not None:
            _log.error("shredding %s waits after %s: %s", self.running.topic, self.running.step, error)
            self._on_stop(self.running, self.problem)

    async def _record_step(self, step: Step) -> None:
        assert self.running is not None
        erasure = self.running.at(step)
        if step is Step.DESTROYED:
            erasure = replace(erasure, finished_ms=self._clock.now_ms())
        await self._save(erasure)

    async def _save(self, erasure: Erasure) -> None:
        await asyncio.to_thread(self._records.save_erasure, erasure)
        self.running = erasure

    async def _delete(self, erasure: Erasure) -> None:
        if erasure.tenant is None:
            await self._topics.delete(erasure.topic_id)
        else:
            await self._topics.remove(erasure.topic_ids)

    async def _delete_topic_keys(self, erasure: Erasure) -> None:
        if erasure.tenant is None:
            await self._wrappings.forget(erasure.topic_id)
            return
        # Spare existing topics: they belong to a same-named tenant created while this node was down.
        for topic_id in self._wrappings.topics_wrapped_by(erasure.tenant["key"]):
            if topic_id not in self._topics.existing_topic_ids():
                await self._wrappings.forget(topic_id)

    async def clear(self, erasure: Erasure) -> None:
        """Remove the files and keys of a tenant's deleted topics. This needs no provider."""
        await self._delete(erasure)
        await self._delete_topic_keys(erasure)

    async def renew(self, erasure: Erasure) -> None:
        """Rotate each key name whose current KEK is to be destroyed, so that a new KEK wraps keys from now
        on. This destroys nothing.
        """
        for name in erasure.names:
            try:
                current = await asyncio.to_thread(self._provider.current_id, name)
            except KeyGone:
                if self._is_old_kek_in_use(erasure, name):
                    # Keys under this KEK could never be rewrapped; the keyring may be missing.
                    raise
                continue  # The key name is no longer used. Its remaining KEKs are destroyed later.
            if current not in erasure.old_ids:
                continue  # The new KEK was made before a crash, or by somebody else.
            try:
                fresh = await asyncio.to_thread(self._provider.rotate, name)
            except KeyRefused as error:
                # A keyring that refuses a new KEK would refuse to destroy the old one too.
                if self._is_old_kek_in_use(erasure, name) or isinstance(error, KeyFileRefused):
                    raise
                continue  # A KEK named by its ARN cannot be rotated, but it wraps only this topic's keys.
            if fresh in erasure.old_ids:
                raise StillInUse(
                    f"shredding must replace the key-encryption key {name or '(default)'}, but the key"
                    f" provider made no new version of the key: its rotation returned the old version"
                    f" {fresh}; rotate the key in the provider"
                )

    def _is_old_kek_in_use(self, erasure: Erasure, name: str) -> bool:
        """Whether an old KEK of the key name `name` still wraps a key other than the erased topic's."""
        return bool(self._wrappings.kek_ids(erasure.topic_id) & erasure.ids_of(name))

    async def _rewrap(self, erasure: Erasure) -> None:
        if erasure.tenant is not None:
            await self._delete_topic_keys(
                erasure
            )  # The tenant's keys must not be rewrapped under the new KEK.
        await self._wrappings.rewrap({*erasure.names, *erasure.old_ids})
        self._check_unused()

    async def _destroy(self, erasure: Erasure) -> None:
        """Destroy the old KEKs. Refused ones are tried again for as long as each round destroys another."""
        waiting = [kek.key_id for kek in erasure.old_keks if not kek.done]
        if waiting:  # Upload the key store first: its old backup needs these KEKs.
            await self._copies.renew_once_admitted()
            await self._check_former_stores(erasure)
        while waiting:
            refused: dict[str, KeyRefused] = {}
            for key_id in waiting:
                try:
                    await self._destroy_one(key_id)
                except KeyRefused as error:  # Vault's transit engine must destroy older versions first.
                    refused[key_id] = error
            if len(refused) == len(waiting):
                raise next(iter(refused.values()))
            waiting = list(refused)

    async def _check_former_stores(self, erasure: Erasure) -> None:
        """Raises StorageFailed while the bucket keeps a former key store for other data, and that store needs
        a KEK that is to be destroyed, or would go on opening the erased records.
        """
        remote = erasure.remote or {}
        erased = tuple(map(str, erasure.topic_ids))
        # A tenant's KEKs wrap only its own keys, so they show whether a store has any.
        keks = erasure.old_ids.union(() if erasure.tenant is None else remote.get("other_keks", ()))
        for store in await self._copies.find_former_stores():
            # A restore leaves out a topic whose shredding had begun, so its own folder may be among them.
            others = replace(
                store, folders=tuple(each for each in store.folders if not each.startswith(erased))
            )
            if others.is_kept and (
                store.keks & keks or store.remote_keys.intersection(remote.get("remote_keys", ()))
            ):
                raise StorageFailed(others.describe())

    async def _destroy_one(self, key_id: str) -> None:
        assert self.running is not None
        provider = await self._wrappings.provider_of(self.running.id)
        self._check_unused()
        until_ms = await asyncio.to_thread(self._destruction_date, provider, key_id)
        await self._save(self.running.with_destroyed(key_id, until_ms))

    def _destruction_date(self, provider: KeyLifecycle, key_id: str) -> int | None:
        """Has a KEK destroyed, and returns when that will be done, or None if it is. It blocks."""
        try:
            found = provider.destroy(key_id)
        except KeyGone as error:
            if provider.state(key_id) == "destroyed":
                return None
            raise StorageFailed(f"the key provider does not confirm the destruction: {error}") from None
        except KeyRefused:
            # Another account's key is out of sight once it is deleted. It must not block later erasures,
            # so they stay pending, as the first one does.
            now_ms = self._clock.now_ms()
            if self._records.is_overdue(key_id, now_ms):
                return now_ms
            raise
        if found.complete:
            return None
        if found.until_ms is None:
            raise StorageFailed(f"the key provider does not report when {key_id} will be destroyed")
        return found.until_ms

    def _check_unused(self) -> None:
        assert self.running is not None
        used = self._wrappings.kek_ids() & self.running.old_ids
        if used:
            raise StillInUse(f"{min(used)} still wraps a key that is needed, so it is not destroyed")
