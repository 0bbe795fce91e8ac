"""A copy on node 1 over a real log, whose role and high watermark a test sets."""

from rivven.cluster.partition import Partition
from rivven.errors import ErrorCode, NotLeaderOrFollower, RivvenError


class HeldCopy(Partition):
    def __init__(self, single, row):
        super().__init__(single.topic_name, single.topic_id, single.index, single.log)
        self.log.progress_listener = None
        self.enough, self.ends = True, {}
        self.take(row)

    @property
    def leader_epoch(self):
        return self.row.leader_epoch

    def take(self, row):
        self.row, self.leads = row, row.leader == 1
        if self._commit_waiters:
            self._commit_waiters.fail(NotLeaderOrFollower())
        self._wake_fetches()

    def commit(self):
        self._advance(self.log, self.log.acknowledgeable_end)

    def leading(self):
        if not self.leads:
            raise NotLeaderOrFollower
        return self

    def check_replicas(self):
        if not self.enough:
            raise RivvenError("too few", ErrorCode.NOT_ENOUGH_REPLICAS)

    def follower_end(self, node_id):
        return self.ends.get(node_id, -1)
