"""Operations on the keys of encryption at rest in a running broker, which `rivven keys` asks for.

It implements `keys.operations.KeyService`. One operation at a time changes keys. Shredding that was begun is
finished after a restart, and after any number of failures of the provider.

| operation    | effect                                                                          |
|--------------|---------------------------------------------------------------------------------|
| `rotate`     | makes a new KEK (key encryption key). Stored keys stay under the old one        |
| `rewrap`     | wraps the stored keys under the newest KEKs. No segment changes                 |
| `move`       | wraps the stored keys at another provider. No segment changes                   |
| `reencrypt`  | makes a new topic key, and has the topic's segments rewritten in the background |
| `start_over` | gives new keys to a topic whose keys are lost                                   |
| `shred`      | deletes a topic, and destroys every KEK that has wrapped its keys               |

A second operation is refused with KeysBusy, and not queued. All of this concerns one node: `keys.cluster`
runs these operations on each node of a cluster.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.cluster.metadata.bucket_key_holders import RenewRemoteKey
from rivven.cluster.metadata.dead_letter_topics import Sees
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_names import COORDINATOR_TOPICS
from rivven.cluster.metadata.topic_state import Topic
from rivven.core.tasks import Tasks
from rivven.errors import RivvenError, StorageFailed
from rivven.keys.auto_rotation import KeyAge
from rivven.keys.inventory import KeyInventory
from rivven.keys.keks import Keks
from rivven.keys.key_store_backup import UPLOAD_SECONDS, StoreCopies
from rivven.keys.key_usage import KeyUses
from rivven.keys.operations import (
    BACKUP_IS_BEHIND,
    CertificateEntry,
    KeyOperationRefused,
    KeyringSealing,
    KeysBusy,
    Moved,
    NotFound,
    Rewrapped,
    RewriteProgress,
    Rotated,
    Signing,
)
from rivven.keys.passphrase import LivePassphrase
from rivven.keys.provider_move import ClaimKeks, ProviderMove
from rivven.keys.public_keys import PublicKey
from rivven.keys.shredding.completion import ErasureCompletion
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.record import Erasure, FormerlyPlain
from rivven.keys.shredding.service import TopicShredding
from rivven.keys.shredding.signing import ErasureSigning
from rivven.keys.shredding.topic_files import TopicErasure
from rivven.keys.topic_keys import TopicKeys
from rivven.log.encryption.reencryption import ReencryptionProgress, Reencryptor
from rivven.telemetry import Metrics
from rivven_keys.provider import KeyGone, KeyRefused

_log = logging.getLogger("rivven.keys")


class KeyOperations:
    """Runs the operations of `rivven keys` on this node. Use it only on the event loop."""

    def __init__(
        self,
        *,
        keks: Keks,
        topic_keys: TopicKeys,
        files: ErasureFiles,
        signing: ErasureSigning,
        audit_signing: Signing | None,
        topics: TopicErasure,
        metadata: MetadataService,
        reencryptor: Reencryptor,
        trail: AuditTrail,
        tasks: Tasks,
        clock: Clock,
        metrics: Metrics,
        rotation_days: int,
        mover: ProviderMove,
        copies: StoreCopies | None = None,
        on_change: Callable[[bool], None] = lambda _all_open: None,
    ) -> None:
        """`on_change` is called when keys may have been lost or saved, with whether all seem to open."""
        self._keks = keks
        self._mover = mover
        self._topic_keys = topic_keys
        self._files = files
        self._signing = signing
        self._audit_signing = audit_signing
        self._topics = topics
        self._metadata = metadata
        self._reencryptor = reencryptor
        self._trail = trail
        self._tasks = tasks
        self._clock = clock
        self._uses = KeyUses(keks, topic_keys, topics, metadata, metrics, on_change)
        self.age = KeyAge(keks, trail, clock, rotation_days, self._exclusive, self._rewrap_and_review)
        self.completion = ErasureCompletion(files, signing, keks.provider_of, trail, clock, tasks)
        self.passphrase: LivePassphrase | None = None
        self._busy = ""
        """A description of the operation that holds the exclusive lock; empty if none does."""
        self._copies = copies or StoreCopies()
        metrics.watch_key_work(
            lambda: sum(progress.done_bytes for progress in self.progress()),
            lambda: sum(progress.left_bytes for progress in self.progress()),
            lambda: self.shredding.running is not None,
            lambda: bool(self.shredding.problem),
            lambda: self.completion.pending,
            lambda: self.completion.count_called_off,
        )
        self.shredding = TopicShredding(
            keks=keks,
            topic_keys=topic_keys,
            files=files,
            signing=signing,
            topics=topics,
            metadata=metadata,
            trail=trail,
            tasks=tasks,
            clock=clock,
            exclusive=self._exclusive,
            on_issued=self._on_certificate_issued,
            copies=copies,
        )

    async def start(self, *, changes_keys: bool = True) -> None:
        """Resumes an interrupted erasure, and starts the background tasks. Raises KeyProviderError.

        Without `changes_keys`, it only keeps the metrics up to date.
        """
        # An older copy of the data directory may lack topics, so also keep every topic that has keys.
        here = {*self._metadata.image.topics_by_id, *self._topic_keys.stored()}
        await asyncio.to_thread(self._files.forget_plain, here)
        if changes_keys:
            await self._mover.start()  # A shredding that goes on must know which provider has its KEKs.
            await self.shredding.start()
            self._tasks.spawn(self.age.follow(), "age of keys")
            self._tasks.spawn(self.completion.follow(), "completion of erasures")
        self._tasks.spawn(self._uses.update_metrics_forever(), "count of keys")

    async def _on_certificate_issued(self) -> None:
        """Update the metrics after a certificate was issued."""
        await self._uses.count()
        self._tasks.spawn(self.completion.poll(), "completion of erasures")  # In the background.

    # -- queries ---------------------------------------------------------------------------------------------

    @property
    def running(self) -> Erasure | None:
        """The record of the shredding that is under way, or None."""
        return self.shredding.running

    @property
    def problem(self) -> str:
        """Why the running erasure is stalled."""
        return self.shredding.problem

    async def inventory(self) -> KeyInventory:
        """Returns every KEK and topic key, with the amount of data encrypted under each. Raises
        KeyProviderError.
        """
        return await self._uses.inventory()

    def progress(self) -> Sequence[RewriteProgress]:
        """Returns the progress of every re-encryption that is unfinished, or has run in this process."""
        asked = set(self._topic_keys.rewriting())
        found = (
            self._progress(topic, topic.topic_id in asked)
            for topic in self._metadata.image.topics_by_id.values()
        )
        return list(filter(None, found))

    def _progress(self, topic: Topic, asked: bool) -> RewriteProgress | None:
        """Returns a topic's combined re-encryption progress, of local segments and objects in the bucket."""
        local = self._reencryptor.progress(topic.topic_id) or (ReencryptionProgress() if asked else None)
        parts = list(filter(None, (local, self._copies.resealed(topic.topic_id))))
        if not parts:
            return None
        return RewriteProgress(
            topic.name,
            topic.topic_id,
            sum(part.done_bytes for part in parts),
            sum(part.left_bytes for part in parts),
            all(part.finished for part in parts),
            parts[0].problem or parts[-1].problem,
        )

    async def rewrites(self) -> Sequence[RewriteProgress]:
        return self.progress()

    # -- rotation and re-encryption --------------------------------------------------------------------------

    async def rotate(self, name: str) -> Rotated:
        """Create a KEK and use it at once. Raises RivvenError."""
        with self._exclusive("a rotation"):
            made = await self._keks.rotate(name)
            await self._uses.count()
        return made

    async def rewrap(self) -> Rewrapped:
        """Wrap every key under the newest KEK of its name. Raises RivvenError if any key fails."""
        with self._exclusive("a rewrap"):
            return await self._rewrap_and_review()

    async def rewrap_as_part(self) -> Rewrapped:
        """Like `rewrap`, for a cluster's order. Its result leaves out the former key stores, because the
        controller may be deleting them in its own part.
        """
        with self._exclusive("a rewrap"):
            made = await self._rewrap()
            await self.review_former_stores(made)
        return made

    async def take_over_passphrase(self, *, remove: bool) -> Sequence[KeyringSealing]:
        """It takes no turn among the operations, because a stalled shredding may be waiting for it."""
        assert self.passphrase is not None
        return [await self.passphrase.take_over(remove=remove)]

    async def _rewrap(self) -> Rewrapped:
        await self._keks.check_keyring(changes=False)
        report = await self._keks.rewrap_all()
        if report.failed:
            raise StorageFailed(
                f"{report.moved} keys were rewrapped, {len(report.failed)} were not: {report.failed[0]}"
            )
        found = await self._uses.quick_inventory()
        retirable = tuple(kek.key_id for kek in found.keks if kek.retirable)
        # The key store's backup must not need a KEK that the operator is told to retire.
        if await self._copies.renewal_problem():
            return Rewrapped(report.moved, report.unchanged, (), BACKUP_IS_BEHIND, finished=False)
        return Rewrapped(report.moved, report.unchanged, retirable)

    async def _rewrap_and_review(self) -> Rewrapped:
        return await self.review_former_stores(await self._rewrap())

    async def review_former_stores(self, made: Rewrapped) -> Rewrapped:
        """Returns a rewrap as unfinished while the bucket may have a key store that no node can rewrap."""
        if not made.finished:
            return made
        try:
            async with asyncio.timeout(UPLOAD_SECONDS):
                former = await self._copies.find_former_stores()
        except (RivvenError, TimeoutError) as error:
            why = str(error) or "the bucket has not answered in time"
            return _unfinished(
                made, f"former key stores cannot be checked: {why}; see `rivven remote status`", ()
            )
        if not former:
            return made
        needed = {kek for store in former for kek in store.keks}
        left = "; ".join(store.describe() for store in former)
        if needed:
            left += f". Meanwhile the backup still opens with {', '.join(sorted(needed))}"
        if any(store.is_kept for store in former):
            _log.warning("the rewrap is not finished: %s", left)
        return _unfinished(made, left, tuple(kek for kek in made.retirable if kek not in needed))

    async def move(self, *, dry_run: bool, claim: ClaimKeks | None = None) -> Sequence[Moved]:
        """Move this node's keys to the provider that its configuration names now. Raises RivvenError."""
        # A shredding may wait for a provider that is gone for good, and must not prevent the rescue.
        with self._exclusive("a move to another key provider", beside_shredding=bool(self.problem)):
            moved = await self._mover.move(claim, dry_run=dry_run)
            if moved.previous and not dry_run:
                await self._uses.count()
        return [moved]

    async def reencrypt(self, topic: str) -> RewriteProgress:
        """Begin to rewrite a topic under a new topic key, unless that is under way. Raises RivvenError."""
        found = self.encrypted_topic(topic)
        with self._exclusive("the start of a re-encryption"):
            await self._record_plain_segments(
                found
            )  # Plain segments may have been added since the first request.
            if found.topic_id not in self._topic_keys.rewriting():
                await self._topic_keys.renew(found.topic_id)
            await self._reencryptor.request(found.topic_id)
            image = self._metadata.image
            # In a cluster, the `reencrypt` order renews the remote key.
            if found.topic_id in image.remote_keys and not image.nodes.by_id:
                await self._metadata.submit(RenewRemoteKey(found.topic_id))
        progress = self._progress(found, asked=True)
        assert progress is not None
        return progress

    async def _record_plain_segments(self, topic: Topic) -> None:
        """Durably record a topic's unencrypted segments before they are re-encrypted. Backups of them stay
        unencrypted, which a later erasure certificate must state.
        """
        now_ms = self._clock.now_ms()
        plain = {
            part.partition: [
                FormerlyPlain(segment.base_offset, segment.end_offset, segment.stored_bytes, now_ms)
                for segment in part.segments
                if segment.topic_key_id is None
            ]
            for part in await self._topics.partitions(topic)
        }
        await asyncio.to_thread(self._files.remember_plain, topic.topic_id, plain)

    def _require_encrypted_topic(self, topic: str) -> Topic:
        found = self._topic(topic)
        if not self._metadata.topic_config(found).encryption_enabled:
            raise KeyOperationRefused(f"{topic} is not encrypted, so it needs no key to be written")
        return found

    async def check_start_over(self, topic: str) -> None:
        found = self._require_encrypted_topic(topic)
        stored = self._topic_keys.stored().get(found.topic_id)
        if stored and not await self._topics.has_lost_key(
            found, set(stored.key_ids), anywhere=topic in COORDINATOR_TOPICS
        ):
            raise KeyOperationRefused(
                f"no key of the topic {topic} is lost, so `rivven keys start-over` has nothing to give up"
            )

    async def start_over(self, topic: str) -> str:
        """Gives new keys to a topic whose keys are lost. Its existing records stay unreadable.

        In a coordinator's topic those records are deleted, because its partitions are read from the
        beginning. Returns the id of the current topic key. Raises RivvenError.
        """
        found = self._require_encrypted_topic(topic)
        with self._exclusive(f"a new start of {topic}"):
            made = await self._topic_keys.start_over(found.topic_id)
            stored = self._topic_keys.stored()[found.topic_id]
            known = set(stored.key_ids)
            begun = await self._topics.roll_segments(found, known, self._clock.now_ms())
            if topic in COORDINATOR_TOPICS:
                begun += await self._topics.delete_lost(found, known)
        if not made and not begun:
            raise KeyOperationRefused(
                f"no key of the topic {topic} is lost, so `rivven keys start-over` has nothing to give up"
            )
        _log.warning("topic %s starts over under key %s", topic, stored.key_ids[-1].hex())
        return stored.key_ids[-1].hex()

    # -- erasure ---------------------------------------------------------------------------------------------

    async def check_shred(self, topic: str, *, accept_plaintext: bool) -> None:
        await self.shredding.check_shred(topic, accept_plaintext=accept_plaintext)

    async def check_tenant_erasure(self, key_name: str) -> None:
        await self._keks.check_name_destroyable(key_name)

    async def shred(
        self, topic: str, principal: str, *, accept_plaintext: bool, sees: Sees = lambda _: False
    ) -> bytes:
        """Erase a topic and return its certificate. A started erasure continues after a RivvenError."""
        return await self.shredding.shred(topic, principal, accept_plaintext=accept_plaintext, sees=sees)

    async def certificates(self) -> Sequence[CertificateEntry]:
        """Every certificate, after completing the pending ones that are ready. Raises KeyProviderError."""
        return await self.completion.certificates()

    async def certificate(self, certificate_id: str) -> bytes:
        """Returns the stored erasure certificate with this id. Raises RivvenError."""
        content = await asyncio.to_thread(self._files.read_certificate, certificate_id)
        if content is None:
            raise NotFound("there is no such certificate")
        return content

    # -- signing keys ----------------------------------------------------------------------------------------

    async def public_keys(self, name: str) -> Sequence[PublicKey]:
        """The public keys of `audit` or `erasure`, the present one first. Raises RivvenError."""
        if name == "erasure":
            return await asyncio.to_thread(self._signing.public_keys)
        return await self._audit(name).public_keys()

    async def rotate_signing(self, name: str) -> PublicKey:
        """Replace the signing key `audit` or `erasure`. Raises RivvenError."""
        with self._exclusive("the rotation of a signing key", beside_shredding=True):
            if name == "erasure":
                return await asyncio.to_thread(self._signing.rotate)
            return await self._audit(name).rotate()

    def _audit(self, name: str) -> Signing:
        if name != "audit" or self._audit_signing is None:
            raise NotFound("there is no such signing key")
        return self._audit_signing

    # -- checks ----------------------------------------------------------------------------------------------

    def encrypted_topic(self, topic: str) -> Topic:
        found = self._topic(topic)
        if not self._metadata.topic_config(found).encryption_enabled:
            raise KeyOperationRefused(f"{topic} is not encrypted: set its encryption.enabled to true first")
        return found

    def _topic(self, name: str) -> Topic:
        topic = self._metadata.image.find_topic(name)
        if topic is None:
            raise NotFound("there is no such topic")
        return topic

    @contextmanager
    def _exclusive(self, what: str, *, beside_shredding: bool = False) -> Iterator[None]:
        """Locks out other key operations. Raises KeysBusy, or KeyOperationRefused for a provider's refusal.

        An erasure that only has old KEKs left to destroy does not block other operations. Those KEKs wrap
        nothing, new keys use newer ones, and a provider may refuse the destruction for a long time.
        """
        erasure = self.shredding.running
        if erasure is not None and not (beside_shredding or erasure.only_destruction_remains):
            raise self.shredding.busy()
        if self._busy:
            raise KeysBusy(f"{self._busy} is under way, and only one key operation can run at a time")
        self._busy = what
        try:
            yield
        except (KeyRefused, KeyGone) as error:  # a retry cannot help, so report a bad request
            raise KeyOperationRefused(str(error)) from None
        finally:
            self._busy = ""


def _unfinished(made: Rewrapped, reason: str, retirable: tuple[str, ...]) -> Rewrapped:
    note = f"{made.note} The rewrap is not finished, because {reason}. Then rewrap again.".lstrip()
    return replace(made, retirable=retirable, note=note, finished=False)
