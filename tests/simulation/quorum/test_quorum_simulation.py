"""Random histories of a quorum under faults.

Each begins with one member, grows to three, and ends healed. To show that the checks can fail, each rule of
the driver is then switched off in turn.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from rivven.machine import journal_frames, local_journal, quorum_journal, replicated_runner
from rivven.machine.journal import JournalCorrupt, JournalFailed
from rivven.machine.replicated_runner import ReplicatedRunner
from tests.seeds import seeds
from tests.simulation.quorum.world import ROOM, Host, Violation, World, driver

pytestmark = pytest.mark.cluster

SEEDS = seeds(20)
STEPS = 180

Patch = pytest.MonkeyPatch


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch: Patch) -> Iterator[None]:
    """Rewrites, snapshots and writes of several pieces then happen in every run."""
    monkeypatch.setattr(local_journal, "COMPACTION_BYTES_MIN", 2_000)
    monkeypatch.setattr(journal_frames, "SNAPSHOT_SLICE", 4)
    monkeypatch.setattr(quorum_journal, "PIECE_BYTES", 600)
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


class History(World):
    def __init__(self, patch: Patch, seed: int) -> None:
        super().__init__(patch, seed)
        self.loss = self.random.choice((0, 0.01, 0.05))
        self.delays = self.random.choice(((1,), (1, 1, 1, 2), (1, 1, 1, 1, 1, 2, 3, 12)))
        self.refuses = lambda to, message, is_snapshot: is_snapshot and self.random.random() < 0.2
        self.wanted = {1}
        self.newest = 1
        self.grows_at = self.random.choice((0, 0, 0, 100))
        self.arranged_at: int | None = None
        self.stable = False
        """Every wanted voter has stored that the last change of members is committed."""

    async def run(self) -> None:
        await self.add(1, ())
        if self.random.random() < 0.1:  # Two nodes ask to join and are never seen again.
            for _ in range(15):
                self.arrange({1, 1001, 1002})
                await self.step()
        await self.fill()
        while self.now < STEPS:
            await self.step()
            self.ask()
            if self.now % 3 == 0:
                self.supervise()
                await self.heal(0.1)
            if self.running and self.random.random() < 0.07:
                await self.disturb()
        self.loss = 0
        await self.heal(1)
        await self.until(self.supervise)
        await self.settle()
        for host in self.running:
            host.kill(power=True)
        await self.heal(1)
        await self.settle()

    async def fill(self) -> None:
        self.arranged_at, self.stable = None, False
        while len(self.wanted) < 3:
            self.newest += 1
            self.wanted.add((await self.add(self.newest)).id)

    def ask(self) -> None:
        for host in self.running:
            if host.runner.leads and self.random.random() < 0.1:
                for _ in range(self.random.choice((1, 1, 3))):
                    self.create(host)
            if host.runner.leads and (missing := self.acknowledged - host.topics):
                self.probe(host, min(missing))

    def supervise(self) -> bool:
        if self.stable or (leader := self.leader) is None:
            return self.stable
        if self.now < self.grows_at:
            self.arrange({leader.id}, self.wanted - {leader.id})
        elif self.arrange(self.wanted):
            status = leader.member.status()
            self.arranged_at = self.arranged_at or status.last_index
            if status.last_index <= self.arranged_at:
                self.create(leader)
            elif min(status.matched.values()) > self.arranged_at:
                self.stable = True
                self.destroy(set(self.hosts) - self.wanted)
        return self.stable

    def destroy(self, member_ids: set[int]) -> None:
        for member_id in sorted(member_ids):
            self.hosts.pop(member_id).kill()

    async def heal(self, chance: float) -> None:
        if self.random.random() < chance:
            self.cuts.clear()
        for host in self.hosts.values():
            if self.random.random() < (chance if host.up else 3 * chance):
                host.files.capacity_bytes, host.files.cut_power_at, host.speed = ROOM, None, 1
                host.ticks = True
                if not host.up:
                    await host.start()

    async def disturb(self) -> None:
        random = self.random
        host = random.choice([*self.running, self.leader or self.running[0]])
        fault = random.choices(list(FAULTS), list(FAULTS.values()))[0]
        if host.runner.leads and random.random() < 0.7:  # Faults matter most while a command is under way.
            self.create(host)
            await self.step(random.randrange(4))
            if not host.up:
                return
        match fault:
            case "kill":
                host.kill()
            case "power cut in a write":
                host.files.cut_power_at = host.files.operations + random.randrange(1, 8)
            case "power cut of all":
                for each in self.running:
                    each.kill(power=True)
            case "two crashes in a row":
                host.kill(power=True)
                host.files.capacity_bytes, host.speed = ROOM, 0.1
                await host.start()
                await self.step(random.randrange(4))
                host.kill(power=True)
            case "isolation":
                self.isolate(host)
            case "isolation with a stopped clock":
                self.isolate(host)
                host.ticks = False
            case "cuts in one direction":
                self.cuts = {(a, b) for a in self.hosts for b in self.hosts if random.random() < 0.3}
            case "full disk":
                host.files.capacity_bytes += random.randrange(400) - host.files.free_bytes("/data")
            case "slow disk":
                host.speed = random.choice((0, 0.1, 0.5))
            case "transfer" if self.leader not in (None, host):
                self.leader.member.transfer_to(host.id)
            case "replacement" | "lost disk" if self.stable:
                self.wanted.remove(host.id)
                self.destroy({host.id} if fault == "lost disk" else set())
                await self.fill()
            case "recovery" if host.runner.applied_index:
                await self.recover(host)
            case _:
                return
        self.counts[fault] += 1

    async def recover(self, survivor: Host) -> None:
        """Afterwards, only what the survivor had applied is promised."""
        kept, applied = survivor.topics, survivor.runner.applied_index
        self.destroy(set(self.hosts) - {survivor.id})
        survivor.kill(power=True)
        survivor.files.capacity_bytes = ROOM
        await self.close()
        await survivor.finish(driver.recover(survivor.journal(), survivor.id))
        self.log = {index: events for index, events in self.log.items() if index <= applied}
        self.acknowledged, self.refused, self.leaders, self.wanted = kept, set(), {}, {survivor.id}
        self.under_way.clear()
        self.lives.clear()
        await survivor.start()
        await self.fill()


FAULTS = {
    "kill": 2,
    "power cut in a write": 4,
    "power cut of all": 1,
    "two crashes in a row": 2,
    "isolation": 3,
    "isolation with a stopped clock": 2,
    "cuts in one direction": 2,
    "full disk": 3,
    "slow disk": 4,
    "transfer": 4,
    "replacement": 2,
    "lost disk": 2,
    "recovery": 0.5,
}


async def simulate(seed: int) -> History:
    with Patch.context() as patch:
        history = History(patch, seed)
        try:
            await history.run()
        except (Violation, JournalCorrupt) as error:
            raise Violation(f"seed {seed}: {error}") from error
        finally:
            await history.close()
    return history


@pytest.mark.medium
@pytest.mark.timeout(120 + 2 * len(SEEDS))
async def test_quorum_keeps_its_invariants_in_random_fault_histories() -> None:
    counts: Counter[str] = Counter()
    for seed in SEEDS:
        counts += (await simulate(seed)).counts
    print(f"{len(SEEDS)} seeds: {dict(counts)}")
    if len(SEEDS) > 1:  # One seed alone cannot meet every case.
        assert set(counts) >= {*FAULTS, "snapshots", "acknowledged", "NotLeading"}


async def test_quorum_simulation_repeats_the_same_history_for_a_seed() -> None:
    first, second = await simulate(1), await simulate(1)
    assert (first.log, first.leaders) == (second.log, second.leaders)
    assert first.random.getstate() == second.random.getstate()


# -- one rule switched off -----------------------------------------------------------------------------------


def wrap(patch: Patch, owner: type, name: str, wrapper: Callable[..., Any]) -> None:
    """Replace a method by `wrapper(original, self, ...)`."""
    original = getattr(owner, name)
    patch.setattr(owner, name, lambda *arguments: wrapper(original, *arguments))


def promises_do_not_wait_for_the_disk(patch: Patch) -> None:
    wrap(
        patch,
        driver.RaftMember,
        "_handle_ready",
        lambda take, self, ready: (self._send_all(ready.promises), take(self, ready)),
    )


def a_lone_voter_does_not_wait_for_its_term(patch: Patch) -> None:
    patch.setattr(
        driver.RaftMember, "_durable_term", property(lambda self: ROOM, lambda *_: None), raising=False
    )


def earlier_entries_win_when_read_back(patch: Patch) -> None:
    def index_of(entry: bytes) -> bytes:
        return re.match(rb"(?s)(?:\x08.)?\x10[\x80-\xff]*.\x18([\x80-\xff]*.)", entry)[1]

    async def load(load: Any, journal: Any) -> quorum_journal.Records:
        kept: dict[Any, tuple[bytes, bytes]] = {}
        for place, (key, value) in enumerate(await load(journal)):
            if key == b"s":
                kept.clear()
            kept.setdefault(index_of(value) if key == b"e" else place, (key, value))
        return list(kept.values())

    wrap(patch, quorum_journal, "load", load)


def a_snapshot_is_applied_before_it_is_durable(patch: Patch) -> None:
    def take(take: Any, self: Any, ready: Any) -> None:
        take(self, ready)
        if ready.snapshot:
            self._node.applied(ready.snapshot[0])

    wrap(patch, driver.RaftMember, "_handle_ready", take)


def a_rewrite_collects_its_records_early(patch: Patch) -> None:
    collected = {}
    records = driver.Node.records

    def compact(compact: Any, node: Any, head: bytes, data: bytes) -> None:
        compact(node, head, data)
        collected[node] = records(node)

    def start_writer(start: Any, self: Any) -> None:
        if self._next_write.records:
            start(self)

    async def rewrite(rewrite: Any, self: Any) -> None:
        write, self._next_write = self._next_write, driver._Write()
        if write.number:
            await self._store(write)
        await rewrite(self)

    wrap(patch, driver.Node, "compact", compact)
    wrap(patch, driver.RaftMember, "_start_writer", start_writer)
    wrap(patch, driver.RaftMember, "_rewrite", rewrite)
    patch.setattr(driver.Node, "records", lambda node: collected[node])


def no_snapshot_is_made_for_a_new_member(patch: Patch) -> None:
    patch.setattr(driver.Node, "snapshot_wanted", False)


def unsent_messages_are_not_reported(patch: Patch) -> None:
    patch.setattr(
        driver.RaftMember, "_send_all", lambda self, messages: [self._send(*each) for each in messages]
    )


def learners_are_promoted_at_once(patch: Patch) -> None:
    patch.setattr(driver.RaftMember, "_caught_up_members", lambda self: set(self._node.matched()))


def a_write_that_found_no_room_is_forgotten(patch: Patch) -> None:
    async def append(self: Any, piece: Any) -> None:
        with contextlib.suppress(JournalFailed):
            await self._journal.append([piece])

    patch.setattr(driver.RaftMember, "_append", append)


def unfinished_writes_are_not_skipped(patch: Patch) -> None:
    def pieces(pieces: Any, records: Any) -> list[Any]:
        return [piece._replace(key=bytes([piece.key[0] & quorum_journal.LAST])) for piece in pieces(records)]

    wrap(patch, quorum_journal, "split_write", pieces)


def the_term_of_an_applied_entry_is_ignored(patch: Patch) -> None:
    def apply(apply: Any, self: Any, index: int, term: int, data: bytes) -> None:
        self._applied_term = term
        apply(self, index, term, data)

    wrap(patch, ReplicatedRunner, "apply", apply)


def an_unknown_outcome_is_called_a_refusal(patch: Patch) -> None:
    patch.setattr(replicated_runner, "CommitUnknown", replicated_runner.NotLeading)


def replies_without_events_do_not_wait(patch: Patch) -> None:
    def submit(submit: Any, self: Any, command: Any) -> asyncio.Future[Any]:
        future = submit(self, command)
        if self._decided and not self._decided[-1].events:
            self._decided.pop().answer()
        return future

    wrap(patch, ReplicatedRunner, "submit", submit)


BROKEN = {
    promises_do_not_wait_for_the_disk: 3,
    a_lone_voter_does_not_wait_for_its_term: 2,
    earlier_entries_win_when_read_back: 8,
    a_snapshot_is_applied_before_it_is_durable: 0,
    a_rewrite_collects_its_records_early: 1,
    no_snapshot_is_made_for_a_new_member: 0,
    unsent_messages_are_not_reported: 3,
    learners_are_promoted_at_once: 4,
    a_write_that_found_no_room_is_forgotten: 1,
    unfinished_writes_are_not_skipped: 1,
    the_term_of_an_applied_entry_is_ignored: 14,
    an_unknown_outcome_is_called_a_refusal: 86,
    replies_without_events_do_not_wait: 65,
}
"""Each with a seed that showed it. If a change of the code alters the histories, later seeds are tried."""


@pytest.mark.medium
@pytest.mark.timeout(600)
@pytest.mark.slow_variants
@pytest.mark.parametrize("switch_off", BROKEN, ids=lambda function: function.__name__)
async def test_quorum_simulation_detects_each_disabled_safety_rule(
    switch_off: Callable[[Patch], None], monkeypatch: Patch
) -> None:
    switch_off(monkeypatch)
    with pytest.raises(Violation) as noticed:
        for seed in range(BROKEN[switch_off], BROKEN[switch_off] + 500):
            await simulate(seed)
    print(switch_off.__name__, noticed.value)
