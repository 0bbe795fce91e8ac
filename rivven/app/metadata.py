"""Opens the metadata from its journal, for a start or an offline tool, and follows its changes.

`cluster.metadata` makes the decisions. This driver applies their effects after they are committed.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from uuid import UUID

from rivven.app.client_limits import topic_name_rule
from rivven.app.founding import refuse_to_found_again
from rivven.app.metadata_journal import OLD_JOURNAL_WARNING
from rivven.app.missing_data_check import require_data
from rivven.app.storage import Storage
from rivven.clock import Clock, SystemClock
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.regions import NOWHERE, Location
from rivven.cluster.metadata.service import MetadataRunner, MetadataService
from rivven.cluster.metadata.topics import TopicEvent
from rivven.cluster.replicas import Replicas
from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.errors import RivvenError
from rivven.telemetry import Metrics
from rivven.workers.pool import WorkerPool


def new_state_machine(config: Config) -> MetadataMachine:
    return MetadataMachine(EffectiveBrokerConfigs(config.node.id, config.broker), topic_name_rule(config))


def make_metadata(
    config: Config, storage: Storage, clock: Clock, tasks: Tasks, runner: MetadataRunner | None = None
) -> MetadataService:
    """Builds the metadata service: on a cluster's replicated log, or else on the single node's journal, which
    `open_metadata` then reads.
    """
    metadata = MetadataService(
        runner or storage.metadata_journal(),
        clock,
        tasks,
        node_id=config.node.id,
        broker=config.broker,
        entropy=os.urandom,
        cluster_id=storage.cluster_id,
        topic_names=topic_name_rule(config),
    )
    metadata.disk_is_full = storage.is_full
    return metadata


async def open_metadata(metadata: MetadataService, storage: Storage) -> None:
    """Load the metadata from its journal and check that it fits the directory. Raises StartFailed."""
    try:
        await metadata.start()
        await storage.metadata_opened()
    except (RivvenError, OSError) as error:
        raise StartFailed(
            f"the metadata cannot be read: {error}",
            "keep a copy of the file named, and restore it, or the whole data directory, from the newest"
            f" backup; {OLD_JOURNAL_WARNING}",
            ExitCode.STORAGE,
        ) from None
    if metadata.image.cluster_id != storage.cluster_id:
        raise StartFailed(
            f"the data directory belongs to cluster {storage.cluster_id}, its metadata to"
            f" {metadata.image.cluster_id}",
            "files of two data directories were mixed: put back this directory's own identity.json or"
            " metadata.journal",
            ExitCode.DATA_DIRECTORY,
        )
    storage.check_partitions(metadata.image.topics_by_id)


def follow_metadata(metadata: MetadataService, replicas: Replicas, tasks: Tasks) -> None:
    """Start the task that applies committed metadata changes to the local partitions."""
    changed = asyncio.Event()
    topic_ids: set[UUID] = set()
    defaults = metadata.topic_defaults

    def on_commit(events: tuple[object, ...]) -> None:
        replicas.observe(metadata.image)
        for event in events:
            if isinstance(event, TopicEvent):
                topic_ids.add(event.topic_id)
                replicas.follow_name(event.topic_id)
        changed.set()

    async def apply_changes() -> None:
        nonlocal defaults, topic_ids
        while True:
            await changed.wait()
            changed.clear()
            image = metadata.image
            if metadata.topic_defaults is not defaults:
                defaults = metadata.topic_defaults
                await replicas.reconfigure_all(defaults, image)
            due, topic_ids = topic_ids, set()
            await replicas.sync_with(image, due)

    metadata.on_commit(on_commit)
    tasks.spawn(apply_changes(), "follow the metadata")


@contextlib.asynccontextmanager
async def offline_storage(
    config: Config, restoring: str | None = None, *, dry_run: bool = False
) -> AsyncIterator[tuple[Storage, Tasks]]:
    """A data directory that no broker is using, with its keys, for offline tools. Raises StartFailed.

    `restoring` is the id of the cluster that is being restored into it. With `dry_run`, no file changes.
    """
    from rivven.log.offline.overlay_files import DryRun  # A broker never needs it.

    if restoring is None:
        require_data(config)
        refuse_to_found_again(config)  # Unlike a start, a tool cannot join.
    tasks, workers = Tasks(), WorkerPool()
    storage = Storage(config, SystemClock(), Metrics(), workers, DryRun() if dry_run else None)
    try:
        storage.open(restoring, restoring=restoring is not None)
        await storage.open_keys(tasks)
        yield storage, tasks
    finally:
        await tasks.cancel_all()
        await workers.close()
        await storage.close()


@contextlib.asynccontextmanager
async def offline_metadata(config: Config) -> AsyncIterator[MetadataService]:
    """The metadata of a single node that is stopped. Raises StartFailed."""
    async with offline_storage(config) as (storage, tasks):
        metadata = make_metadata(config, storage, SystemClock(), tasks)
        try:
            await open_metadata(metadata, storage)
            yield metadata
        finally:
            await tasks.cancel_all()
            await metadata.close()


def configured_location(config: Config) -> Location:
    regions, remote = config.region_settings, config.storage.remote
    if regions.region is None and regions.former_region is None:
        return NOWHERE
    bucket = None if remote is None else (remote.region or "").lower()
    return Location(regions.region or "", regions.former_region or "", bucket)
