"""Copies of one cluster on one bucket. Each site has its own metadata and disks, and the real backup."""

from __future__ import annotations

from copy import deepcopy
from types import SimpleNamespace
from typing import NamedTuple
from uuid import UUID

from rivven.cluster.metadata import records
from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.identifiers import Identifiers
from rivven.cluster.metadata.regions import Location
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.bucket_check import Unreported
from rivven.features.tiered_storage.backup.download_plan import DownloadPlan
from rivven.features.tiered_storage.backup.restore_preparation import Restoration
from rivven.features.tiered_storage.backup.restored_directory import _restore_logs
from rivven.features.tiered_storage.backup.restored_metadata import restored_events
from rivven.features.tiered_storage.backup.status_and_verify import RemoteInspection
from rivven.features.tiered_storage.backup.writer import BackupWriter, StoreCopy
from rivven.log.directory import LogDirectory
from rivven.machine.journal_frames import records_of
from rivven.records.batch import iterate_batches, read_records
from rivven.remote.manifest import HEAD_NAME, decode_head, decode_page, topic_folder
from rivven.remote.store import OwnerMark, RemoteStore, read_owner
from tests.simulation.replication.nodes import Threads
from tests.simulation.tiering.single import SingleWorld
from tests.simulation.tiering.world import TieredWorld

SECRET = bytes(32)
BACKUP_SECONDS = 1.4


class Acknowledged(NamedTuple):
    topic_id: UUID
    offset: int
    value: bytes
    at_ms: int


async def _secret():
    return SECRET


class Controller:
    """The `Membership` that the backup needs."""

    leased = True

    def __init__(self, site, node_id):
        self._site, self.node_id = site, node_id

    @property
    def controller(self):
        return min(self._site.up, default=-1)


class Site:
    """A mixin for the worlds. `known` has the changes of the bucket that this copy of the state has begun."""

    def join(self, operator, place):
        self.loop.close()
        self.operator, self.site = operator, place
        self.loop, self.random, self.bucket = operator.loop, operator.random, operator.bucket
        self.acknowledged, self.known, self.given_up = [], set(), {}
        """`given_up` has, by topic, the offset below which the operator has deleted records on purpose."""
        operator.sites.append(self)
        return self

    def take(self, commits):
        for events in commits:
            for event in events:
                self.machine.apply(event)
            self.commits.append(events)

    def copy_of_disks(self):
        """As a snapshot by the file system makes it, whether the nodes run or not."""
        copy = new_site(self.operator, len(self.ids), self.backup, self.site)
        copy.take(self.commits[1:])
        copy.disks, copy.crashed = deepcopy(self.disks), self.crashed | set(self.up)
        for node in self.up:
            copy.disks[node].crash(self.random)
        copy.acknowledged, copy.known = list(self.acknowledged), set(self.known)
        copy.given_up = dict(self.given_up)
        return copy

    @property
    def generation(self):
        return self.image.of(Identifiers).generation

    async def started(self, process):
        self.operator.watch(self, process)
        process.inspection = RemoteInspection(process.store, process.metadata, process.tiering, None, None)
        if self.backup:
            process.backup = BackupWriter(
                process.store,
                process.metadata,
                process.replicas,
                Controller(self, process.node_id) if process.clustered else None,
                SimpleNamespace(get=_secret),
                lambda: StoreCopy({}, b'{"kek": "simulated"}', SECRET),
                lambda: 0,
                BACKUP_SECONDS,
            )
            process.tasks.spawn(process.backup.run(), "backup")
        await super().started(process)

    def sweeps(self, process):
        return super().sweeps(process) and not (self.backup and process.backup.lists_deleted_topics)

    def admitted(self):
        return bool(self.up) and all(process.store.writable for process in self.up.values())

    def superseded(self):
        return bool(self.up) and all(process.store.superseded for process in self.up.values())


class ClusterSite(Site, TieredWorld):
    pass


class SingleSite(Site, SingleWorld):
    pass


def new_site(operator, size, backup, place):
    site = SingleSite(0, backup=backup) if size == 1 else ClusterSite(0, size, backup=backup)
    return site.join(operator, place)


def backed_up_image(site):
    """The metadata that a restore would take, or None."""
    stored = site.bucket.objects
    keys = [key for key in map(object_format.snapshot_key, range(site.generation + 1)) if key in stored]
    if not keys:
        return None
    image = MetadataMachine(site.image.broker).image
    for record in records_of(object_format.unseal(keys[-1], stored[keys[-1]], SECRET)):
        image.apply(records.decode(record))
    return image


def values_in(stored, image, topic_id):
    """By offset, what the bucket has of a topic for a cluster with this metadata."""
    folder = f"{topic_folder(topic_id, image.of(RemoteFolders).era(topic_id))}0/"
    if topic_id not in image.topics_by_id or folder + HEAD_NAME not in stored:
        return {}
    head, values = decode_head(folder, stored[folder + HEAD_NAME]), {}
    pages = [page for page in head.pages if folder + page.name in stored]
    paged = [piece for page in pages for piece in decode_page(folder, page, stored[folder + page.name])]
    for piece in (*paged, *head.pieces):
        batches = stored.get(folder + piece.name, b"")[: piece.size]
        for at, header in iterate_batches(batches):
            values |= {record.offset: record.value for record in read_records(batches, at, header)}
    return {offset: value for offset, value in values.items() if offset >= head.start}


async def restored(old, place):
    return await restore_into(new_site(old.operator, 1, True, place), old)


async def restore_into(site, old, room=1 << 40):
    """`rivven cluster restore --force` for a single node, without the backup's keys."""
    operator, bucket, image = old.operator, old.bucket, backed_up_image(old)
    backup = SimpleNamespace(
        image=image, contents=await object_format.read_contents(bucket), keys_of=lambda _: []
    )
    defaults = site.image.broker.topic_defaults(image.broker_configs)
    restoration = Restoration(RemoteStore(bucket, Unreported(), site), backup, defaults, ())
    owner, etag = await read_owner(bucket)
    await restoration.survey()
    await restoration.fence(OwnerMark(owner.cluster_id, owner.generation + 1), etag)
    events = restored_events(image, owner.generation + 1, None, Location(""), (), restoration.epoch_of, 0)
    site.take([tuple(events)])

    keys, operator.threads = site.keys[1], Threads(operator.random)
    keys.waiting = dict
    directory = LogDirectory.open("/data", site.disks[1], operator.threads, site, node_id=1, keys=keys)
    downloads = DownloadPlan(restoration, room=0 if owner.generation % 2 else room)
    storage = SimpleNamespace(directory=directory, topic_keys=keys)
    await _restore_logs(storage, restoration, downloads, resume=False)
    await directory.close()
    site.disks[1].restart()
    site.given_up = dict(old.given_up)
    return site
