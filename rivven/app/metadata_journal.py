"""A single node's metadata journal, which proves that a topic was deleted, and its check of the partitions.

A start may find partitions of a topic that the metadata lacks. There are two causes:

| cause | how a start knows | what it does |
|---|---|---|
| a crash interrupted the topic's deletion | the journal has the deletion | removes partitions and keys |
| the journal is older than the partitions | the journal has no such record | refuses, and removes nothing |

Compaction drops the records of deletions. So it waits until no deleted topic has a partition left.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from uuid import UUID

from rivven.cluster.metadata import records
from rivven.cluster.metadata.topic_state import Topic
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.log.checkpoint import CHECKPOINT_NAME, ENDS_NAME
from rivven.log.directory import LogDirectory
from rivven.machine.journal_sealing import JournalKey
from rivven.machine.local_journal import LocalJournal
from rivven.machine.state_machine import JournalRecord
from rivven_shared.listing import first_few

_log = logging.getLogger("rivven.app")

OLD_JOURNAL_WARNING = "an older journal undoes later changes, so repeat revocations, denials and masks"

_DELETION_KEY = b"topic-deleted/"
"""The prefix of the key of a `TopicDeleted` record in the journal."""


class MetadataJournal(LocalJournal):
    """A `LocalJournal` that keeps the record of a topic's deletion for as long as it has partitions."""

    def __init__(
        self,
        directory: LogDirectory,
        path: str,
        key: JournalKey | None,
        *,
        was_sealed: bool,
        compacted: Callable[[int], None],
    ) -> None:
        super().__init__(
            directory.files,
            path,
            directory.committer,
            directory.threads,
            key,
            was_sealed=was_sealed,
            compacted=compacted,
        )
        self._logs = directory
        self.deleted_ids: set[UUID] = set()
        """The ids of the topics whose deletion is recorded in the journal.

        A compaction of the journal drops those that have no partitions left on disk.
        """

    async def load(self) -> AsyncIterator[JournalRecord]:
        async for record in super().load():
            self._note_deletion(record)
            yield record

    def append(self, records: Sequence[JournalRecord]) -> asyncio.Future[int]:
        durable = super().append(records)
        for record in records:
            self._note_deletion(record)
        return durable

    def _note_deletion(self, record: JournalRecord) -> None:
        if record.key and record.key.startswith(_DELETION_KEY):
            with suppress(ValueError):  # The metadata machine reports a record that cannot be read.
                self.deleted_ids.add(records.decode(record).topic_id)

    @property
    def compaction_due(self) -> bool:
        if not super().compaction_due:
            return False
        if self.deleted_ids:
            self.deleted_ids &= {topic_id for topic_id, _ in self._logs.partitions_on_disk()}
        return not self.deleted_ids

    def check_partitions(self, topics: Mapping[UUID, Topic]) -> None:
        """Raises StartFailed unless the partitions on disk match `topics`, which were loaded from this
        journal.
        """
        self._refuse_newer_partitions(topics)
        self._refuse_empty_folder(topics)

    def _refuse_empty_folder(self, topics: Mapping[UUID, Topic]) -> None:
        """Raises StartFailed if the folder of partitions is unexpectedly empty, as when
        its volume is not mounted.

        A start would put new partitions below the mount point, where the volume would later hide them.
        """
        logs = self._logs
        if logs.partitions_on_disk() or not any(topic_id in topics for topic_id, _ in logs.stored()):
            return
        raise unmounted_volume_failure(logs.context.partitions_path)

    def _refuse_newer_partitions(self, topics: Mapping[UUID, Topic]) -> None:
        """Raises StartFailed for a partition that the journal neither knows nor has
        deleted: the journal is outdated.
        """
        unknown = sorted(
            f"{topic_id}-{index}"
            for topic_id, index in self._logs.partitions_on_disk()
            if topic_id not in self.deleted_ids
            and (topic_id not in topics or index >= topics[topic_id].partitions)
        )
        if not unknown:
            return
        for name in unknown[1:]:  # The operator needs every name to move the folders.
            _log.error("%s does not know the partition %s", self._path, name)
        raise StartFailed(
            f"the metadata journal {self._path} is older than the partitions: it does not know"
            f" {first_few(unknown, 1)}",
            "nothing was removed. Put back a newer journal, or restore the whole data directory. To go on"
            f" without a partition, move its folder out of {self._logs.context.partitions_path};"
            f" {OLD_JOURNAL_WARNING}",
            ExitCode.STORAGE,
        )


def unmounted_volume_failure(folder: str) -> StartFailed:
    return StartFailed(
        f"{folder} has none of this broker's partitions: its volume may not be mounted",
        "mount it, or restore the whole data directory. If the records are lost for good, remove"
        f" {CHECKPOINT_NAME} and {ENDS_NAME}: all topics then begin empty, at offset 0",
        ExitCode.STORAGE,
    )
