"""The metrics of what is stored: commits, partitions, compaction, and the keys of what is encrypted.

The log and the keys call these methods as observers, and each is O(1). They open nothing and see no key. A
caller passes in a number, or a function that reads it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from rivven.telemetry.fsync_latency import RecentCommits, WalState
from rivven.telemetry.instruments import Counter, Gauge
from rivven.telemetry.registry import Registry

COMMIT_FILES_BUCKETS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1000)

KEK_STATES = ("enabled", "disabled", "pending-destruction", "destroyed", "missing", "previous", "unknown")

COMPACTION_TOTALS = {
    "passes": ("rivven_compaction_passes_total", "Compaction passes that completed."),
    "failures": ("rivven_compaction_failures_total", "Compaction passes that failed."),
    "bytes_read": ("rivven_compaction_read_bytes_total", "Bytes of segments that compaction read."),
    "bytes_written": ("rivven_compaction_written_bytes_total", "Bytes of segments that compaction wrote."),
    "records_removed": ("rivven_compaction_removed_records_total", "Records that compaction removed."),
    "unreadable_batches": (
        "rivven_unparseable_batches_total",
        "Batches with a valid checksum whose records compaction could not parse; they are kept.",
    ),
    "uncleanable_partitions": (
        "rivven_uncleanable_partitions",
        "Partitions that compaction skips until restart because their data is damaged.",
    ),
}
"""The fields of the compactor's totals and the metrics that show them."""


class StorageMetrics(Registry):
    """Storage and key metrics, updated on the event loop."""

    recent_commits: RecentCommits | None
    wal_state: Callable[[], WalState]
    _wal_size: Gauge

    def _define_storage(self) -> None:
        self._define_log()
        self._define_keys()
        self._define_compaction()
        self._define_remote()

    def commit_round(self, files: int, seconds: float) -> None:
        """Record one round of disk syncs, which made everything written so far durable."""
        self.commit_seconds.observe(seconds)
        self.commit_files.observe(files)
        if self.recent_commits is not None:
            self.recent_commits.add(files, seconds)

    def watch_commits(
        self,
        monotonic: Callable[[], float],
        wal_bytes: Callable[[], float],
        wal_state: Callable[[], WalState],
    ) -> None:
        """Starts tracking the last minute's rounds of disk syncs, and sets the functions that supply the
        metrics of the write-ahead log.
        """
        self.recent_commits = RecentCommits(monotonic)
        self._wal_size.source, self.wal_state = wal_bytes, wal_state

    def recovery_truncated(self, size: int) -> None:
        """Records in the metrics that recovery has cut an incomplete tail of `size` bytes off a partition's
        log.
        """
        self.recovery_cuts.value += 1
        self.recovery_cut_bytes.value += size

    def worker_start_failed(self) -> None:
        """Counts a worker process that could not be started."""
        self._worker_start_failures.value += 1
        self.is_worker_start_failing = True

    def remote_faults(self, reason: str, count: int) -> None:
        """Set the number of current faults of the bucket that have this reason."""
        self._remote_faults.labelled(reason).set(count)

    def watch_log(
        self,
        partitions: Callable[[], float],
        offline: Callable[[], float],
        size: Callable[[], float],
        free: Callable[[], float],
    ) -> None:
        """Sets the functions that supply the metrics of the log directory's partitions, offline partitions,
        used and free bytes.
        """
        self._partitions.source = partitions
        self._offline.source = offline
        self._log_size.source = size
        self._free.source = free

    def watch_tiering(
        self, uploaded: Callable[[], float], waiting: Callable[[], float], size: Callable[[], float]
    ) -> None:
        """Sets the functions that supply the metrics of tiered storage: the bytes that were uploaded, that
        wait for upload, and that are in the bucket.
        """
        self._uploaded.source, self._to_upload.source, self._remote_size.source = uploaded, waiting, size

    def watch_backup(self, age: Callable[[], float], interval: Callable[[], float]) -> None:
        """Sets the functions that supply the backup's time gauges.

        A broker without a backup has no samples of them.
        """
        self._backup_age.labelled().source, self._backup_interval.labelled().source = age, interval

    def watch_unreadable(self, batches: Callable[[], float]) -> None:
        """Sets the function that supplies the metric of the number of unreadable batches."""
        self._unreadable.source = batches

    def watch_erasures(self, count: Callable[[str], float]) -> None:
        """Sets the function that supplies the metric of the number of erasure orders in a state."""
        for state, gauge in self._erasures.items():
            gauge.source = partial(count, state)

    def watch_checking(self, read_bytes: Callable[[], float], damaged: Callable[[], float]) -> None:
        """Sets the functions that supply the metrics with the totals of the background check for disk
        corruption.
        """
        self._checked.source, self._found_damaged.source = read_bytes, damaged

    def watch_compaction(self, sources: Mapping[str, Callable[[], float]]) -> None:
        """Sets the functions that supply the metrics with the compactor's totals, named as in
        `COMPACTION_TOTALS`.
        """
        for name, source in sources.items():
            self._compaction[name].source = source

    def watch_uncompacted(self, size: Callable[[], float]) -> None:
        """Sets the function that supplies the metric of the bytes that wait for compaction."""
        self._uncompacted.source = size

    def keys_counted(
        self,
        keks: Mapping[str, int],
        *,
        topic_keys: int,
        older_topic_keys: int,
        newest_percent: float,
    ) -> None:
        """Set the gauges that count encryption keys. `keks` counts the key-encryption keys by state."""
        for state in KEK_STATES:
            self._keks.labelled(state).set(keks.get(state, 0))
        self._topic_keys.set(topic_keys)
        self._older_topic_keys.set(older_topic_keys)
        self._newest_percent.set(newest_percent)

    def watch_keys(
        self,
        calls: Mapping[tuple[str, str], Callable[[], float]],
        waiting_topics: Callable[[], float],
        data_keys: Callable[[], float],
    ) -> None:
        """Sets the functions that supply the metrics of key provider calls (by operation and outcome), topics
        with unavailable keys, and data keys in memory.
        """
        for (operation, outcome), source in calls.items():
            self._provider_calls.labelled(operation, outcome).source = source
        self._waiting_topics.source, self._data_keys.source = waiting_topics, data_keys

    def watch_key_work(
        self,
        done: Callable[[], float],
        left: Callable[[], float],
        erasing: Callable[[], float],
        waiting: Callable[[], float],
        pending: Callable[[], float],
        called_off: Callable[[], float],
    ) -> None:
        """Sets the functions that supply the metrics of work on encryption keys: the bytes re-encrypted and
        remaining, whether an erasure by key destruction is running or waiting, and pending certificates.
        """
        self._reencrypted.source, self._to_reencrypt.source = done, left
        self._erasing.source, self._erasing_waits.source = erasing, waiting
        self._pending_erasures.source, self._called_off_erasures.source = pending, called_off

    # --- definitions ----------------------------------------------------------------------------------------

    def _define_log(self) -> None:
        self.commit_seconds = self._histogram(
            "rivven_commit_seconds", "Time of one round of syncs to stable storage."
        ).labelled()
        self.commit_files = self._histogram(
            "rivven_commit_files", "Files made durable by one round.", bounds=COMMIT_FILES_BUCKETS
        ).labelled()
        self.recent_commits = None
        self.wal_state = lambda: "unused"
        self._wal_size = self._read_gauge(
            "rivven_wal_bytes", "Bytes of the write-ahead log, which is 0 while there is none."
        )
        self.recovery_cuts = self._counter(
            "rivven_recovery_cuts_total", "Partitions whose incomplete tail was truncated by recovery."
        ).labelled()
        self.recovery_cut_bytes = self._counter(
            "rivven_recovery_cut_bytes_total", "Bytes that recovery truncated and kept in side files."
        ).labelled()
        self._partitions = self._gauge("rivven_partitions", "Partitions on this node.").labelled()
        self._offline = self._gauge(
            "rivven_partitions_offline", "Partitions whose log is offline."
        ).labelled()
        self._log_size = self._gauge("rivven_log_bytes", "Bytes of all segments.").labelled()
        self._free = self._gauge(
            "rivven_disk_free_bytes", "Free bytes of the data directory's disk."
        ).labelled()

        self._erasures = {
            state: self._read_gauge(
                f"rivven_erasure_orders_{state}", f"The cluster's erasure orders that are {state}."
            )
            for state in ("waiting", "running")
        }
        self._unreadable = self._read_gauge(
            "rivven_unreadable_batches",
            "Stored batches that no consumer can read; the log of the broker names each with its place.",
        )

    def _define_keys(self) -> None:
        self._provider_calls = self._sampled_counter(
            "rivven_key_provider_calls_total",
            "Calls of the key provider; an outcome other than ok says whether a retry may help.",
            ("operation", "outcome"),
        )
        self._waiting_topics = self._read_gauge(
            "rivven_topics_without_keys",
            "Topics that are offline because their keys could not be fetched yet.",
        )
        self._data_keys = self._read_gauge("rivven_data_keys", "Keys of segments in memory.")
        self._keks = self._gauge("rivven_keks", "Key-encryption keys, by state.", ("state",))
        self._topic_keys = self._read_gauge("rivven_topic_keys", "Keys of topics.")
        self._older_topic_keys = self._read_gauge(
            "rivven_topic_keys_older", "Keys of topics that are not under the newest key-encryption key."
        )
        self._newest_percent = self._read_gauge(
            "rivven_keys_newest_percent",
            "Bytes of encrypted topics under the newest key-encryption keys, percent.",
        )
        self._reencrypted = self._read_gauge(
            "rivven_reencryption_done_bytes", "Bytes of topics in re-encryption that are done."
        )
        self._to_reencrypt = self._read_gauge(
            "rivven_reencryption_left_bytes", "Bytes of topics in re-encryption that are left."
        )
        self._erasing = self._read_gauge("rivven_erasures_running", "1 while a topic is being shredded.")
        self._erasing_waits = self._read_gauge(
            "rivven_erasures_waiting",
            "1 while shredding is stalled and being retried; `rivven keys list` says why.",
        )
        self._pending_erasures = self._read_gauge(
            "rivven_erasures_pending", "Erasure certificates that wait for the provider to destroy keys."
        )
        self._called_off_erasures = self._read_gauge(
            "rivven_erasures_called_off",
            "Pending erasure certificates that will not complete by waiting; `rivven keys certificates` "
            "says why.",
        )

    def _define_remote(self) -> None:
        self._remote_faults = self._gauge(
            "rivven_remote_faults", "Current faults of the bucket; the log names each.", ("reason",)
        )
        self._uploaded = self._read_counter(
            "rivven_remote_uploaded_bytes_total", "Bytes of records that this node has put into the bucket."
        )
        self._to_upload = self._read_gauge(
            "rivven_remote_waiting_bytes",
            "Bytes of the partitions that this node leads that are not uploaded yet.",
        )
        self._backup_age = self._gauge(
            "rivven_remote_backup_age_seconds",
            "The age of this node's oldest record or change that the backup lacks; infinite at first.",
        )
        self._backup_interval = self._gauge(
            "rivven_remote_backup_interval_seconds", "The value of `storage.remote.backup_interval`."
        )
        self._remote_size = self._read_gauge(
            "rivven_remote_bytes", "Bytes in the bucket of the partitions that this node leads."
        )

    def _define_compaction(self) -> None:
        self.is_worker_start_failing = False
        """True from a failed start of a worker process until the health check has started one."""
        self._worker_start_failures: Counter = self._counter(
            "rivven_worker_start_failures_total",
            "Worker processes that could not start; compaction and lookups by time need them.",
        ).labelled()
        self._uncompacted = self._read_gauge(
            "rivven_uncompacted_bytes",
            "Bytes of closed segments that compaction can reach and has not compacted.",
        )
        self._checked = self._read_counter(
            "rivven_checked_bytes_total", "Bytes of segments that the background check has read."
        )
        self._found_damaged = self._read_counter(
            "rivven_check_damaged_partitions_total", "Partitions that the background check took offline."
        )
        self._compaction: dict[str, Gauge] = {}
        for total, (name, doc) in COMPACTION_TOTALS.items():
            kind = self._read_counter if name.endswith("_total") else self._read_gauge
            self._compaction[total] = kind(name, doc)
