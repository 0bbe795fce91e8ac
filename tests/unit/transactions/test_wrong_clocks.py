"""Timeouts and the expiry of transactional ids, while the wall clock is wrong."""

from types import SimpleNamespace
from uuid import UUID

import pytest

from rivven.errors import ErrorCode
from rivven.machine.state_machine import Moment, Wake
from rivven.transactions.machine import (
    EXPIRY_CHECK_MS_MAX,
    IDS_PER_WAKE,
    TransactionMachine,
    TransactionRefused,
    TransactionSettings,
)
from rivven.transactions.markers import Markers
from rivven.transactions.state import AddPartitions, DeleteId, InitProducer, State
from tests.unit.clock import ManualClock
from tests.unit.moments import DAY_MS, TODAY_MS

TIMEOUT_MS, EXPIRATION_MS, YEAR_MS = 90_000, 7_200_000, 365 * DAY_MS


class Shard:
    """The date is `off_ms` from the truth, and so is the time of expiry unless the clock is `doubted`."""

    def __init__(self, off_ms=0, **bounds):
        self.settings = TransactionSettings(TIMEOUT_MS, EXPIRATION_MS, **bounds)
        self.log, self.elapsed_ms, self.off_ms, self.doubted = [], 1, off_ms, False
        self.restart()
        self.producer = self.init("x")

    def restart(self):
        self.machine, self.wake_at = TransactionMachine(self.settings), self.elapsed_ms
        for record in self.log:
            self.machine.apply(self.machine.decode(record))
        self.wait(0)

    def ask(self, command):
        date_ms = TODAY_MS + self.elapsed_ms + self.off_ms
        outcome = self.machine.decide(
            command, 0, Moment(self.elapsed_ms, date_ms, 0 if self.doubted else date_ms)
        )
        self.log += map(self.machine.encode, outcome.events)
        for event in outcome.events + outcome.volatile:
            self.machine.apply(event)
        self.wake_at = min(self.wake_at, outcome.wake_at or self.wake_at)
        return dict(outcome.replies).get(0)

    def init(self, name):
        return self.ask(InitProducer(name, TIMEOUT_MS, fresh_id=1, principal="User:a"))

    def add(self, index):
        self.ask(AddPartitions("x", self.producer, frozenset({("t", index)})))

    def wait(self, ms):
        """Returns the state of the id afterwards. The machine is woken only when it has asked for that."""
        end_ms = self.elapsed_ms + ms
        while self.wake_at <= end_ms:
            self.elapsed_ms, self.wake_at = self.wake_at, float("inf")
            self.ask(Wake())
        self.elapsed_ms = end_ms
        return self.machine.by_id["x"].state if "x" in self.machine.by_id else None


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("leap_ms", [-YEAR_MS, -9_000, 9_000, YEAR_MS])
def test_transaction_lasts_its_timeout_under_a_wrong_clock(leap_ms, restarts):
    shard = Shard()
    shard.add(0)
    shard.off_ms = leap_ms
    if restarts:
        shard.restart()
    shard.wait(TIMEOUT_MS - 1)
    shard.add(1)
    assert shard.machine.open["x"].started_ms == TODAY_MS + 1
    assert [shard.wait(0), shard.wait(1)] == [State.ONGOING, State.PREPARE_ABORT]


def test_no_transactional_id_expires_while_the_clock_is_in_doubt():
    shard = Shard(ids_bytes_max=500)
    shard.off_ms, shard.doubted = YEAR_MS, True
    shard.restart()
    assert shard.wait(10 * EXPIRY_CHECK_MS_MAX) is State.EMPTY
    with pytest.raises(TransactionRefused, match="its share"):
        shard.init("y")
    with pytest.raises(TransactionRefused, match="in use"):
        shard.ask(DeleteId("x", DAY_MS))
    shard.doubted = False
    assert shard.wait(EXPIRY_CHECK_MS_MAX) is None


@pytest.mark.parametrize("restarts", [False, True])
def test_transactional_ids_dated_in_the_future_are_kept_for_one_expiration_time(restarts):
    shard = Shard(YEAR_MS)
    for number in range(3 * IDS_PER_WAKE):
        shard.init(f"y{number}")
    shard.off_ms = 0
    if restarts:
        shard.restart()
    assert shard.wait(EXPIRATION_MS - 1) is State.EMPTY
    shard.init("y0")
    shard.wait(EXPIRY_CHECK_MS_MAX)
    assert list(shard.machine.by_id) == ["y0"]


async def test_future_dated_transaction_ends_although_its_topic_was_deleted():
    kept, reached = SimpleNamespace(name="kept", topic_id=UUID(int=1), partitions=1, rows=()), []
    image = SimpleNamespace(topics={}, deleted_under=lambda _name: [(TODAY_MS, kept)])
    markers = Markers(
        SimpleNamespace(image=image, node_id=1), None, None, None, None, ManualClock(TODAY_MS), None
    )

    async def send(_node_id, _ended, targets, _wanted):
        reached.extend(targets.values())
        return [ErrorCode.NONE]

    markers._send = send
    await markers.deliver(None, frozenset({("t", 0)}), TODAY_MS + YEAR_MS, lambda: True)
    assert reached == [kept.topic_id]
