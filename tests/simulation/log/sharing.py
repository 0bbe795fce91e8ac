"""A world whose partitions share a write-ahead log, and are deleted and made anew."""

from __future__ import annotations

import errno

from rivven.errors import RivvenError
from rivven.log.wal_format import WAL_NAMES, WITNESS_NAME
from rivven.testing.files import Fault
from tests.simulation.log.world import ROOT, TOPIC, Ledger, World
from tests.unit.log.harness import only_replica


class Sharing(World):
    wanders = False

    def __init__(self, seed: int) -> None:
        super().__init__(seed, partitions=4)
        self.replicated = bool(seed % 2)
        self.deleted: list[bytes] = []
        """A piece of each record whose partition's directory is gone."""
        self.deleting: int | None = None
        self.recovered = {}
        self.acknowledged: dict[int, int] = {}
        """The ends that a start must know, because the machine has not lost power since."""

    def marks_of(self, ledger: Ledger) -> list[bytes]:
        return [batch[-12:-1] for sent in ledger.attempts.values() for batch in sent if len(batch) > 150]

    def assert_no_copies(self) -> None:
        hidden = list(self.deleted)
        if self.sealing == "always":
            hidden += [mark for ledger in self.ledgers for mark in self.marks_of(ledger)]
        for name in WAL_NAMES:
            if self.files.exists(path := f"{ROOT}/{name}"):
                content = self.files.content(path)
                assert not any(mark in content for mark in hidden), f"{name} has a record that it must not"

    def make_anew(self) -> None:
        """A replica is moved away and back. It is new at once, or only after the old one's files are gone."""
        number = self.deleting = self.random.randrange(self.partitions)
        old, marks = self.logs[number], self.marks_of(self.ledgers[number])
        old.progress_listener, self.acknowledged[number] = None, 0
        self.run(self.directory.delete_partition(TOPIC, number))
        if self.random.random() < 0.5:
            self.threads.run_until_idle()
        if not self.files.exists(f"{old.path}.deleted"):
            self.deleted += marks
            self.assert_no_copies()
        self.run(self.directory.forget_deleted())
        self.run(old.context.checkpoints.save())
        self.directory._check_online()
        self.run(self._removals_saved(old.context))
        self.ledgers[number], self.deleting = Ledger(), None
        log = self.logs[number] = only_replica(
            self.run(self.directory.open_partition(TOPIC, number, self.config))
        )
        log.progress_listener = lambda log: self._progressed(number, log)
        log.failure_listener = lambda log, offset, _: self._taken_back(number, log, offset)

    async def _removals_saved(self, context) -> None:
        """A single node does not wait for this, as it never gets a partition back."""
        context.durable_ends.removal_job()()

    def open(self) -> None:
        if self.deleting is not None:
            self._finish_deletion()
        super().open()

    def _finish_deletion(self) -> None:
        """As a start does for a replica that the metadata no longer has."""
        partitions, self.partitions = self.partitions, 0
        logged, self.want_wal = self.want_wal, lambda: None
        try:
            super().open()
            self.run(self.directory.delete_partition(TOPIC, self.deleting))
            self.run(self.directory._checkpoints.save())
            self.run(self._removals_saved(self.directory._context))
            self.ledgers[self.deleting], self.deleting = Ledger(), None
            self.run(self.directory.close())
            self.files.restart()
        finally:
            self.partitions, self.want_wal = partitions, logged

    def _check(self, number, log, was_clean) -> None:
        assert self.noted_at_start[number] >= self.acknowledged.get(number, 0), "a loss would go unnoticed"
        if self.replicated:  # Only the controller begins epochs.
            self.ledgers[number].cut = "~"
        super()._check(number, log, was_clean)
        self.recovered[log] = log.durable_end

    def _choose_sealing(self) -> None:
        super()._choose_sealing()
        found = [self.directory._context.durable_ends.get((TOPIC, each)) for each in range(self.partitions)]
        self.noted_at_start = [0 if noted is None else noted.durable_end for noted in found]

    def _progressed(self, number, log) -> None:
        super()._progressed(number, log)
        # An end that recovery has found is noted only by the next round that succeeds.
        if log.online and log.durable_end > self.recovered.get(log, 0):
            self.acknowledged[number] = 0 if log.context.wal._refused else log.durable_end

    def crash(self) -> None:
        self.crashes += 1
        if self.files.powered and self.random.random() < (0.3 if self.directory.online else 0.8):
            self.files.restart()
        else:
            self.acknowledged.clear()
            self.files.crash(self.random)
        self.assert_no_copies()

    def fill_the_disk(self) -> None:
        written = self.random.choice((0, 100, 5000))
        self.files.faults.append(Fault("write", errno.ENOSPC, "wal-", times=2, written=written))

    def fail_a_checkpoint(self) -> None:
        self.files.faults.append(Fault("sync", errno.EIO, "partitions"))
        for _ in range(3):
            self.let_time_pass()

    def live(self) -> None:
        random = self.random
        if random.random() < 0.5:
            self.files.cut_power_at = self.files.operations + random.randint(1, 300)
        actions = {
            self.append: 20,
            self.append_to_many: 20,
            self.step: 50,
            self.let_time_pass: 4,
            self.delete_records: 1,
            self.make_anew: 2,
            self.break_something: 1.5,
            self.fill_the_disk: 0.7,
            self.fail_a_checkpoint: 0.7,
            self.change_keys: 1,
            self.slow_down: 1,
        }
        for action in random.choices(list(actions), list(actions.values()), k=random.randint(5, 60)):
            try:
                action()
            except RivvenError:
                assert action == self.make_anew
                self.offline = True
            if self.offline or not self.directory.online:
                break
        if random.random() < 0.2 and self.directory.online and not self.offline and not self.files.faults:
            self.files.cut_power_at = None
            self.stop_cleanly()
            if self.directory.online:  # A sync that has failed a moment ago may be reported only now.
                assert not any(self.files.exists(f"{ROOT}/{name}") for name in (*WAL_NAMES, WITNESS_NAME))
        else:
            self.crash()
