"""The slow operations on a follower's log: truncation, and replacement by an empty log."""

from __future__ import annotations

import logging

from rivven.cluster.replicas import Replicas
from rivven.cluster.replication import follower_state
from rivven.cluster.replication.messages import Diverged, Restart
from rivven.cluster.replication.replica import Replica
from rivven.log.compaction import swap
from rivven.log.epochs import LeaderEpochs
from rivven.log.partition_log import PartitionLog
from rivven.telemetry import Metrics

_log = logging.getLogger("rivven.replication")


async def truncate(
    replicas: Replicas, replica: Replica, diverged: Diverged, node_id: int, metrics: Metrics
) -> None:
    """Truncates the log to the point at which it diverges from the leader's. Raises RivvenError."""
    log, row, committed = replica.log, replica.row, replica.high_watermark
    assert row is not None
    log.usable()
    offset = follower_state.truncation_offset(log, diverged)
    if log.log_start_offset <= offset < committed:
        # The leader's offset may lie inside a local batch, which is then truncated whole.
        offset = min(offset, (await replica.read_from(offset, 1)).first_offset)
    if offset < committed:
        lost = f"the leader, node {row.leader}, lacks the committed offsets {offset} to {committed - 1}"
        if not follower_state.may_lose_committed(log, committed, row):
            replica.take_offline_as_disputed(f"{lost}, and there was no unclean election")
            return
        _log.error("%s: %d records are lost by an unclean election: %s", replica, committed - offset, lost)
        metrics.unclean_lost_records.value += committed - offset
        if offset >= log.log_start_offset and not log.config.compacted:
            offset = await log.replica_writer.end_before(offset)
    # Compaction may have removed older values in favour of the records that are lost. This replica's high
    # watermark does not rule that out: it lags, and a crash sets it back.
    if follower_state.may_lose_committed(log, offset + 1, row) and (
        offset < log.log_start_offset or log.config.compacted or offset < _compacted_end(log)
    ):
        if follower_state.may_restart(log, 0, row, node_id):
            _log.warning("%s is copied anew: an unclean election has lost its offset %d", replica, offset)
            await replicas.renew(replica, 0, LeaderEpochs())
            metrics.replica_renewals.value += 1
        else:
            _leave_isr(log, f"an unclean election has lost its records from offset {offset}")
        return
    if offset < committed:
        replica.high_watermark = offset
    await log.replica_writer.truncate_to(offset)


async def discard_old(
    replicas: Replicas, replica: Replica, diverged: Diverged, node_id: int, metrics: Metrics
) -> None:
    """Takes one step towards emptying a replica from an old disk (`old_replicas`). Raises RivvenError.

    What an unclean election has lost is first cut off as on any follower, so that it is reported and saved.
    """
    log, row = replica.log, replica.row
    assert row is not None
    keeps_lost = False
    if follower_state.predates_unclean_election(log, row):
        log.usable()
        if follower_state.truncation_offset(log, diverged) < log.log_end_offset:
            await truncate(replicas, replica, diverged, node_id, metrics)
            return
        keeps_lost = not replicas.has_erased(replica)  # An erasure removes the cut files of all replicas.
    await replicas.renew(replica, 0, LeaderEpochs(), keep="cut files" if keeps_lost else "nothing")
    metrics.replica_renewals.value += 1


def _leave_isr(log: PartitionLog, reason: str) -> None:
    """`damaged_replicas` takes an offline replica out of the ISR, and only then replaces its log."""
    log.take_offline(f"{reason}. It leaves the ISR, and is copied anew")


def _compacted_end(log: PartitionLog) -> int:
    """The cleaner's checkpoint, which outlives a change of the topic's policy. Raises RivvenError."""
    try:
        return swap.load_first_dirty_offset(log.context.files, log.path)
    except OSError as error:
        raise log.context.refused(error, "the broker's disk refused the read") from error


async def restart(
    replicas: Replicas, replica: Replica, order: Restart, node_id: int, metrics: Metrics
) -> None:
    """Resets the log to empty, at the leader's log start or after its tiered records. Raises RivvenError."""
    log, row, prepare = replica.log, replica.row, None
    assert row is not None
    if not follower_state.may_restart(log, order.offset, row, node_id):
        _leave_isr(
            log, f"it ends at offset {log.log_end_offset}, and the leader has dropped later tombstones"
        )
        return
    if (skipped := order.skipped) is not None:
        from rivven.cluster.tiering.replica_bootstrap import snapshot_saver
        from rivven.log.remote_start import RemoteStart

        prepare = snapshot_saver(RemoteStart(skipped.start, skipped.era), order.offset, skipped.producers)
    if prepare or not log.log_start_offset == log.log_end_offset == order.offset:
        if log.size_bytes:
            metrics.replica_renewals.value += 1
            _log.warning(
                "%s is copied anew from offset %d: the leader has deleted records or tombstones after"
                " offset %d, where this replica ends",
                replica,
                order.offset,
                log.log_end_offset,
            )
        await replicas.renew(replica, order.offset, LeaderEpochs(order.epochs), prepare)
    replica.log.tombstones_end = order.tombstones_end
    await log.context.checkpoints.save(replica.log)
