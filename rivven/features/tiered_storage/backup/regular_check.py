"""Checks regularly that a restore would succeed, and has what the bucket has lost uploaded again.

Each node checks the metadata snapshot, the key stores, and the partitions that it leads (`partition_check`).
Its heartbeat carries the result, from which `verdict` judges the whole backup.

| what is checked             | when                                                                     |
|-----------------------------|--------------------------------------------------------------------------|
| a partition                 | as its leadership begins, once an interval, and after a report of damage |
| the snapshot and the stores | at the start, once an interval, and when one of them is missed           |
| that those exist (a *look*) | every `LOOK_SECONDS`; a look also reads what the other nodes report      |
| what is damaged             | again and again, with a backoff                                          |

Why the verdict is safe
-----------------------
- After the node's start, and after the loss of its key store or the snapshot, everything is *in doubt* until
  it has been checked. A bucket that has lost one of these has probably lost more. A check that is long
  overdue is a doubt too, and so is one that the bucket denies: it would deny a restore as well. The backup
  does not count as good meanwhile.
- A finding ends only with a check that no longer finds it, or with its topic. It survives a restart in the
  heartbeat. A node that does not lead the partition keeps it until the leader has had time for a look, and
  all nodes have checked the partitions that they lead.
- A new leadership is no doubt, but the result says that there is an unchecked partition (see `verdict`).

Everything runs on the event loop.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple, Protocol

from rivven.cluster.metadata.identifiers import Identifiers
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.tiering.remote_log_view import uploads_records
from rivven.core.tasks import Tasks
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.bucket_check import BucketCheck, KeyOf, ObjectFinding
from rivven.features.tiered_storage.backup.object_format import FOLDER, CheckResult, Contents, Damage
from rivven.features.tiered_storage.backup.partition_check import DAMAGE_REASONS, PartitionCheck
from rivven.features.tiered_storage.backup.verdict import (
    folder_of,
    has_unchecked_partitions,
    topic_of,
    uploaded_until_ms,
)
from rivven.features.tiered_storage.service import PARTITIONS_PER_SECOND, LedPart, Tiering
from rivven.remote.bucket import Denied
from rivven.remote.manifest import HEAD_NAME
from rivven.remote.store import RemoteStore

BACKUP_INTERVALS: Final = 6
"""The interval of the check, in backup intervals."""
INTERVAL_SECONDS_LONGEST: Final = 24 * 3600
SECONDS_PER_PARTITION: Final = 1.0
"""The interval is at least this for each partition that the node leads, which bounds the rate of requests."""
LOOK_SECONDS: Final = 60.0
TICK_SECONDS: Final = 0.25
RETRY_SECONDS, RETRY_SECONDS_LONGEST = 2.0, 600.0
CHECKS_AT_ONCE: Final = 8
NAMED: Final = 20
"""The most objects, and the most excluded topics, that a heartbeat names."""
_DENIED: Final = "the check of the backup"

_log = logging.getLogger("rivven.remote")


class Uploader(Protocol):
    """The part of `BackupWriter` that the check uses."""

    @property
    def has_uploaded(self) -> bool: ...

    def upload_all_again(self) -> None: ...


@dataclass(slots=True, kw_only=True)
class _Schedule:
    """When something was checked, and is checked next. Times are monotonic, except for `checked_ms`."""

    since: float
    checked_at: float = -math.inf
    """When the last check that came to an end began."""
    checked_ms: int = 0
    retry_at: float = 0.0
    """The time of an extra check, or infinity."""
    pause: float = RETRY_SECONDS
    working: bool = False
    denial: Denied | None = None
    """What the bucket has answered, if it has denied a check since the last one that came to an end."""

    def is_due(self, now: float, interval: float) -> bool:
        if self.retry_at < math.inf:
            return not self.working and now >= self.retry_at
        return not self.working and now >= self.checked_at + interval

    def hasten(self, at: float = 0.0) -> None:
        self.retry_at = min(self.retry_at, max(at, self.checked_at + RETRY_SECONDS))

    def back_off(self, now: float, interval: float) -> None:
        self.retry_at = min(self.retry_at, now + min(self.pause, interval))
        self.pause = min(2 * self.pause, RETRY_SECONDS_LONGEST)


@dataclass(slots=True, kw_only=True)
class _Watched(_Schedule):
    """A partition that this node leads."""

    led: LedPart
    check: PartitionCheck
    since_ms: int
    suspects: set[str] = field(default_factory=set)
    """The keys of objects that others have reported as damaged since the last check."""
    faults: frozenset[str] = frozenset()
    """The partition's faults that the last check has left open."""
    taken: bool = False
    start: int = 0
    """With `taken`: the state of the manifest at the last check."""


class _Damaged(NamedTuple):
    """The findings in one folder, and the subject of their fault."""

    objects: dict[str, Damage]
    subject: str


def _damage_of(findings: Iterable[ObjectFinding]) -> list[Damage]:
    return [Damage(each.problem, each.key) for each in findings if each.problem != "unknown"]


class RegularCheck:
    """One node's check of the backup. `secret` returns the key of the metadata snapshot."""

    def __init__(
        self,
        store: RemoteStore,
        metadata: MetadataService,
        tiering: Tiering,
        uploader: Uploader,
        key_of: KeyOf,
        secret: Callable[[], Awaitable[bytes]],
        backup_interval_s: float,
    ) -> None:
        self._store = store
        self._metadata = metadata
        self._tiering = tiering
        self._uploader = uploader
        self._key_of = key_of
        self._secret = secret
        self.backup_interval_s = backup_interval_s
        self._now = store.clock.monotonic
        self._generation = metadata.image.of(Identifiers).generation
        self._watched: dict[str, _Watched] = {}
        """By folder."""
        self._labeled = _Schedule(since=self._now())
        """The schedule of the snapshot and the key stores."""
        self._damaged: dict[str, _Damaged] = {}
        """By folder."""
        self._kept_since: dict[str, float] = {}
        """By folder that this node does not lead: since when it keeps its findings for the leader."""
        self._all_checked_at = -math.inf
        """When a look has last found no node with an unchecked partition."""
        self.uploaded_ms = 0
        """A time up to which all nodes have uploaded their records, as of the last look that could tell."""
        self._doubt_at = math.inf
        self._missed: set[str] = set()
        """The snapshot and the key stores whose loss has already caused a doubt."""
        self._reported: dict[str, set[str]] = {}
        """By folder: the keys that the other nodes' heartbeats named at the last look."""
        self._looked_at = -math.inf
        self._looking = asyncio.Lock()
        self._checking = asyncio.Semaphore(CHECKS_AT_ONCE)
        self._resumed = asyncio.Event()

    def start(self, tasks: Tasks) -> None:
        tasks.spawn(self._run(tasks), "check the backup")

    @property
    def interval_s(self) -> float:
        wanted = min(BACKUP_INTERVALS * self.backup_interval_s, INTERVAL_SECONDS_LONGEST)
        return max(wanted, SECONDS_PER_PARTITION * len(self._watched))

    @property
    def _look_s(self) -> float:
        return min(LOOK_SECONDS, self.interval_s)

    # -- the result ------------------------------------------------------------------------------------------

    def result(self) -> CheckResult:
        # Altered objects come first, because a listing finds the missing ones again after a restart.
        found = [each for entry in self._damaged.values() for each in entry.objects.values()]
        firsts = [next(iter(entry.objects.values())) for entry in self._damaged.values()]
        altered = (each for each in found if each.problem == "altered")
        named = dict.fromkeys((*islice(altered, NAMED // 2), *firsts[:NAMED], *found[:NAMED]))
        logs = (each.led.remote.log for each in self._watched.values())
        excluded = sorted({str(log.topic_id) for log in logs if not uploads_records(log.config)})
        return CheckResult(
            checked_ms=self._checked_ms(),
            damaged=len(found),
            damage=tuple(islice(named, NAMED)),
            excluded=tuple(excluded[:NAMED]),
            unchecked_since_ms=min(self._starts_of_unchecked_leaderships(), default=0),
        )

    def _starts_of_unchecked_leaderships(self) -> Iterator[int]:
        for led in self._tiering.led.values():
            watched = self._watched.get(led.remote.folder)
            if watched is None or watched.led is not led:  # It has begun since the last tick.
                yield self._store.clock.now_ms()
            elif not watched.checked_ms:
                yield watched.since_ms

    def _checked_ms(self) -> int:
        """Returns the time of the oldest check that counts, or 0 while something is in doubt."""
        schedules = [self._labeled, *self._watched.values()]
        overdue_at = self._now() - 2 * self.interval_s - RETRY_SECONDS_LONGEST
        for each in schedules:
            if each.denial is not None:
                return 0
            if each.checked_at < self._doubt_at and each.since <= self._doubt_at:
                return 0
            if max(each.since, each.checked_at) < overdue_at:
                return 0
        return min(each.checked_ms for each in schedules if each.checked_ms)

    def _set_damage(self, folder: str, damage: Iterable[Damage], obstacle: str = "") -> None:
        """Replaces the findings of a folder, and raises or clears their fault."""
        objects, faults = {each.key: each for each in damage}, self._store.faults
        before = self._damaged.pop(folder, None)
        topic = topic_of(self._metadata.image, folder)
        if topic is None and folder != FOLDER:
            objects = {}  # No restore reads that folder any more.
        subject = f"backup of {topic.name}-{folder.split('/')[1]}" if topic else "backup of metadata and keys"
        if before is not None and (not objects or before.subject != subject):
            faults.clear(before.subject)
        if not objects:
            self._kept_since.pop(folder, None)
            return
        self._damaged[folder] = _Damaged(objects, subject)
        first = next(iter(objects.values()))
        message = f"{first.key} is {first.problem}"
        if len(objects) > 1:
            message += f", and {len(objects) - 1} more objects are damaged"
        faults.report(subject, "backup_damaged", f"{message}; {obstacle}" if obstacle else message)

    def _add_damage(self, damage: Iterable[Damage]) -> None:
        """Adds findings that no check of this process has made, and has their objects checked."""
        by_folder: dict[str, list[Damage]] = {}
        for each in damage:
            by_folder.setdefault(folder_of(each.key), []).append(each)
        for folder, some in by_folder.items():
            known = self._damaged[folder].objects.values() if folder in self._damaged else ()
            self._set_damage(folder, (*known, *some))
            self._kept_since.pop(folder, None)

    # -- what others report ----------------------------------------------------------------------------------

    def resume(self, contents: Contents) -> None:
        """Takes over the findings from before the restart. Call it before the first heartbeat."""
        beat = contents.heartbeats.get(object_format.heartbeat_key(self._generation, self._metadata.node_id))
        self._add_damage(beat.check.damage if beat and beat.check else ())
        self._resumed.set()

    def note_loss(self, key: str) -> None:
        """Puts everything in doubt, because the snapshot or a key store is not in the bucket."""
        if key not in self._missed:
            self._missed.add(key)
            self._doubt_all()

    def _doubt_all(self) -> None:
        self._doubt_at = self._now()
        for each in (self._labeled, *self._watched.values()):
            each.hasten()

    def note_damage(self, findings: Iterable[ObjectFinding]) -> None:
        """Takes the findings of a verification. They are repaired after it, so that it names them all."""
        damage = _damage_of(findings)
        self._add_damage(damage)
        for each in damage:
            if watched := self._watched.get(folder_of(each.key)):
                watched.suspects.add(each.key)
                watched.led.remote.kept_from = 0
                watched.led.remote.log.notify_progress()
                watched.hasten(self._now() + LOOK_SECONDS)
            elif each.key.startswith(FOLDER):
                self._labeled.hasten(self._now() + LOOK_SECONDS)

    def check_damage_now(self) -> None:
        for folder in self._damaged:
            if schedule := self._labeled if folder == FOLDER else self._watched.get(folder):
                schedule.hasten()

    # -- the schedule ----------------------------------------------------------------------------------------

    async def _run(self, tasks: Tasks) -> None:
        await self._resumed.wait()
        await self._follow_leaderships()
        self._doubt_all()
        tasks.spawn(self._watch_labeled_objects(), "check the backup's metadata and keys")
        while True:
            async for watched in iterate_with_pauses(list(self._watched.values()), 256):
                if self._store.writable and self._is_due(watched):
                    watched.working = True
                    tasks.spawn(
                        self._check_partition(watched), f"check the backup of {watched.led.partition}"
                    )
            await asyncio.sleep(max(TICK_SECONDS, len(self._watched) / PARTITIONS_PER_SECOND))
            await self._follow_leaderships()
            self._report_denials()

    def _report_denials(self) -> None:
        """The store's own fault ends with the next check that succeeds, even that of another partition."""
        denial = next((each.denial for each in self._watched.values() if each.denial is not None), None)
        if denial is None:
            self._store.faults.clear(_DENIED)
        else:
            self._store.faults.report(_DENIED, denial.reason, denial.message)

    async def _follow_leaderships(self) -> None:
        watched, now, now_ms = {}, self._now(), self._store.clock.now_ms()
        async for led in iterate_with_pauses(list(self._tiering.led.values()), 256):
            known = self._watched.get(led.remote.folder)
            if known is None or known.led is not led:
                check = PartitionCheck(led, self._metadata, self._key_of)
                known = _Watched(since=now, since_ms=now_ms, led=led, check=check)
            watched[led.remote.folder] = known
        self._watched = watched
        for folder in [folder for folder in self._damaged if folder != FOLDER]:
            if folder in watched:
                self._kept_since.pop(folder, None)
                continue
            leader_knows_at = self._kept_since.setdefault(folder, now) + self._look_s
            leader_has_checked = (
                self._all_checked_at > leader_knows_at and now > leader_knows_at + self._look_s
            )
            if leader_has_checked or topic_of(self._metadata.image, folder) is None:
                self._set_damage(folder, ())

    def _is_due(self, watched: _Watched) -> bool:
        remote = watched.led.remote
        if not remote.taken and not watched.led.failures:
            return False  # The leader is still taking the manifest over.
        trimmed = remote.start != watched.start and remote.folder in self._damaged
        if not watched.working and (trimmed or remote.taken != watched.taken or self._new_faults(watched)):
            watched.taken, watched.start = remote.taken, remote.start
            watched.faults = self._open_faults(remote.folder)
            watched.hasten()
        return watched.is_due(self._now(), self.interval_s)

    def _new_faults(self, watched: _Watched) -> bool:
        return not self._open_faults(watched.led.remote.folder) <= watched.faults

    def _open_faults(self, folder: str) -> frozenset[str]:
        """Returns the keys of the objects that a read, an upload or a sweep has found missing or altered."""
        faults = self._store.faults
        keys = (folder + name for name in faults.by_folder.get(folder, ()))
        return frozenset(key for key in keys if faults.open[key][0] in DAMAGE_REASONS)

    # -- partitions ------------------------------------------------------------------------------------------

    async def _check_partition(self, watched: _Watched) -> None:
        remote, is_whole = watched.led.remote, False
        watched.retry_at = math.inf
        try:
            if not remote.found_no_head:
                await self._look_since(watched.since)  # The former leader may have known of damage.
            is_whole = await self._check_and_repair(watched)
        except RivvenError as error:  # The store has reported it, or the leadership has ended.
            if isinstance(error, Denied):
                watched.denial = error.with_traceback(None)
                self._report_denials()
            if not remote.closed and (damaged := self._damaged.get(remote.folder)):
                self._set_damage(remote.folder, damaged.objects.values(), f"the repair waits: {error}")
        except Exception:  # noqa: BLE001 - whatever has failed, it is tried again
            _log.exception("the check of the backup of %s has failed", watched.led.partition)
        finally:
            watched.working = False
        watched.faults = self._open_faults(remote.folder)
        if is_whole:
            watched.pause = RETRY_SECONDS
        else:
            watched.back_off(self._now(), self.interval_s)

    async def _check_and_repair(self, watched: _Watched) -> bool:
        """Returns whether the partition's backup is whole."""
        remote, folder = watched.led.remote, watched.led.remote.folder
        for _ in ("the head", "the pieces", "what was uploaded again"):
            async with self._checking:
                began, began_ms, start = self._now(), self._store.clock.now_ms(), remote.start
                faults, suspects = self._open_faults(folder), set(watched.suspects)
                known = self._damaged[folder].objects.keys() if folder in self._damaged else ()
                loss = await watched.check.find_loss(
                    {*faults, *suspects, *known, *self._reported.get(folder, ())}
                )
            if remote.closed:
                return False
            if watched.suspects - suspects:  # A verification has found more meanwhile, and has a check made.
                remote.kept_from = 0
                return False
            watched.checked_at, watched.checked_ms, watched.start = began, began_ms, start
            watched.denial = None
            damage = _damage_of(loss.findings)
            if loss.has_head:
                watched.suspects.clear()
                # A fault of the head is the leader's own, which ends it when it can use the head.
                for key in faults - {folder, folder + HEAD_NAME, *(each.key for each in damage)}:
                    self._store.faults.clear(key)
            else:
                watched.suspects.update(known)  # They could not be checked.
            self._set_damage(folder, damage, watched.check.describe_obstacle(loss) if damage else "")
            if not damage or not await watched.check.repair(loss):
                return not damage
        return False

    # -- the snapshot, the key stores and the heartbeats -----------------------------------------------------

    async def _watch_labeled_objects(self) -> None:
        schedule = self._labeled
        while True:
            if self._store.writable and self._uploader.has_uploaded:
                if schedule.is_due(self._now(), self.interval_s):
                    await self._check_labeled_objects()
                try:
                    await self._look_since(self._now() - self._look_s)
                except RivvenError:  # The store has reported it.
                    await asyncio.sleep(RETRY_SECONDS)
            await asyncio.sleep(TICK_SECONDS)

    async def _check_labeled_objects(self) -> None:
        schedule, store, is_whole = self._labeled, self._store, False
        began, began_ms = self._now(), store.clock.now_ms()
        schedule.retry_at = math.inf
        try:
            with store.reporting_faults("checking the backup's metadata and keys"):
                contents = await object_format.read_contents(store.bucket)
                check, members = BucketCheck(store.bucket, contents), self._needed_members(contents)
                await check.verify_backup(self._generation, members, await self._secret())
        except RivvenError as error:  # The store has reported it.
            if isinstance(error, Denied):
                schedule.denial = error.with_traceback(None)
        else:
            schedule.checked_at, schedule.checked_ms, schedule.denial = began, began_ms, None
            self._set_damage(FOLDER, _damage_of(check.findings))
            is_whole = not check.findings
            self._missed &= {each.key for each in check.findings}
            for each in check.findings:
                if each.problem == "missing":
                    self.note_loss(each.key)
            if check.findings:
                self._uploader.upload_all_again()
        if is_whole:
            schedule.pause = RETRY_SECONDS
        else:
            schedule.back_off(self._now(), self.interval_s)

    @property
    def _own_member(self) -> int:
        node = self._metadata.image.nodes.by_id.get(self._metadata.node_id)
        return node.member if node else 0

    def _needed_members(self, contents: Contents) -> list[int]:
        """Returns the members whose key stores are checked: this node, the others whose store a restore would
        open, and those that are down and alone have a remote key. A running node misses its own store.
        """
        image = self._metadata.image
        members = {node.member for node in image.nodes.by_id.values()}
        alive = {image.nodes.by_id[node].member for node in image.nodes.alive} or {0}
        stored = {label.member for label in contents.stores.values() if label.generation == self._generation}
        needed = {self._own_member} | (members & stored)
        backed_up = {key_id for label in contents.stores.values() for key_id in label.remote_keys}
        for state in image.remote_keys.values():
            for key_id, holders in state.holders.items():
                if key_id not in backed_up and alive.isdisjoint(holders):
                    needed.update(holders)
        return sorted(needed)

    async def _look_since(self, since: float) -> None:
        """Lists the backup's own folder and reads the heartbeats, unless a look has begun after `since`."""
        async with self._looking:
            if self._looked_at > since:
                return
            began, had_uploaded, bucket = self._now(), self._uploader.has_uploaded, self._store.bucket
            with self._store.reporting_faults("reading the heartbeats"):
                keys = [each.key for each in await bucket.list(FOLDER)]
                contents = await object_format.read_contents(bucket, (key for key in keys if "/node-" in key))
            self._looked_at = began
        own = {
            object_format.snapshot_key(self._generation),
            object_format.store_key(self._generation, self._own_member),
        }
        lacks_any = had_uploaded and not own.issubset(keys)
        if (lacks_any or contents.altered) and FOLDER not in self._damaged:
            self._labeled.hasten()
        self._take_reports(contents)
        if not has_unchecked_partitions(contents, self._generation):
            self._all_checked_at = began
        self.uploaded_ms = uploaded_until_ms(contents, self._generation) or self.uploaded_ms

    def _take_reports(self, contents: Contents) -> None:
        reported: dict[str, set[str]] = {}
        for beat in contents.heartbeats.values():
            if beat.check and beat.node != self._metadata.node_id:
                for each in beat.check.damage[:NAMED]:
                    reported.setdefault(folder_of(each.key), set()).add(each.key)
        for folder, keys in reported.items():
            watched = self._watched.get(folder)
            if watched and not keys <= self._reported.get(folder, set()):
                watched.hasten()
        self._reported = reported
