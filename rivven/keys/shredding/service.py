"""Checks, starts and finishes the shredding of topics in a running broker.

It runs the steps of `keys.shredding.steps`. A started erasure is finished even after a restart or any number
of provider failures. The reason for a stall is logged, audited and shown until the erasure continues.

An *erasure* is the record of one shredding. There are three ways in:

- `shred`: a single node plans the erasure, and deletes the topic itself.
- `shred_part`: a cluster has deleted the topic, and this node destroys its own keys. `dry_run` has checked
  beforehand that it can.
- `shred_tenant`: the keys of all topics of a deleted tenant are destroyed.

Each holds the `exclusive` lock while it plans and stores the record. From then on `running` is set, which
refuses another shredding. The steps run in a background task, so a request that ends early does not stop
them.
"""

from __future__ import annotations

import asyncio
import json
import logging
import uuid
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any

from msgspec import to_builtins

from rivven.audit.events import FAILURE, SUCCESS, AuditEvent, Fact, timestamp
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.cluster.metadata.bucket_key_holders import RemoteKeys, RemoteKeyState, storage_before_restore
from rivven.cluster.metadata.dead_letter_topics import Sees
from rivven.cluster.metadata.key_operations import Caveats, TenantOrder
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_state import Topic
from rivven.core.tasks import Tasks
from rivven.errors import RivvenError, StorageFailed
from rivven.keys.keks import Keks
from rivven.keys.key_store_backup import StoreCopies
from rivven.keys.operations import KeyOperationRefused, KeysBusy, NotFound, PlaintextHistory
from rivven.keys.shredding.caveats import caveats_of, check_history
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.record import (
    ErasedPartition,
    Erasure,
    ErasurePlan,
    MalformedErasure,
    OldKek,
    limit_segment_lists,
    mark_possibly_plain,
    remote_facts,
    with_formerly_plain,
)
from rivven.keys.shredding.signing import ErasureSigning
from rivven.keys.shredding.steps import Shredder
from rivven.keys.shredding.tenants import attribute_audit_event, plan_erasure, resource_of
from rivven.keys.shredding.topic_files import TopicErasure
from rivven.keys.topic_keys import TopicKeys
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven_keys.provider import KeyProviderError, KeyRefused
from rivven_shared.listing import first_few

SHRED_SECONDS_MAX = 100.0
"""How long a request waits for the certificate. The Admin API ends every request after 120 s."""

SEGMENTS_SHOWN_MAX = 10
"""The most unencrypted segments that an error message lists. The certificate lists all recorded ones."""

_log = logging.getLogger("rivven.keys")

Claim = Callable[[Iterable[str]], Awaitable[None]]
"""A function that claims KEKs for this node. It raises RivvenError if another node uses one of them."""


class TopicShredding:
    """Shreds one topic at a time. Use it only on the event loop."""

    def __init__(
        self,
        *,
        keks: Keks,
        topic_keys: TopicKeys,
        files: ErasureFiles,
        signing: ErasureSigning,
        topics: TopicErasure,
        metadata: MetadataService,
        trail: AuditTrail,
        tasks: Tasks,
        clock: Clock,
        exclusive: Callable[[str], AbstractContextManager[None]],
        on_issued: Callable[[], Awaitable[None]],
        copies: StoreCopies | None = None,
    ) -> None:
        """Sets up the shredding of topics. `exclusive` locks out other key operations or raises KeysBusy.
        `on_issued` is called for each erasure certificate that is issued.
        """
        self._keks = keks
        self._topic_keys = topic_keys
        self._files = files
        self._signing = signing
        self._topics = topics
        self._metadata = metadata
        self._trail = trail
        self._tasks = tasks
        self._clock = clock
        self._exclusive = exclusive
        self._on_issued = on_issued
        self._bucket = None if copies is None else copies.remote
        self._recorded = ""
        """The last failure that was written to the audit trail."""
        self._shredder = Shredder(
            records=files,
            topics=topics,
            wrappings=keks,
            provider=keks.provider,
            issue=self._issue_certificate,
            clock=clock,
            on_stop=self._audit_failure,
            copies=copies,
        )

    async def start(self) -> None:
        """Resumes an interrupted erasure. Raises KeyProviderError if its record is unreadable."""
        try:
            erasure = await asyncio.to_thread(self._files.load_erasure)
        except MalformedErasure as error:
            raise KeyProviderError(f"the operation in the key store cannot be read: {error}") from None
        if erasure is not None:
            _log.warning("shredding of %s goes on after %s", erasure.topic, erasure.step)
            await self._topic_keys.freeze(erasure.topic_id)
            self._shredder.resume(erasure)
            self._tasks.spawn(self._shredder.retry_until_done(), "shredding")

    @property
    def running(self) -> Erasure | None:
        """The record of the shredding that is under way, or None."""
        return self._shredder.running

    @property
    def problem(self) -> str:
        """Why the running erasure is stalled."""
        return self._shredder.problem

    def busy(self) -> KeysBusy:
        """The error for an operation that cannot run during the current erasure."""
        assert self.running is not None
        text = f"the topic {self.running.topic} is being shredded"
        if self.problem:
            text += f", which waits after the step {self.running.step}: {self.problem}"
        return KeysBusy(text)

    def topics_to_erase(self, topic: str) -> list[Topic]:
        """Returns the topics that shredding this name must erase: deleted topics of the name that are still
        in their grace period, and then the live topic.
        """
        former = {
            each.name: each
            for _, each in self._metadata.image.deleted_under(topic)
            if each.original_name == topic
        }
        kept = [self.erasable(name) for name, each in former.items() if each.kept]
        return kept if kept and topic not in self._metadata.image.topics else [*kept, self.erasable(topic)]

    def erasable(self, topic: str) -> Topic:
        """Return the topic with this stored name. Raises NotFound, or KeyOperationRefused if it may not be
        deleted.
        """
        found = self._metadata.image.find_topic(topic)
        if found is None:
            raise NotFound("there is no such topic")
        if found.internal:
            raise KeyOperationRefused(f"{topic} is the broker's own topic")
        if not self._metadata.broker_values["delete.topic.enable"]:
            raise KeyOperationRefused("delete.topic.enable is false on this broker")
        return found

    async def check_shred(self, topic: str, *, accept_plaintext: bool) -> None:
        """Raise the error with which `shred` would refuse this topic now. Nothing is destroyed."""
        if self.running is not None:
            raise self.busy()
        for found in self.topics_to_erase(topic):
            await self._plan(found, "", accept_plaintext)

    async def shred(self, topic: str, principal: str, *, accept_plaintext: bool, sees: Sees) -> bytes:
        """Erases a topic and returns its certificate. Deleted topics of that name that are still in their
        grace period are erased first, each with its own certificate. A started erasure continues after a
        RivvenError.
        """
        if self.running is not None:
            raise self.busy()
        every = self.topics_to_erase(topic)
        if len(every) > 1:  # Check all before destroying any.
            for found in every:
                await self._plan(found, principal, accept_plaintext)
        issued: list[str] = []
        for found in every:
            caveats = caveats_of(self._metadata.image, found, sees, issued)
            certificate = await self._shred(found, principal, accept_plaintext, caveats)
            issued.append(json.loads(certificate)["certificate_id"])
        return certificate

    async def _shred(self, found: Topic, principal: str, accept_plaintext: bool, caveats: Caveats) -> bytes:
        if self.running is not None:
            raise self.busy()
        topic = found.original_name
        with self._exclusive(f"the shredding of {topic}"):
            # Freeze before planning. Otherwise the keys could be wrapped by a KEK that the plan does not
            # list.
            await self._topic_keys.freeze(found.topic_id)
            try:
                erasure = await self._plan(found, principal, accept_plaintext)
                erasure = replace(erasure, caveats=to_builtins(caveats) or None)
                await self._begin(erasure, self._key_names(found))
            except BaseException:
                self._topic_keys.thaw(found.topic_id)
                raise
        return await self._certificate(topic)

    async def dry_run(self, topic: str, claim: Claim) -> bool:
        """Check that this node can do its part of a cluster's erasure, and return whether it has keys of the
        topic.

        This creates the new KEKs, because nothing else shows that the provider allows it. Raises RivvenError.
        """
        found = self.erasable(topic)
        if found.topic_id not in self._topic_keys.stored():
            return False
        if self.running is not None:
            raise self.busy()
        with self._exclusive(f"the shredding of {topic}"):
            erasure = await self._plan(found, "", accept_plaintext=True)
            await claim(erasure.old_ids)
            await self._shredder.renew(erasure)
        return True

    async def shred_part(self, plan: ErasurePlan, claim: Claim) -> bytes:
        """Destroys this node's keys of a topic that the cluster has deleted. Returns its certificate."""
        if self.running is not None:
            raise self.busy()
        with self._exclusive(f"the shredding of {plan.erasure.topic}"):
            await self._topic_keys.forget(plan.erasure.topic_id)
            self._check_keys_available(plan.names)
            old_keks = await self._keks.keks_to_destroy(plan.names, plan.erasure.old_keks)
            erasure = replace(plan.erasure, old_keks=old_keks, provider=self._keks.provider.name)
            await claim(erasure.old_ids)
            await self._begin(erasure, plan.names)
        return await self._certificate(erasure.topic)

    async def shred_tenant(
        self,
        order: TenantOrder,
        own_id: str,
        part_of: dict[str, Any] | None = None,
        claim: Claim | None = None,
    ) -> None:
        """Destroy this node's KEKs of a tenant whose topics are deleted, unless the certificate `own_id`
        says that this is done. Raises RivvenError, and may then be called again."""
        if await asyncio.to_thread(self._files.read_certificate, own_id):
            return
        if self.running is not None:
            raise self.busy()
        erasure = plan_erasure(
            order, own_id, self._metadata.image.cluster_id, self._keks.provider.name, part_of
        )
        names = order.key_names or ()
        with self._exclusive(f"the erasure of {order.name}"):
            stored = (topic for topic in self._topic_keys.stored().values() if topic.key_name in names)
            used = {topic.wrapped.key_id: topic.key_name for topic in stored}
            await asyncio.to_thread(self._files.remember_keks, used)
            await self._shredder.clear(erasure)
            self._check_keys_available(names)
            erasure = replace(erasure, old_keks=await self._keks.keks_to_destroy(names, ()))
            if claim is not None:
                await claim(erasure.old_ids)
            await self._begin(erasure, names)
        await self._certificate(erasure.topic)

    async def _begin(self, erasure: Erasure, names: Sequence[str]) -> None:
        """Starts a planned shredding: adds what its certificate says about former KEKs and the bucket,
        creates the new KEKs, and stores the plan. `names` are the key names that the topic has had.
        """
        topic_id = erasure.topic_id if erasure.tenant is None else None
        if former_keks := await self._keks.uncovered_former_keks(names, topic_id):
            erasure = replace(erasure, caveats=(erasure.caveats or {}) | {"former_keks": former_keks})
        if (bucket := self._bucket) is not None or erasure.remote is not None:
            former, meant = self._metadata.image.of(RemoteKeys).former_keks, {None, *names, *erasure.names}
            remote = {
                "bucket": bucket and bucket.bucket,
                "prefix": bucket and bucket.prefix,
                "remote_keys": [],
                "plain_objects": False,
                "other_keks": sorted({kek for kek in former if former[kek] in meant} - erasure.old_ids),
            }
            if bucket is not None and bucket.folder is not None:
                remote["folder"] = bucket.location
            erasure = replace(erasure, remote=remote | (erasure.remote or {}))
        await self._shredder.begin(erasure)

    async def _certificate(self, topic: str) -> bytes:
        """Runs the remaining steps of a shredding in the background, and waits a limited time for its
        certificate.
        """
        task = self._tasks.spawn(self._try_to_finish(), "shredding")
        try:
            async with asyncio.timeout(SHRED_SECONDS_MAX):
                outcome = await asyncio.shield(task)
        except TimeoutError:
            outcome = "it takes longer than an answer may"
        if isinstance(outcome, bytes):
            return outcome
        raise StorageFailed(f"{topic} is being shredded, and that goes on in the background: {outcome}")

    async def _try_to_finish(self) -> bytes | str:
        """Tries once to finish the shredding, and returns its certificate or the failure. Retries run in the
        background.
        """
        try:
            return await self._shredder.finish()
        except (RivvenError, OSError) as error:
            self._shredder.stopped(error)
            self._tasks.spawn(self._shredder.retry_until_done(), "shredding")
            return str(error)

    def _audit_failure(self, erasure: Erasure, reason: str) -> None:
        """Audits a failed attempt, but only when the reason changes, because attempts keep repeating."""
        if reason != self._recorded:
            self._recorded = reason
            self._audit(erasure, FAILURE, reason, step=str(erasure.step))

    # -- the plan --------------------------------------------------------------------------------------------

    async def _plan(self, topic: Topic, principal: str, accept_plaintext: bool) -> Erasure:
        """Plan the erasure without starting it. Raises RivvenError."""
        stored = self._topic_keys.stored().get(topic.topic_id)
        if stored is None:
            raise no_keys_error(topic)
        try:
            await self._keks.check_keyring(changes=True)
        except KeyRefused as error:
            raise KeyOperationRefused(str(error)) from None
        names = self._key_names(topic)
        self._check_keys_available((*names, stored.wrapped.key_id))
        # Destroying keys does not reach what was ever stored unencrypted: on this disk, in the bucket, or
        # before a restore. The operator must accept each of these.
        known = await asyncio.to_thread(self._files.plain_segments, topic.topic_id)
        topic = self._metadata.image.topics_by_id.get(topic.topic_id, topic)  # Its name may have changed.
        partitions = [
            with_formerly_plain(partition, *known.get(partition.partition, ((), 0)))
            for partition in await self._topics.partitions(topic)
        ]
        plain = [partition.partition for partition in partitions if partition.plaintext_history]
        if plain and not accept_plaintext:
            raise PlaintextHistory(
                f"partitions {first_few(plain, 10)} of {topic.name} were once stored unencrypted"
                f"{_plain_segments_text(partitions)}, and destroying keys does not reach copies of that;"
                " --accept-plaintext-history goes on and states it in the certificate"
            )
        bucket = self._metadata.image.remote_keys.get(topic.topic_id) or RemoteKeyState(topic.topic_id)
        if bucket.was_plain and not accept_plaintext:
            raise PlaintextHistory(
                f"{topic.name} was once stored unencrypted in the bucket, and destroying keys does not reach"
                " copies of that; --accept-plaintext-history goes on and states it in the certificate"
            )
        if not accept_plaintext:
            check_history(self._metadata.image, topic)
        if storage_before_restore(self._metadata.image, topic.topic_id) in ("plain", "unknown"):
            partitions = mark_possibly_plain(partitions)
        segment_keys = {segment.topic_key_id for part in partitions for segment in part.segments}
        key_ids = {key_id.hex() for key_id in stored.key_ids} | {
            key for key in segment_keys if key is not None
        }
        old_keks = await self._keks.keks_to_destroy(names, [OldKek(stored.key_name, stored.wrapped.key_id)])
        await self._keks.check_destroyable(kek.key_id for kek in old_keks)
        return Erasure(
            id=uuid.uuid4().hex,
            cluster_id=self._metadata.image.cluster_id,
            topic_id=topic.topic_id,
            topic=topic.original_name,
            principal=principal,
            requested_ms=self._clock.now_ms(),
            provider=self._keks.provider.name,
            partitions=limit_segment_lists(partitions),
            topic_key_ids=tuple(sorted(key_ids)),
            old_keks=old_keks,
            accepted_plaintext=accept_plaintext,
            remote=remote_facts(bucket.holders, bucket.was_plain),
        )

    def _key_names(self, topic: Topic) -> list[str]:
        """The key names whose KEKs may wrap the topic's keys in any copy of the key store."""
        stored = self._topic_keys.stored().get(topic.topic_id)
        if stored is None:
            raise no_keys_error(topic)
        configured = self._metadata.topic_config(topic).encryption_key
        return list(dict.fromkeys((stored.key_name, configured, *stored.former_names)))

    def _check_keys_available(self, keys: Sequence[str]) -> None:
        """Raises KeyOperationRefused if the keys of a topic that these KEKs wrap are unavailable. Such keys
        cannot be rewrapped, and would be destroyed with the KEKs.
        """
        missing = self._keks.unavailable(keys)
        if missing:
            names = {topic.topic_id: topic.name for topic in self._metadata.image.topics_by_id.values()}
            topic_id, reason = next(iter(missing.items()))
            raise KeyOperationRefused(
                f"the keys of {len(missing)} topics are unavailable now; destroying the KEKs that wrap them"
                " would"
                f" destroy those too. One is {names.get(topic_id, topic_id)}: {reason or 'not asked for yet'}"
            )

    # -- the certificate -------------------------------------------------------------------------------------

    async def _issue_certificate(self, erasure: Erasure) -> bytes:
        """Sign and store the certificate, and write the erasure to the audit trail."""
        content = await asyncio.to_thread(self._signing.certificate, erasure)
        await asyncio.to_thread(self._files.write_certificate, erasure.id, content)
        gone = {kek.key_id for kek in erasure.old_keks if kek.until_ms is None}
        await asyncio.to_thread(self._files.forget_keks, gone)
        until = erasure.pending_until_ms
        state = "complete" if until is None else f"pending until {timestamp(until)}"
        _log.warning("topic %s is shredded: %s; certificate %s", erasure.topic, state, erasure.id)
        self._audit(erasure, SUCCESS, state=state)
        self._recorded = ""
        await self._on_issued()
        return content

    def _audit(self, erasure: Erasure, result: str, reason: str = "", **facts: str) -> None:
        details: dict[str, Fact] = {"operation": "shred", "certificate_id": erasure.id, **facts}
        resource = resource_of(erasure.topic)
        event = AuditEvent(
            "key_change", "erase", resource, result, erasure.principal, reason, details=details, signed=True
        )
        self._trail.event(attribute_audit_event(event, erasure.topic))


def _plain_segments_text(partitions: Sequence[ErasedPartition]) -> str:
    """The first segments that are known to have been unencrypted, for a message."""
    found: list[str] = []
    for part in partitions:
        spans = [(segment.base_offset, segment.end_offset) for segment in part.formerly_plain]
        spans += [
            (segment.base_offset, segment.end_offset)
            for segment in part.segments
            if segment.topic_key_id is None
        ]
        found += [f"{part.partition}: {base} to {end - 1}" for base, end in spans]
    count = len(found) + sum(part.formerly_plain_more for part in partitions)
    if not found:
        return ""
    return f" (segments by partition and offsets {first_few(found, SEGMENTS_SHOWN_MAX, total=count)})"


def no_keys_error(topic: Topic) -> KeyOperationRefused:
    """The error for an attempt to shred a topic that has no keys."""
    command = "delete" if topic.kept is None else f"purge {strip_namespace_prefix(topic.original_name)}"
    return KeyOperationRefused(
        f"{topic.name} has no keys, so nothing can be destroyed: delete it with rivven topic {command}"
    )
