"""A leader's decisions, without I/O: the high watermark, follower lag, and who joins or leaves the ISR.

Only the controller changes the ISR (the in-sync replicas). The leader asks for a change, and learns the
result from the next partition state, its `row`. Meanwhile either ISR may be the true one. So the high
watermark waits for all *counted* replicas: a joining follower counts from the request on, and a leaving one
until the row no longer has it. Whichever of them is elected then has every committed record.

The *floor* is the least size of the ISR at which records are committed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from msgspec import Struct

from rivven.cluster.metadata.nodes import Node
from rivven.cluster.metadata.partition_state import PartitionRow, exclude_nodes
from rivven.cluster.metadata.placement import SyncedChange
from rivven.cluster.replication.follower_state import LogView
from rivven.cluster.replication.messages import Diverged, Position
from rivven.types import PartitionById

AWAIT_EVERY_SECONDS = 5.0
"""The minimum interval between two holds of the high watermark for a follower that has nearly caught up."""


class FollowerProgress(Struct, gc=False):
    """What a leader knows of one follower's progress.

    `end` is the follower's reported end offset, or -1 if it has reported none in this leader epoch.
    """

    node_epoch: int = 0
    end: int = -1
    log_start: int = -1
    target: int = -1
    """The leader's log end at the time `since`. A follower that takes too long to reach it is lagging."""
    since: float = 0.0
    lagging: bool = False
    moved: bool = False
    """Whether the follower's end offset has changed since the last check for lag.

    That check then sets `moved_at`.
    """
    moved_at: float = -1e9
    awaited: bool = False
    """Whether the high watermark waits for this follower although it is outside the ISR, so that it can catch
    up and join. See `Leadership.hold_high_watermark`.
    """
    await_from: float = 0.0
    """The earliest time at which the high watermark may again wait for this follower while it is outside the
    ISR.
    """


def divergence(log: LogView, position: Position) -> Diverged | None:
    """Returns where the follower's log diverges from the leader's, or None if it is a prefix of it."""
    if position.end == 0:
        return None
    epoch, end = log.epoch_end_offset(min(position.last_epoch, log.leader_epoch))
    return None if epoch == position.last_epoch and position.end <= end else Diverged(epoch, end)


def misses_tombstones(log: LogView, position: Position) -> bool:
    """Whether the follower may hold a value whose tombstone compaction has dropped before it was replicated.
    A follower that started empty after that compaction holds none, and has the leader's `tombstones_end`."""
    own, theirs = log.tombstones_end, position.tombstones_end
    return own != theirs and position.end < max(own, theirs)


class Leadership:
    """The leader's replication state for one partition in one leader epoch."""

    __slots__ = (
        "_in_sync_among",
        "_in_sync_count",
        "asked",
        "counted",
        "epoch_start",
        "floor",
        "followers",
        "partition",
        "row",
    )

    def __init__(self, partition: PartitionById, row: PartitionRow, min_insync: int, log_end: int) -> None:
        self.partition = partition
        self.epoch_start = log_end
        """The log's end offset when this leader epoch began."""
        self.followers: dict[int, FollowerProgress] = {}
        self.asked: SyncedChange | None = None
        """The pending ISR change. Any attempt may still commit, so it is resent unchanged until the partition
        epoch rises."""
        self.update(row, min_insync)

    def update(self, row: PartitionRow, min_insync: int) -> None:
        """Adopts a newer partition state of the same leader epoch."""
        self.row = row
        self.floor = row.floor(min_insync)
        self._in_sync_among: frozenset[int] | None = None
        """The live nodes for which `_in_sync_count` was computed."""
        self._in_sync_count = 0
        self.followers = {
            node: self.followers.get(node) or FollowerProgress()
            for node in row.replicas
            if node != row.leader
        }
        if self.asked is not None and self.asked.partition_epoch < row.partition_epoch:
            self.asked = None
        self.counted = self.electable()

    def count_in_sync(self, alive: frozenset[int]) -> int:
        """Returns the size of Kafka's ISR. Each produced batch asks, so the result is cached."""
        if alive is not self._in_sync_among:
            self._in_sync_among = alive
            self._in_sync_count = len(self.row.in_sync(alive))
        return self._in_sync_count

    def electable(self) -> tuple[int, ...]:
        """Returns the ISR, plus the followers whose pending request to join it may have been committed."""
        joining = () if self.asked is None else tuple(node for node, _ in self.asked.joining)
        return self.row.synced + joining

    def possible_leaders(self, running: Collection[int]) -> list[int]:
        """Returns the followers in `running` that a clean election could have made the leader."""
        return [node for node in self.counted if node in self.followers and node in running]

    def accepts(self, node: int, node_epoch: int, position: Position) -> bool:
        """Whether the end offset that a follower has reported is for this leader epoch, and does not come
        from before the follower's latest restart (node epoch).
        """
        known = self.followers.get(node)
        return (
            known is not None
            and position.leader_epoch == self.row.leader_epoch
            and node_epoch >= known.node_epoch
        )

    def must_restart(self, node: int, log: LogView, position: Position) -> bool:
        """Whether a follower must reset its log, because it needs records or tombstones that are deleted."""
        if position.end < log.log_start_offset:
            return True
        # Only committed tombstones are dropped. An ISR member that ends below one has lost its tail in a
        # crash that the partition state does not reflect yet.
        return misses_tombstones(log, position) and (
            node not in self.counted or position.end < log.tombstones_end
        )

    def record_position(
        self, node: int, node_epoch: int, log: LogView, position: Position
    ) -> Diverged | None:
        """Records the end offset that a follower has reported, and returns where its log diverges from the
        leader's, if it does.

        The end offset of a follower that must truncate or reset its log does not count.
        """
        diverged = divergence(log, position)
        follower = self.followers[node]
        end = -1 if diverged or self.must_restart(node, log, position) else position.end
        follower.moved = follower.moved or end != follower.end
        follower.node_epoch, follower.end, follower.log_start = node_epoch, end, position.log_start
        follower.awaited = False
        if position.stuck and end < log.log_end_offset:  # Producers need not wait for the lag timeout.
            follower.lagging = True
        elif end >= follower.target:
            follower.lagging = False
        return diverged

    def record_caught_up(self, node: int, node_epoch: int, log: LogView, position: Position) -> bool:
        """A shortcut for the position of a healthy member of the ISR whose log ends in the leader's newest
        epoch. If it returns True, it has done what `accepts` and `record_position` would, and there is
        nothing to mend and no ISR change to ask for. Otherwise it has done nothing.
        """
        row, end = self.row, position.end
        if node not in row.synced or node in row.doubted:
            return False
        follower = self.followers.get(node)
        if follower is None or follower.lagging or follower.node_epoch != node_epoch or position.stuck:
            return False
        if position.leader_epoch != row.leader_epoch or position.last_epoch != log.leader_epoch:
            return False
        if (
            position.tombstones_end != log.tombstones_end
            or not log.log_start_offset <= end <= log.log_end_offset
        ):
            return False
        if end != follower.end:
            follower.end, follower.moved = end, True
        follower.log_start = position.log_start
        follower.awaited = False
        return True

    def hold_high_watermark(self, node: int, now: float) -> None:
        """Holds back the high watermark for a follower outside the ISR that has been sent all records, until
        it fetches again or the next check for lag.

        Under steady load it would otherwise always be one response behind, and never join.
        """
        follower = self.followers[node]
        if node not in self.counted and now >= follower.await_from:
            follower.awaited, follower.await_from = True, now + AWAIT_EVERY_SECONDS

    def serves(self, reached: Collection[int], *, cut_off: bool) -> bool:
        """Whether the leader should keep serving clients. When `cut_off` from the voters, it can neither
        shrink the ISR nor learn of a new leader, so it commits nothing unless the whole ISR is `reached`."""
        return not cut_off or all(node in reached for node in self.counted if node in self.followers)

    def may_commit(self) -> bool:
        return len(self.row.synced) >= self.floor

    def committed_end(self, log: LogView) -> int:
        """Returns the offset to which the high watermark may advance."""
        end = log.acknowledgeable_end if self.may_commit() else -1
        for node, follower in self.followers.items():
            if follower.end < end and (node in self.counted or follower.awaited):
                end = follower.end
        return end

    def check(self, now: float, written_end: int, lag_seconds: float) -> bool:
        """Marks lagging followers. Returns False if no check is needed until the next write or fetch."""
        again = False
        for follower in self.followers.values():
            follower.awaited = False
            if follower.moved:
                follower.moved, follower.moved_at = False, now
            if follower.end >= follower.target:
                follower.target, follower.since = written_end, now
            elif now - follower.since >= lag_seconds:
                follower.lagging = True
            again = again or (follower.end < written_end and not follower.lagging)
        return again

    def copied_end(self, since: float, nodes: Mapping[int, Node]) -> int | None:
        """Returns the lowest log end among live followers outside the ISR that advanced after `since`."""
        ends = [
            follower.end
            for node, follower in self.followers.items()
            if node not in self.counted and follower.moved_at >= since and node in nodes and nodes[node].alive
        ]
        return min(ends, default=None)

    def has_caught_up(self, follower: FollowerProgress, high_watermark: int) -> bool:
        """Whether a follower has caught up enough to join the ISR.

        It must also have reached `epoch_start`, because the offsets below that may be committed already.
        """
        return follower.end >= max(high_watermark, self.epoch_start)

    def successor(self, nodes: Mapping[int, Node], full: Collection[int]) -> int | None:
        """Returns the node to take over from a leader with a full disk, or None if too few others can."""
        able = [
            nodes[node]
            for node, follower in self.followers.items()
            if self.row.is_trusted(node) and node in nodes and nodes[node].alive
            if follower.end >= 0 and not follower.lagging and node not in full
        ]
        return next((node.node_id for node in able if not node.draining and len(able) >= self.floor), None)

    def successor_if_stranded(self, nodes: Mapping[int, Node], silent: Collection[int]) -> int | None:
        """Returns the node to take over from a leader that reaches the voters, but that no in-sync follower
        reaches. One `silent` follower is not enough: either end of that link may be at fault."""
        others = [node for node in self.row.synced if node in self.followers]
        trusted = exclude_nodes(others, self.row.doubted)
        able = [node for node in trusted if node in nodes and nodes[node].alive and not nodes[node].draining]
        stranded = all(node in silent for node in others) and len(able) >= max(2, self.floor)
        return able[0] if stranded else None

    def ask(
        self,
        high_watermark: int,
        nodes: Mapping[int, Node],
        full: Collection[int] = (),
        silent: Collection[int] = (),
        has_keys: Callable[[Leadership, int], bool] = lambda _leadership, _node: True,
    ) -> bool:
        """Decides on an ISR change. Returns whether `asked` holds a new request.

        A node with a `full` disk does not join, or it would be elected again while the partition is idle. A
        node that lacks a remote key does not join either, because the controller would refuse it.
        """
        if self.asked is not None:
            return False
        successor = self.successor(nodes, full) if self.row.leader in full else None
        if successor is None and silent:
            successor = self.successor_if_stranded(nodes, silent)
        if successor is not None:
            self.asked = SyncedChange(
                self.partition, self.row.partition_epoch, (), (self.row.leader,), successor
            )
            return True
        synced, joining, leaving = self.row.synced, [], []
        for node, follower in self.followers.items():
            if follower.lagging:
                if node in synced:
                    leaving.append(node)
            elif self.row.is_trusted(node) or (node in full and node not in synced):
                continue
            elif self.has_caught_up(follower, high_watermark):  # For a member, joining ends the doubt.
                known = nodes.get(node)
                if known and known.alive and known.epoch == follower.node_epoch and has_keys(self, node):
                    joining.append((node, follower.node_epoch))
        if not joining and not (leaving and len(synced) > self.floor):
            return False
        self.asked = SyncedChange(self.partition, self.row.partition_epoch, tuple(joining), tuple(leaving))
        self.counted = self.electable()
        return True
