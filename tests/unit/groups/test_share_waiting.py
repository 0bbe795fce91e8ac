"""The bounds of waiting jobs, their removal, and the search for delays."""

from uuid import UUID

import pytest

from rivven.cluster.metadata.group_configs import JOBS, GroupConfigsChanged
from rivven.cluster.metadata.topics import TopicCreated
from rivven.groups.commands import DeleteGroup, ShareRequest
from rivven.groups.groups import GroupMachine
from rivven.groups.memory_charges import Pool
from rivven.groups.settings import GroupSettings
from rivven.groups.share import job_delivery
from rivven.groups.share.commands import Acknowledge, Acquire, Beat, FindPositions
from rivven.groups.share.delivery import Delay, Offer, Span
from rivven.groups.share.group import Describe
from rivven.records.batch import build_batch
from rivven.records.job_delays import DELAYS_MAX, NOT_BEFORE_HEADER, delays_in
from rivven.records.record import Record
from rivven_client.jobs import delays
from tests.simulation.groups.consumer_world import new_image
from tests.unit.moments import TODAY_MS, at

PLACE, DUE_MS = (UUID(int=1), 0), 1000


class Queue:
    def __init__(self, name="g", **settings):
        self.name, self.now, self.image = name, 1, new_image()
        self.image.apply(TopicCreated("t", PLACE[0], 1, {}, False))
        self.image.apply(GroupConfigsChanged(name, {JOBS: "true"}, None))
        self.machine = GroupMachine(GroupSettings(**settings), lambda: self.image)
        self.ledger = self.machine.charges.ledgers[Pool.STORED]
        self.ask(Beat("a", 0, ("t",)))
        self.ask(Acquire("a", [(PLACE, Offer(0, 0, 0, 0))], 1, True))

    def do(self, command):
        outcome = self.machine.decide(command, 0, at(self.now))
        records = list(map(self.machine.encode, outcome.events))
        assert sum(len(each.key) + len(each.value or b"") for each in records) < 4 << 20
        for event in outcome.events + outcome.volatile:
            self.machine.apply(event)
        return outcome.replies[0][1]

    def ask(self, command):
        return self.do(ShareRequest(self.name, command, principal="User:a"))

    def fetch(self):
        """Every record is delayed. Returns None if there is nothing to read."""
        ((first, _, end, *_),) = self.ask(FindPositions("a", [PLACE]))
        if first is None:
            return None
        end = end if end and first < end else first + 500
        found = tuple(Delay(offset, DUE_MS) for offset in range(first, min(end, first + 500)))
        offer = Offer(0, 0, first, end, (Span(first, end),), 0, None, found)
        return self.ask(Acquire("a", [(PLACE, offer)], 500, True))[0]

    def fill(self):
        for _ in range(100):
            if self.fetch() is None:
                return self.ask(Describe())
        pytest.fail("the group has no bound")


@pytest.mark.medium
@pytest.mark.parametrize("bound", ["count", "memory", "long name"])
def test_share_group_at_its_limit_of_delayed_jobs_takes_no_more_until_some_finish(monkeypatch, bound):
    monkeypatch.setattr(job_delivery, "WAITING_MAX", 2000 if bound == "count" else 10**6)
    settings = {"offsets_bytes_max": 200_000} if bound == "memory" else {}
    queue = Queue("g" * (32_000 if bound == "long name" else 1), **settings)
    group = queue.fill()
    assert group.full and 2000 <= group.waiting_count == group.windows[PLACE].end <= 9000
    queue.now, done = DUE_MS, []
    while len(done) < group.waiting_count:
        runs = queue.fetch()
        done += [offset for run in runs for offset in range(run.first, run.end)]
        assert queue.ask(Acknowledge("a", [(PLACE, [Span(*run[:2]) for run in runs])])) == [0]
    assert sorted(done) == list(range(group.waiting_count))
    assert not queue.ask(Describe()).full


def test_deleting_a_large_share_group_in_steps_frees_all_memory_of_its_delayed_jobs():
    queue = Queue("g" * 32_000)
    queue.fill()
    answers = [queue.do(DeleteGroup(queue.name, with_members=True)) for _ in range(3)]
    assert answers == [None, None, 0] and queue.ledger.used == 0


def test_delayed_jobs_are_still_delivered_after_jobs_are_disabled_on_the_share_group():
    queue = Queue()
    queue.fetch()
    queue.image.apply(GroupConfigsChanged("g", {JOBS: "false"}, None))
    assert queue.ask(FindPositions("a", [PLACE])) == [(500, 0, None, 0, DUE_MS - 1)]
    queue.now = DUE_MS
    assert queue.fetch()[0].first == 0


def batch_of(*values, timestamp=TODAY_MS):
    headers = [[(NOT_BEFORE_HEADER, each) for each in value] for value in values]
    return bytes(build_batch([Record(at, timestamp, None, b"", each) for at, each in enumerate(headers)]))


def test_job_delay_uses_the_last_not_before_header_and_retention_counts_from_the_timestamp():
    soon, late = b"%d" % (TODAY_MS + 11), b"%d" % (TODAY_MS + 12)  # A millisecond is left for rounding.
    data = batch_of([late, soon], [], [b"0"], [late], [None], [b""], [b"-1"], [soon + b"000"])
    found = [(0, TODAY_MS + 11, False), (3, TODAY_MS + 12, True), *((at, -1, False) for at in range(4, 8))]
    assert delays_in(data, 0, 10, TODAY_MS, 10) == (found, None)
    assert delays_in(batch_of([soon], timestamp=TODAY_MS - 1), 0, 1, TODAY_MS, 10)[0][0][2]
    assert not delays_in(batch_of([late]), 0, 1, TODAY_MS, -1)[0][0][2]
    assert delays.NOT_BEFORE_HEADER == NOT_BEFORE_HEADER


def test_search_for_delayed_jobs_is_bounded_and_reports_where_it_stopped():
    data = batch_of(*[[b"%d" % (TODAY_MS + 1)]] * 2000)
    found, end = delays_in(data, 7, 1, TODAY_MS, -1)
    assert (len(found), found[0][0], end) == (DELAYS_MAX, 7, 7 + DELAYS_MAX)
    assert delays_in(data, 7, 3, TODAY_MS + 1, -1)[1] == 10
