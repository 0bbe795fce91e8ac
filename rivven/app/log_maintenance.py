"""Starts the background work on the logs: retention, compaction, checks, examination and metrics."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache, partial
from typing import TYPE_CHECKING

from rivven.app.services import Services
from rivven.background.retention_holds import RetentionHolds
from rivven.cluster.retention import run_retention
from rivven.http.relay.job_questions import FindUnfinishedJobs
from rivven.log.compaction.compactor import Compactor
from rivven.log.damage_check import LogChecker
from rivven.log.partition_log import PartitionLog
from rivven.log.upgrade_check import Examiner
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.telemetry.storage_metrics import COMPACTION_TOTALS
from rivven_shared.names import CACHE_PREFIX

if TYPE_CHECKING:
    from rivven.background.topic_usage import TopicUsage


def start_retention(s: Services) -> None:
    """Delete expired segments and producers in the background."""
    segments_ms = s.metadata.static_broker_values["log.retention.check.interval.ms"]
    producers_ms = s.metadata.static_broker_values["producer.id.expiration.check.interval.ms"]
    assert isinstance(segments_ms, int)
    assert isinstance(producers_ms, int)
    directory = s.storage.directory
    assert directory is not None

    def on_commit(_events: object = ()) -> None:
        directory.set_producer_expiration(s.metadata.broker_number("producer.id.expiration.ms"))

    on_commit()
    s.metadata.on_commit(on_commit)
    seconds = min(segments_ms, producers_ms) / 1000
    holds = RetentionHolds(s)
    s.questions.add(FindUnfinishedJobs.answered_by(holds.answer))
    s.tasks.spawn(run_retention(s.replicas, directory, s.clock, seconds, holds.refresh), "retention")


def start_compaction(s: Services) -> Compactor:
    """Starts log compaction in the background."""
    setting = s.metadata.broker_number
    directory = s.storage.directory
    assert directory is not None
    examiner = Examiner(
        directory.path,
        threads=directory.threads,
        logs=lambda: [partition.log for partition in s.replicas],
        workers=s.cleaners,
        files=directory.files,
        keys=s.storage.topic_keys,
        claims=s.rewritten_now,
        clock=s.clock,
    )
    s.metrics.watch_unreadable(examiner.unreadable)
    s.tasks.spawn(examiner.run(), "examination")

    def compactable() -> Iterable[PartitionLog]:
        """Yields the logs to compact. With min.compaction.lag.ms, a log waits until its true timestamps are
        known. A full disk allows none, because new segments would use up the reserve for deletions."""
        if s.storage.is_full():
            return
        for partition in s.replicas:
            log = partition.log
            if partition.soft_deleted or (log.config.min_compaction_lag_ms and examiner.is_pending(log)):
                continue
            # A new leader builds a cache's index from the log, so every replica keeps its history short.
            if log.config.compacted and strip_namespace_prefix(partition.topic_name).startswith(CACHE_PREFIX):
                log.roll_early_if_due(s.clock.now_ms())
            yield log

    compactor = Compactor(
        logs=compactable,
        workers=s.compaction_workers,
        files=s.storage.files,
        keys=s.storage.topic_keys,
        claims=s.rewritten_now,
        clock=s.clock,
        dedupe_buffer_bytes=setting("log.cleaner.dedupe.buffer.size"),
        backoff_ms=setting("log.cleaner.backoff.ms"),
        quick_workers=s.cleaners,
    )

    def on_commit(_events: object) -> None:
        compactor.dedupe_buffer_bytes = setting("log.cleaner.dedupe.buffer.size")
        compactor.set_backoff(setting("log.cleaner.backoff.ms"))

    s.metadata.on_commit(on_commit)
    totals = compactor.totals
    s.metrics.watch_compaction({name: partial(getattr, totals, name) for name in COMPACTION_TOTALS})
    s.metrics.watch_uncompacted(compactor.backlog.uncompacted_bytes)
    s.tasks.spawn(compactor.run(), "compaction")
    return compactor


def start_log_checks(s: Services) -> None:
    """Check for silent disk corruption in the background."""
    config = s.config.storage
    if config.check_bytes_per_second == 0:
        return
    checker = LogChecker(
        logs=lambda: [partition.log for partition in s.replicas],
        workers=s.cleaners,
        clock=s.clock,
        bytes_per_second=config.check_bytes_per_second,
        interval_seconds=config.check_interval_secs,
    )
    totals = checker.totals
    s.metrics.watch_checking(lambda: totals.bytes_read, lambda: totals.damaged)
    s.tasks.spawn(checker.run(), "checking")


def watch_storage_metrics(s: Services) -> None:
    """Report the stored data, the metadata's commits and the free space in the metrics."""

    @cache
    def usage() -> TopicUsage:
        from rivven.background.topic_usage import TopicUsage  # Only a scrape needs this.

        return TopicUsage(s)

    s.metrics.refreshers.append(lambda: usage().refresh())
    s.metadata.commit_timed = s.metrics.metadata_commit_seconds.observe
    s.metrics.watch_commits(s.clock.monotonic, lambda: s.replicas.directory.wal_bytes, s.storage.wal_state)
    s.metrics.watch_log(
        lambda: len(s.replicas),
        lambda: sum(not partition.online for partition in s.replicas),
        lambda: sum(partition.log.disk_bytes for partition in s.replicas),
        s.storage.free_bytes,
    )
