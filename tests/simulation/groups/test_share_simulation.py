"""The group machine beside a model that knows each record, through crashes, late offers and a changing log.

No record is lost, held twice at once, delivered after its acknowledgement, or delivered too often. With odd
seeds the group has a dead-letter topic, which must get exactly the rejected and the given-up records.
In a group of jobs, workers also send notes, which arrive late, twice or never. Its jobs may wait
for their time: none starts early, and none vanishes without a dead letter. An insured lock that ends without
an outcome never ends a job's last attempt, and yet no job is delivered for ever. The holder of a job's
expired lock can accept the job or renew the lock, until the job is delivered again or has failed for good.
"""

import random
from collections import Counter
from importlib import import_module
from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.group_configs import JOBS, DeadLetterWriter, GroupConfigsChanged
from rivven.cluster.metadata.topics import TopicCreated
from rivven.groups.commands import MemberRefused, ShareRequest
from rivven.groups.groups import GroupMachine
from rivven.groups.memory_charges import Pool
from rivven.groups.settings import GroupSettings
from rivven.groups.share import delivery, job_delivery, waiting_jobs, worker_acks
from rivven.groups.share.commands import (
    WORKER_RACK,
    Acknowledge,
    Acquire,
    ApplyWorkerAcks,
    Beat,
    FindArchiving,
    FindCauses,
    FindPositions,
    FinishArchiving,
)
from rivven.groups.share.delivery import AcknowledgeType, Delay, Offer, Span
from rivven.groups.share.worker_acks import WorkerAck, WorkerAcks
from rivven.machine.state_machine import Moment, Wake
from tests.seeds import seeds
from tests.simulation.groups.consumer_world import new_image
from tests.unit.moments import RestlessClock

SEEDS = seeds(15)
PLACE, LOCK_MS, DELIVERIES, UNFINISHED = (UUID(int=1), 0), 30_000, 3, 12
SPARE_DELIVERIES = 5
DRAIN_ROUNDS_WITH_CRASHES = 200


WORKERS = {"a": "a" * 64, "b": "b" * 64, "c": "b" * 64}


def lock_ms(holder):
    return LOCK_MS if holder in WORKERS else 4 * LOCK_MS


class World:
    jobs = False
    crash_odds = 0.05

    def __init__(self, seed):
        self.random, self.image, self.now = random.Random(seed), new_image(), 1
        self.origin = 0
        """Where the monotonic clock of the present coordinator began."""
        self.clock = RestlessClock(lambda: self.now + self.origin, seed)
        self.image.apply(TopicCreated("t", PLACE[0], 1, {}, False))
        settings = {"share.delivery.count.limit": DELIVERIES, "share.partition.max.record.locks": UNFINISHED}
        settings |= {JOBS: "true"} if self.jobs else {}
        self.writer = DeadLetterWriter("User:a") if seed % 2 else None
        self.image.apply(GroupConfigsChanged("g", settings, self.writer))
        self.rejected, self.letters, self.archives = set(), set(), []
        self.gone, self.undeliverable, self.skipped = set(), set(), set()
        self.journal, self.offers, self.batches = [], [], []
        self.start = self.end = self.epoch = 0
        self.locks, self.counts, self.finished, self.records = {}, Counter(), set(), set()
        self.machine = GroupMachine(GroupSettings(), lambda: self.image)
        self.join("a")
        self.ask(Acquire("a", [(PLACE, Offer(0, 0, 0, 0))], 1, False))

    def commit(self, outcome):
        self.journal += map(self.machine.encode, outcome.events)
        for event in (*outcome.events, *outcome.volatile):
            self.machine.apply(event)

    def ask(self, command, may_crash=False):
        outcome = self.machine.decide(ShareRequest("g", command), 0, self.clock.moment())
        if may_crash and self.random.random() < self.crash_odds:
            return self.crash()
        self.commit(outcome)
        ((_, reply),) = outcome.replies
        return None if isinstance(reply, MemberRefused) else reply

    def crash(self, _member=None):
        """The next coordinator finds a log that compaction may have cleaned."""
        before, newest = self.machine, {record.key: record for record in self.journal}
        self.journal = [
            each for each in self.journal if newest[each.key] is each or self.random.random() < 0.3
        ]
        self.machine = GroupMachine(GroupSettings(), lambda: self.image)
        for event in self.random.choice([map(before.decode, self.journal), before.snapshot()]):
            self.machine.apply(event)
        group = self.machine.share_groups["g"]
        assert set(group.events()) == set(before.share_groups["g"].events())
        self.origin = self.random.randrange(10 * LOCK_MS)
        self.clock.wander()
        self.commit(self.machine.decide(Wake(), None, self.clock.moment()))
        # Each lock begins anew, and so does one whose end nobody has noticed.
        held = {offset for offset in self.locks if self.holder(offset)}
        for run in group.windows.get(PLACE, delivery.Window(0)).runs:
            for offset in range(run.first, run.end) if run.holder else ():
                assert offset not in self.letters, "locked again after its letter"
                assert offset in self.locks, "locked again after its end"
                assert self.locks[offset][0] == run.holder.removeprefix(delivery.INSURED), "wrong holder"
                held.add(offset)
        for offset in held:
            self.locks[offset] = (holder := self.locks[offset][0]), self.now + lock_ms(holder)

    def join(self, member):
        self.ask(Beat(member, 0, ("t",)))

    def wait(self, _member):
        self.now += self.random.randrange(LOCK_MS)
        self.commit(self.machine.decide(Wake(), None, self.clock.moment()))

    def produce(self, _member):
        first, self.end = self.end, self.end + self.random.randint(1, 6)
        if self.random.random() < 0.8:  # The others are markers and aborted records.
            self.batches.append(Span(first, self.end))
            self.records.update(range(first, self.end))

    def clean(self, _member):
        self.start = min(self.end, self.start + self.random.randrange(5))
        self.batches = [batch for batch in self.batches if self.random.random() < 0.9]

    def elect(self, member):
        """An unclean election: other records will get the last offsets."""
        self.end = end = max(self.start, self.end - self.random.randrange(8))
        self.batches = [Span(each.first, min(each.end, end)) for each in self.batches if each.first < end]
        for offset in range(end, end + 8):
            self.records.discard(offset)
            self.finished.discard(offset)
            self.rejected.discard(offset)
            self.letters.discard(offset)
            self.gone.discard(offset)
            self.skipped.discard(offset)
            self.locks.pop(offset, None)
            del self.counts[offset]
        self.epoch += 1
        self.join(member)
        self.ask(Acquire(member, [(PLACE, Offer(self.epoch, 0, 0, 0, (), self.epoch - 1, end))], 1, False))

    def read(self, member, ahead=0):
        for offset, epoch, fresh, *_ in self.ask(FindPositions(member, [PLACE])) or ():
            first = max((offset or 0) + ahead, self.start)
            end = min(self.end, first + self.random.randint(1, 20))
            spans = (Span(max(each.first, first), min(each.end, end)) for each in self.batches)
            batches = tuple(span for span in spans if span.first < span.end)
            offer = Offer(self.epoch, self.start, first, max(first, end), batches, epoch)
            self.offers.append(self.scanned(offer, fresh))

    def scanned(self, offer, _fresh):
        return offer

    def read_ahead(self, member):
        """As a leader does that has looked before the offsets were reset."""
        self.read(member, 3)

    def holder(self, offset):
        member, until = self.locks.get(offset, (None, 0))
        return member if until > self.now else None

    def late_holder(self, offset):
        """Who may still finish a job whose lock has expired."""
        if not self.jobs or offset not in self.locks or self.holder(offset):
            return None
        if self.is_used_up(offset) or not self.exists(offset):
            # It has failed for good once any command has noticed that.
            runs = self.machine.share_groups["g"].windows[PLACE].runs
            if not any(run.holder for run in runs if run.first <= offset < run.end):
                return None
        assert offset not in self.letters | self.gone, "locked again after its letter"
        return self.locks[offset][0]

    def owner(self, offset, verdict):
        """Whose acknowledgement of this kind counts."""
        return self.holder(offset) or (self.late_holder(offset) if verdict in ("accept", "renew") else None)

    def acquire(self, member):
        self.read(member)
        if not self.offers:
            return
        offer = self.offers.pop(self.random.randrange(len(self.offers)))
        wanted, exact = self.random.randint(1, 8), self.random.random() < 0.5
        (runs,) = self.ask(Acquire(member, [(PLACE, offer)], wanted, exact), may_crash=True) or [()]
        assert not exact or delivery.count_offsets(runs) <= wanted
        for run in runs:
            for offset in range(run.first, run.end):
                assert offset in self.records, "not a record"
                assert self.holder(offset) is None, "held twice"
                assert offset not in self.finished, "delivered after its acknowledgement"
                assert not self.is_used_up(offset), "wrong count"
                self.counts[offset] += 1
                assert run.deliveries == self.counts[offset], "wrong count"
                self.locks[offset] = member, self.now + LOCK_MS
                self.delivered(member, offset)
        assert sum(self.holder(offset) is not None for offset in self.locks) <= UNFINISHED

    def delivered(self, member, offset):
        pass

    def acknowledge(self, member, verdicts=tuple(AcknowledgeType)):
        odds = dict.fromkeys(sorted(self.counts), 0.01)
        for offset, (holder, until) in self.locks.items():
            if holder == member:
                odds[offset] = 0.7 if until > self.now else 0.2
        chosen = [offset for offset in odds if self.random.random() < odds[offset]]
        spans = [Span(offset, offset + 1, self.random.choice(verdicts)) for offset in chosen]
        closing = self.random.random() < 0.2
        held = [span for span in spans if self.owner(span.first, span.verdict.name.lower()) == member]
        for code in self.ask(Acknowledge(member, [(PLACE, spans)], closing), may_crash=True) or ():
            assert (code == 0) == (held == spans), "wrong answer"
            for offset, _, verdict in held if self.jobs or not code else ():
                if verdict is AcknowledgeType.RENEW and closing and not self.holder(offset):
                    continue  # The close ends the renewed lock at once, so the expired one stays as it was.
                self.locks[offset] = member, self.now + LOCK_MS
                if verdict is not AcknowledgeType.RENEW:
                    del self.locks[offset]
                if verdict not in (AcknowledgeType.RENEW, AcknowledgeType.RELEASE):
                    self.finished.add(offset)
                if verdict is AcknowledgeType.REJECT:
                    self.rejected.add(offset)
                if verdict is AcknowledgeType.GAP:
                    self.skipped.add(offset)
            if closing:
                self.locks = {at: lock for at, lock in self.locks.items() if self.holder(at) != member}

    def reject(self, member):
        self.join(member)
        self.acquire(member)
        self.acknowledge(member, [AcknowledgeType.REJECT])

    def is_used_up(self, offset):
        return self.counts[offset] >= DELIVERIES

    def failed(self):
        used_up = {at for at in self.counts if self.is_used_up(at) and not self.holder(at)}
        return self.rejected | (used_up - self.finished)

    def exists(self, offset):
        return offset >= self.start and any(each.first <= offset < each.end for each in self.batches)

    def write_letters(self, _member):
        window = self.ask(FindArchiving(PLACE))
        spans = []
        for run in window.runs[: self.random.randrange(4)]:
            for offset in range(run.first, run.end):
                if run.until_ms == delivery.GONE:
                    assert self.jobs and (offset in self.skipped or not self.exists(offset)), (
                        "a needless letter"
                    )
                    self.gone.add(offset)
                    continue
                assert offset in self.failed() or offset in self.undeliverable, "a needless letter"
                assert (run.until_ms == delivery.REJECTED) == (offset in self.rejected), "wrong cause"
                self.letters.add(offset)
            spans.append(Span(run.first, run.end))
        self.archives.append(FinishArchiving(PLACE, window.leader_epoch, spans))

    def archive(self, _member):
        """The command may come late, twice, or never."""
        for command in self.random.sample(self.archives, len(self.archives) // 2):
            self.ask(command, may_crash=True)

    def run(self, *more):
        rare = [self.crash, self.wait, self.wait, self.clean, self.elect, self.read, self.read_ahead, *more]
        rare += [self.reject, self.reject, self.write_letters, self.archive] * 4 if self.writer else []
        for _ in range(150):
            step = self.random.choice(rare + [self.join, self.produce, self.acknowledge, self.acquire] * 4)
            step(self.random.choice("abc"))
        self.join("a")
        for number in range(2000):
            if number == DRAIN_ROUNDS_WITH_CRASHES:
                self.crash_odds = 0  # Each crash begins the locks anew, so a dead worker's might never end.
            group = self.machine.share_groups["g"]
            if group.windows[PLACE].start >= self.end and not group.waiting:
                break
            self.now += LOCK_MS
            self.acquire("a")
            self.acknowledge("a")
            self.archive("a")
            self.write_letters("a")
            self.ask(self.archives.pop())
        expected = self.failed() if self.writer else set()
        assert self.letters - self.undeliverable == expected, "a letter was lost"
        for batch in self.batches:
            for offset in range(max(batch.first, self.start), batch.end):
                done = offset in self.finished or offset in self.undeliverable
                assert done or self.is_used_up(offset), "lost"


class JobWorld(World):
    """The model knows each delivery by a number of its own, which no note carries."""

    jobs = True

    def __init__(self, seed):
        self.serial, self.present, self.known, self.mail, self.causes = 0, {}, {}, [], {}
        super().__init__(seed)

    def delivered(self, member, offset):
        self.serial += 1
        self.present[offset] = self.serial
        receipt = WORKERS[member], offset, self.counts[offset]
        # A worker forgets a delivery whose receipt comes again.
        self.mail = [each for each in self.mail if receipt not in each]
        self.known[receipt] = self.serial, False

    def elect(self, member):
        """Only a lock that was taken over is safe from a reused offset."""
        super().elect(member)
        self.present = {offset: serial for offset, serial in self.present.items() if offset < self.end}
        self.known = {key: each for key, each in self.known.items() if each[1] or key[1] < self.end}
        self.mail = [
            sent for sent in self.mail if all(n.taken or n.offset < self.end for _, n in sent.values())
        ]

    def crash(self, _member=None):
        super().crash()
        self.causes = {}

    def note(self, member):
        sent = {}
        for (worker, offset, count), (serial, taken) in self.known.items():
            odds = 0.6 if self.present.get(offset) == serial and offset in self.locks else 0.15
            if worker == WORKERS[member] and self.random.random() < odds:
                verdict = self.random.choice(["renew"] * 6 + ["accept", "release", "reject"])
                note = self.varied(
                    WorkerAck(offset, count, verdict, taken, "Failure", str(serial), self.pause_ms())
                )
                sent[offset] = (worker, offset, count), serial, note
        if sent:
            self.mail.append({receipt: (serial, note) for _, (receipt, serial, note) in sorted(sent.items())})
            if self.random.random() < 0.8:
                self.hand_in(self.mail[-1])

    def pause_ms(self):
        return 0

    def varied(self, note):
        return note

    def noted(self, note):
        pass

    def late_note(self, _member):
        if self.mail:
            self.hand_in(self.random.choice(self.mail))

    def hand_in(self, sent):
        command = WorkerAcks(next(iter(sent))[0], [note for _, note in sent.values()])
        valid = {
            receipt: (serial, note)
            for receipt, (serial, note) in sent.items()
            if self.present.get(note.offset) == serial and self.owner(note.offset, note.verdict)
        }
        for code in self.ask(ApplyWorkerAcks([(PLACE, command)]), may_crash=True) or ():
            assert (code == 0) == (valid == sent), "wrong answer"
            for receipt, (serial, note) in valid.items():
                renewed = note.verdict == "renew"
                self.noted(note)
                self.locks[note.offset] = command.holder, self.now + lock_ms(command.holder)
                if not renewed:
                    del self.locks[note.offset]
                self.known[receipt] = serial, renewed or note.taken
                if note.verdict in ("accept", "reject"):
                    self.finished.add(note.offset)
                if note.verdict == "reject":
                    self.rejected.add(note.offset)
                if note.offset in self.failed():
                    self.causes[note.offset] = serial

    def write_letters(self, member):
        super().write_letters(member)
        archiving = {at for run in self.ask(FindArchiving(PLACE)).runs for at in range(run.first, run.end)}
        found = self.ask(FindCauses(PLACE))
        told = {at: int(cause.text) for at, cause in found.items() if cause != worker_acks.EXPIRED}
        expected = {at: serial for at, serial in self.causes.items() if self.present.get(at) == serial}
        assert told == {at: serial for at, serial in expected.items() if at in archiving}, "wrong text"
        assert found.keys() - told.keys() <= archiving - self.rejected, "wrong text"

    def run(self, *more):
        super().run(*[self.note] * 10, *[self.late_note] * 4, self.wait, self.wait, *more)
        used = self.machine.charges.ledgers[Pool.STORED].used
        self.crash()
        assert used == self.machine.charges.ledgers[Pool.STORED].used, "causes are still charged"


class InsuredWorld(JobWorld):
    """Two members ask for insured locks, and workers give the insurance up and take it again at random."""

    def __init__(self, seed):
        self.insured = set()
        """The jobs whose latest lock was insured at its end, or still is, and that have not failed in it."""
        super().__init__(seed)

    def join(self, member):
        self.ask(Beat(member, 0, ("t",), None if member == "c" else WORKER_RACK))

    def is_used_up(self, offset):
        return self.counts[offset] >= (SPARE_DELIVERIES if offset in self.insured else DELIVERIES)

    def delivered(self, member, offset):
        super().delivered(member, offset)
        self.insured.discard(offset)
        if member != "c" and self.counts[offset] >= DELIVERIES:
            self.insured.add(offset)

    def varied(self, note):
        if note.verdict == "renew" and self.random.random() < 0.7:
            return replace(note, text=worker_acks.INSURE)
        if note.verdict == "release" and self.random.random() < 0.5:
            return replace(note, error=worker_acks.STOPPED)
        return note

    def noted(self, note):
        if note.text == worker_acks.INSURE and note.delivery >= DELIVERIES:
            self.insured.add(note.offset)
        elif note.error != worker_acks.STOPPED:
            self.insured.discard(note.offset)

    def lose_workers(self, member):
        """Workers die again and again, so that jobs reach their spare deliveries."""
        for _ in range(DELIVERIES):
            self.now += lock_ms("a worker")
            self.join(member)
            self.acquire(member)
            self.note(member)

    def run(self):
        super().run(self.lose_workers, self.lose_workers)


@pytest.fixture
def few_spare_deliveries(monkeypatch):
    monkeypatch.setattr(delivery, "SPARE_DELIVERIES_MAX", SPARE_DELIVERIES)


@pytest.mark.medium
def test_insured_lock_spares_its_job_a_bounded_number_of_times_in_random_histories(few_spare_deliveries):
    for seed in SEEDS:
        print("seed", seed)
        InsuredWorld(seed).run()


def even_if_uninsured(run, terms, interrupted=delivery.interrupt_lock):
    return interrupted(run._replace(holder=delivery.INSURED), terms)


@pytest.mark.parametrize(
    ("rule", "broken", "harm"),
    [
        ("insured_holder", lambda holder, deliveries, terms: holder, "lost|needless"),
        ("interrupt_lock", lambda run, terms: delivery.Run(*run[:3]), "lost|needless"),
        ("interrupt_lock", even_if_uninsured, "wrong count"),
        ("SPARE_DELIVERIES_MAX", 1000, "wrong count"),
    ],
)
def test_share_simulation_detects_each_disabled_rule_of_spare_deliveries(
    few_spare_deliveries, monkeypatch, rule, broken, harm
):
    monkeypatch.setattr(delivery, rule, broken)
    with pytest.raises(AssertionError, match=harm):
        for seed in range(60):
            InsuredWorld(seed).run()


class DoubtedClock:
    """Its date may be ahead of the true time, and the date that has certainly been reached behind it."""

    def __init__(self, world):
        self.world, self.doubt = world, 0

    def wander(self):
        self.doubt = self.world.random.choice([0, 0, 3 * LOCK_MS])

    def moment(self):
        now = self.world.now
        return Moment(now + self.world.origin, now + self.doubt, now - self.doubt)


class WaitingWorld(JobWorld):
    """Producers delay jobs, and workers pause them. Pages are small, and the group is soon full."""

    def __init__(self, seed):
        self.delays, self.due = {}, {}
        super().__init__(seed)
        self.clock = DoubtedClock(self)

    def produce(self, member):
        first = self.end
        super().produce(member)
        for offset in range(first, self.end):
            if offset in self.records and self.random.random() < 0.6:
                due = self.due[offset] = self.now + self.random.randrange(-LOCK_MS, 6 * LOCK_MS)
                delay = Delay(offset, max(0, due))
                self.delays[offset] = self.random.choice(
                    [delay] * 12 + [Delay(offset, -1), delay._replace(too_late=True)]
                )
                if self.delays[offset] != delay:
                    self.undeliverable.add(offset)

    def elect(self, member):
        super().elect(member)
        self.undeliverable = {offset for offset in self.undeliverable if offset < self.end}
        for table in self.delays, self.due:
            for offset in [offset for offset in table if offset >= self.end]:
                del table[offset]

    def scanned(self, offer, fresh):
        """The leader may have looked at a window that an operator has reset since."""
        fresh += self.random.choice([0] * 9 + [3])
        offsets = [at for span in offer.batches for at in range(max(fresh, span.first), span.end)]
        gaps = [at for at in range(offer.first, offer.end) if at in self.records and not self.exists(at)]
        return replace(
            offer,
            delays=tuple(self.delays[at] for at in offsets if at in self.delays),
            delays_from=fresh,
            gaps=tuple(Span(at, at + 1) for at in gaps),
        )

    def pause_ms(self):
        return self.random.choice([0, LOCK_MS, 5 * LOCK_MS])

    def noted(self, note):
        if note.verdict == "release":
            self.due[note.offset] = self.now + note.pause_ms

    def delivered(self, member, offset):
        super().delivered(member, offset)
        assert self.due.get(offset, 0) <= self.now, "started early"
        assert self.delays.get(offset, Delay(0, 0)).due_ms >= 0, "started early"
        self.undeliverable.discard(offset)

    def commit(self, outcome):
        super().commit(outcome)
        group = self.machine.share_groups["g"]
        found = [job for _, page in group.pages([PLACE]) for job in waiting_jobs.jobs_of(page)]
        runs = group.windows.get(PLACE, delivery.Window(0)).runs
        offsets = [job.offset for job in found] + [at for run in runs for at in range(run.first, run.end)]
        assert len(offsets) == len(set(offsets)), "held twice"
        assert group.waiting_count == len(found) <= job_delivery.WAITING_MAX + 20 + UNFINISHED, "too many"
        for summary in group.waiting.values():
            assert summary.retrying == sum(job.deliveries > 0 for job in found)
            assert summary.oldest == min(job.offset for job in found)
            assert summary.due_ms == min(job.due_ms for job in found)

    def run(self):
        super().run()
        if self.writer:
            used_up = {offset for offset, count in self.counts.items() if count == DELIVERIES}
            assert self.skipped <= self.gone, "vanished"
            assert self.records <= self.finished | self.letters | self.gone | used_up, "vanished"


@pytest.fixture
def small_pages(monkeypatch):
    import_module("rivven.groups.share.groups")  # A first import under the patch would keep the small pages.
    monkeypatch.setattr(waiting_jobs, "PAGE_JOBS", 3)
    monkeypatch.setattr(waiting_jobs, "PAGES_AT_ONCE", 2)
    monkeypatch.setattr(job_delivery, "WAITING_MAX", 15)


@pytest.mark.medium
def test_no_delayed_job_starts_early_or_vanishes_in_random_histories(small_pages):
    for seed in SEEDS:
        print("seed", seed)
        WaitingWorld(seed).run()


def without_pages(window, _pages, end, truncated=job_delivery.drop_truncated_jobs):
    return truncated(window, waiting_jobs.PageChanges(None), end)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("rule", "broken", "harm"),
    [
        ("is_due", lambda due_ms, now_ms: due_ms <= now_ms + LOCK_MS, "started early"),
        ("is_scanned", lambda offer, first: True, "started early"),
        ("drop_truncated_jobs", without_pages, "held twice|started early|wrong|not a record|needless"),
        ("fail_removed_jobs", lambda window, pages, offer, terms: window, "vanished|held twice|needless"),
        ("activate_due_jobs", lambda window, *_: window, "lost|vanished"),
    ],
)
def test_share_simulation_detects_each_disabled_rule_of_waiting_jobs(
    small_pages, monkeypatch, rule, broken, harm
):
    monkeypatch.setattr(job_delivery, rule, broken)
    with pytest.raises(AssertionError, match=harm):
        for seed in range(60):
            WaitingWorld(seed).run()


@pytest.mark.medium
def test_worker_status_update_finishes_only_the_job_delivery_that_it_names():
    for seed in SEEDS:
        print("seed", seed)
        JobWorld(seed).run()


def of_any_count(note, run, holder, is_about=worker_acks.matches_current_delivery):
    return is_about(note, run._replace(deliveries=note.delivery), holder)


def of_any_holder(note, run, _holder):
    return run.deliveries == note.delivery and bool(run.holder)


def even_if_free(note, run, holder, is_about=worker_acks.matches_current_delivery):
    return is_about(note, run._replace(holder=run.holder or holder), holder)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("module", "rule", "broken", "harm"),
    [
        (worker_acks, "matches_current_delivery", of_any_count, "wrong|held twice|locked again"),
        (worker_acks, "matches_current_delivery", of_any_holder, "wrong|held twice|locked again"),
        (worker_acks, "matches_current_delivery", even_if_free, "wrong|held twice|locked again"),
        (worker_acks, "pending_failure_causes", lambda window, causes: dict(causes), "wrong text"),
        (delivery, "is_held_by_worker", lambda run: False, "wrong|held twice|needless"),
        (delivery, "TAKEN_LOCKS", 1, "wrong|held twice|needless"),
    ],
)
def test_share_group_simulation_detects_each_disabled_check_of_worker_status_updates(
    monkeypatch, module, rule, broken, harm
):
    monkeypatch.setattr(module, rule, broken)
    with pytest.raises(AssertionError, match=harm):
        for seed in range(60):
            JobWorld(seed).run()


class SlowJobWorld(JobWorld):
    """Jobs often outlast their locks, so that they use up their attempts without any acknowledgement."""

    def outlast(self, member):
        self.join(member)
        self.acquire(member)
        self.now += LOCK_MS
        if self.writer:
            self.write_letters(member)

    def run(self):
        super().run(*[self.outlast] * 20, *[self.crash] * 4)


@pytest.mark.medium
def test_late_finish_never_meets_a_dead_letter_in_random_histories():
    for seed in SEEDS:
        print("seed", seed)
        SlowJobWorld(seed).run()


@pytest.mark.medium
def test_jobs_of_a_dead_worker_finish_once_the_coordinator_stops_crashing():
    """In this history, crashes follow each other faster than a worker's lock expires."""
    world = SlowJobWorld(655358355)
    world.run()
    assert world.crash_odds == 0, "the history no longer outlasts the crashes"


def even_of_dead_letters(before, after, terms, keep=delivery.keep_expired_locks):
    expired = [Span(run.first, run.end) for run in before.runs if delivery.is_expired(run, terms)]
    parts = delivery.split_runs(after.runs, expired)
    runs = (run._replace(until_ms=0) if span and delivery.is_archiving(run) else run for run, span in parts)
    return keep(before, after._replace(runs=tuple(runs)), terms)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("world", "rule", "broken", "harm"),
    [
        (JobWorld, "keep_expired_locks", lambda before, after, terms: after, "wrong answer"),
        (SlowJobWorld, "keep_expired_locks", even_of_dead_letters, "locked again after its letter"),
        (JobWorld, "counts_late", lambda verdict, terms: False, "wrong answer"),
        (JobWorld, "counts_late", lambda verdict, terms: True, "wrong answer"),
        (World, "counts_late", lambda verdict, terms: True, "wrong answer"),
    ],
)
def test_share_simulation_detects_each_disabled_rule_of_late_finishes(monkeypatch, world, rule, broken, harm):
    monkeypatch.setattr(delivery, rule, broken)
    with pytest.raises(AssertionError, match=harm):
        for seed in range(60):
            world(seed).run()


@pytest.mark.medium
def test_share_group_finishes_every_record_exactly_once_in_random_histories():
    for seed in SEEDS:
        print("seed", seed)
        World(seed).run()


def forgetful(window, spans, terms, acknowledge=delivery.acknowledge):
    spans = [
        Span(*span[:2], AcknowledgeType.RELEASE) if span.verdict is AcknowledgeType.ACCEPT else span
        for span in spans
    ]
    return acknowledge(window, spans, terms)


def in_any_epoch(window, _epoch, spans, archive=delivery.archive):
    return archive(window, window.leader_epoch, spans)


def all_at_once(window, epoch, _spans, archive=delivery.archive):
    return archive(window, epoch, [Span(0, window.end)])


@pytest.mark.medium
@pytest.mark.parametrize(
    ("rule", "broken", "harm"),
    [
        ("is_available", lambda run: True, "held twice|wrong answer"),
        ("holds_lock", lambda run, terms: True, "wrong answer|held twice"),
        ("acknowledge", forgetful, "after its acknowledgement"),
        ("is_exhausted", lambda run, terms: False, "wrong count"),
        ("archive", in_any_epoch, "a letter was lost"),
        ("archive", all_at_once, "a letter was lost"),
        ("is_contiguous_offer", lambda offer, end: True, "lost"),
        (
            "_surviving_runs",
            lambda window, offer: (window.runs, max(window.end, offer.log_start)),
            "lost|wrong",
        ),
    ],
)
def test_share_simulation_detects_each_disabled_delivery_rule(monkeypatch, rule, broken, harm):
    monkeypatch.setattr(delivery, rule, broken)
    with pytest.raises(AssertionError, match=harm):
        for seed in range(60):
            World(seed).run()
