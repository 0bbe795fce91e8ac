"""The driver's promises, each in one arranged history."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any
from uuid import UUID

import pytest

from rivven.cluster.metadata.commands import CreateTopic
from rivven.errors import ErrorCode
from rivven.machine import journal_frames, journal_sealing, local_journal, quorum_journal, replicated_runner
from rivven.machine.journal import JournalCorrupt, JournalFailed
from rivven.machine.replicated_runner import CommitUnknown, NotLeading
from rivven.machine.state_machine import JournalRecord, Outcome
from rivven.testing.files import Fault
from tests.simulation.quorum.world import PATH, ROOM, Host, Violation, World, driver

pytestmark = pytest.mark.cluster


class Blobs:
    """A machine that keeps the bytes it is given."""

    def __init__(self) -> None:
        self.blobs: list[bytes] = []
        self.apply = self.blobs.append
        self.snapshot = self.blobs.copy

    def decide(self, command: bytes, ticket: int, now_ms: int) -> Outcome:
        return Outcome((command,), replies=((ticket, len(self.blobs)),))

    def encode(self, event: bytes) -> JournalRecord:
        return JournalRecord(None, event)

    def decode(self, record: JournalRecord) -> bytes:
        if record.value == b"new":
            raise ValueError("an unknown kind")
        return record.value


@pytest.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    world = World(monkeypatch)
    yield world
    await world.close()


@pytest.fixture
def early_rewrites(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_journal, "COMPACTION_BYTES_MIN", 1_000)


async def grow(world: World, voters: int, learners: int = 0) -> list[Host]:
    """A quorum whose first member leads."""
    hosts = [await world.add(n + 1, None if n else ()) for n in range(voters + learners)]
    ids = list(world.hosts)
    await world.until(lambda: world.arrange(set(ids[:voters]), ids[voters:]) and world.is_settled())
    await world.step(5)
    return hosts


async def answer(world: World, future: asyncio.Future[Any]) -> Any:
    await world.until(future.done)
    return future.result()


async def load(world: World, steps: int) -> None:
    for _ in range(steps):
        world.create(world.leader)
        await world.step()


async def restart(*hosts: Host) -> None:
    for host in hosts:
        host.kill(power=True)
        await host.start()


async def depose(world: World, host: Host) -> None:
    world.isolate(host)
    await world.until(lambda: world.leader not in (None, host))


def tap(world: World) -> list[tuple[int, bytes]]:
    """The receivers and messages from now on."""
    sent = []
    world.refuses = lambda to, message, is_snapshot: sent.append((to, message))
    return sent


async def test_single_raft_voter_applies_committed_entries_at_start_and_becomes_leader_at_once(
    world: World,
) -> None:
    [host] = await grow(world, 1)
    await answer(world, world.create(host))
    await host.finish(host.member.close())
    world.log.clear()
    await host.start()
    assert (host.topics, host.member.leader, world.log) == ({"t1"}, 1, {})


async def test_empty_raft_member_waits_for_a_leader(world: World) -> None:
    host = await world.add(2)
    await world.step(50)
    assert host.member.status() == (0, 0, 0, 0, 0, set(), set(), False, {})
    assert isinstance(world.create(host).exception(), NotLeading)


async def test_overwritten_raft_entries_are_never_applied_even_after_a_restart(world: World) -> None:
    old, *_ = await grow(world, 3)
    lost = [world.create(old) for _ in range(9)]
    await depose(world, old)
    await load(world, 1)
    world.cuts.clear()
    await world.settle()
    assert {type(future.exception()) for future in lost} == {NotLeading}
    await world.step(5)
    await restart(old)
    assert old.topics == {"t10"}
    assert old.member.status().last_index == world.leader.member.status().last_index


async def test_new_raft_member_gets_a_snapshot_that_names_it_and_applies_it_once_durable(
    world: World,
) -> None:
    await grow(world, 1)
    await load(world, 1)
    host = await world.add(2)
    world.refuses = lambda to, message, is_snapshot: is_snapshot and setattr(host, "speed", 0)
    old, replaced = host.runner.committed, []
    host.runner.on_restore.append(replaced.append)
    await world.until(lambda: world.arrange({1}, {2}) and host.member.status().last_index)
    await world.step(40)
    assert (host.topics, host.runner.applied_index, world.leader.member.status().matched[2]) == (set(), 0, 0)
    host.speed = 1
    await world.settle()
    assert (host.topics, replaced) == ({"t1"}, [old])


async def test_raft_voter_starts_no_election_while_it_stores_a_snapshot(
    world: World, early_rewrites: None
) -> None:
    _, _, late = await grow(world, 3)
    late.kill()
    await load(world, 40)
    await late.start()
    late.speed = 0
    await world.until(lambda: late.member.status().last_index > 10)
    world.isolate(late)
    await world.step(40)
    late.speed = 1
    world.cuts.clear()
    await world.settle()
    assert world.counts["snapshots"] >= 3


async def test_raft_snapshot_that_failed_to_send_is_sent_again(world: World) -> None:
    refusals = [True, True]
    world.refuses = lambda to, message, is_snapshot: is_snapshot and refusals and refusals.pop()
    await grow(world, 1, 1)
    assert not refusals


async def test_raft_entries_are_not_streamed_to_an_unreachable_member(world: World) -> None:
    await grow(world, 1, 1)
    tried = []
    world.refuses = lambda to, message, is_snapshot: tried.append(message) or True
    await load(world, 20)
    assert b'"t1"' in b"".join(tried) and b'"t9"' not in b"".join(tried)


async def test_raft_learner_is_promoted_to_voter_only_when_reachable_and_caught_up(world: World) -> None:
    leader, second, third = await grow(world, 1, 2)
    assert not leader.member.change_members({1, 2, 4}, set())
    assert not second.member.change_members({1, 2, 3}, set())
    third.kill()
    await world.step(15)
    assert not leader.member.change_members({1, 2, 3}, set())
    await third.start()
    third.speed = 0
    await load(world, 20)
    assert not leader.member.change_members({1, 2, 3}, set())
    third.speed = 1
    await load(world, 10)
    assert leader.member.change_members({1, 2, 3}, set())
    assert leader.member.status().changing and not leader.member.change_members({1}, set())
    await world.settle()
    assert third.member.status().voters == {1, 2, 3}


async def test_raft_leader_that_removes_itself_hands_over_leadership(world: World) -> None:
    old, *_ = await grow(world, 3, 1)
    await world.until(lambda: world.arrange({2, 3, 4}))
    assert not old.runner.leads
    await answer(world, world.create(world.leader))


async def test_raft_leadership_is_handed_over_or_kept_if_nobody_takes_it(world: World) -> None:
    first, second, third = await grow(world, 3)
    third.kill()
    first.member.transfer_to(3)
    assert not first.runner.leads
    await world.until(lambda: first.runner.leads)
    decided = world.create(first)
    first.member.transfer_to(2)
    await world.until(lambda: second.runner.leads)
    assert (await answer(world, decided)).name == "t1"


async def test_single_raft_voter_sends_no_message_before_its_term_is_durable(world: World) -> None:
    leader, learner = await grow(world, 1, 1)
    term = learner.member.status().term
    await restart(leader)
    leader.speed = 0
    await world.step(10)
    assert (leader.member.status().term, learner.member.status().term) == (term + 1, term)


async def test_raft_commands_of_one_event_loop_turn_share_a_write_and_a_message(world: World) -> None:
    leader, *_ = await grow(world, 3)
    sent, end = tap(world), leader.files.size(PATH)
    for _ in range(500):
        world.create(leader)
    await world.settle()
    frame, _ = journal_frames.frame_at(leader.files.content(PATH), end)
    [message] = [message for to, message in sent if to == 2 and b'"t500"' in message]
    assert b'"t1"' in message and b'"t1"' in frame and b'"t500"' in frame


async def test_raft_commands_that_change_nothing_share_one_log_entry_and_still_need_a_majority(
    world: World,
) -> None:
    leader, *_ = await grow(world, 3)
    commands = [CreateTopic(name, UUID(int=9, version=4), validate_only=True) for name in ("fine", "no good")]
    before = leader.runner.applied_index
    fine, refused = map(leader.runner.submit, commands)
    assert (await answer(world, fine)).name == "fine"
    assert refused.exception().code == ErrorCode.INVALID_TOPIC_EXCEPTION
    assert leader.runner.applied_index == before + 1
    late = list(map(leader.runner.submit, commands))
    await depose(world, leader)
    await world.until(late[0].done)
    assert {type(future.exception()) for future in late} == {CommitUnknown}


async def test_pending_raft_command_fails_with_unknown_outcome_when_a_snapshot_is_installed_over_it(
    world: World, early_rewrites: None
) -> None:
    old, *_ = await grow(world, 3)
    waiting = world.create(old)
    await world.step(2)
    await depose(world, old)
    await load(world, 30)
    world.cuts.clear()
    await world.settle()
    assert isinstance(waiting.exception(), CommitUnknown) and "fell behind" in waiting.exception().message
    assert "t1" in old.topics


async def test_raft_journal_rewrite_under_load_keeps_concurrent_appends(
    world: World, early_rewrites: None
) -> None:
    [host] = await grow(world, 1)
    host.speed = 0.7
    for _ in range(3):
        before = host.files.content(PATH)
        await world.until(
            lambda old=before: world.create(host) and not host.files.content(PATH).startswith(old)
        )
        await load(world, 10)
        await restart(host)
        await world.settle()


async def test_encrypted_raft_journal_is_rewritten_when_its_key_nears_the_use_limit(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal_sealing, "SEALS_MAX", 120)
    monkeypatch.setattr(journal_sealing, "SEALS_KEPT", 0)
    world.key = journal_sealing.JournalKey(bytes(32), next(iter(journal_sealing.ALGORITHMS)))
    [host] = await grow(world, 1)
    header = host.files.content(PATH)[: journal_sealing.SEALED_HEADER_BYTES]
    await load(world, 150)
    await world.settle()
    await restart(host)
    await world.settle()
    assert len(host.topics) == 150
    assert not host.files.content(PATH).startswith(header) and b'"t100"' not in host.files.content(PATH)


async def test_damage_in_a_rewritten_raft_journal_is_refused(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    [host] = await grow(world, 1)
    before = host.files.content(PATH)
    monkeypatch.setattr(local_journal, "COMPACTION_BYTES_MIN", 0)
    await world.step(30)
    host.kill()
    content = bytearray(host.files.content(PATH))
    assert not content.startswith(before)
    content[30] ^= 1
    host.files.put(PATH, bytes(content))
    with pytest.raises(JournalCorrupt, match="damaged"):
        await host.start()


@pytest.mark.medium
async def test_raft_snapshot_larger_than_a_frame_is_stored_sent_and_read_back(world: World) -> None:
    world.machine = Blobs
    blobs = [bytes([n]) * (1 << 20) for n in range(17)]
    assert sum(map(len, blobs)) > journal_frames.PAYLOAD_BYTES_MAX
    await world.add(1, [JournalRecord(None, blob) for blob in blobs])
    host = await world.add(2)
    await world.until(lambda: world.arrange({1}, {2}) and world.is_settled())
    await world.step(40)
    await restart(host)
    assert host.runner.committed.blobs == blobs


async def test_raft_snapshots_are_encoded_and_decoded_in_time_slices(world: World) -> None:
    steps: list[int] = []

    class Watched(Blobs):
        def encode(self, event: bytes) -> JournalRecord:
            steps.append(world.now)
            return super().encode(event)

        def decode(self, record: JournalRecord) -> bytes:
            steps.append(world.now)
            return super().decode(record)

    world.machine = Watched
    await world.add(1, [JournalRecord(None, b"x")] * 4_000)
    await world.add(2)
    steps.clear()
    await world.until(lambda: world.arrange({1}, {2}) and world.is_settled())
    assert len(steps) >= 8_000
    assert max(map(steps.count, set(steps))) <= 3 * journal_frames.SNAPSHOT_SLICE  # A step has three turns.


async def test_new_raft_leader_copies_its_state_in_time_slices(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replicated_runner, "LOAD_SLICE", 2)
    world.machine = Blobs
    host = await world.add(1, [JournalRecord(None, b"x")] * 50)
    await world.until(lambda: host.runner.applied_index == 2)
    assert not host.runner.leads
    await world.until(lambda: host.runner.leads)
    assert await answer(world, host.runner.submit(b"y")) == 50


async def test_oversized_raft_entry_is_refused_and_changes_nothing(world: World) -> None:
    world.machine = Blobs
    [host] = await grow(world, 1)
    first, large, last = map(host.runner.submit, (b"a", bytes(replicated_runner.ENTRY_BYTES_MAX), b"b"))
    assert (await answer(world, last), first.result()) == (1, 0)
    assert isinstance(large.exception(), JournalFailed)
    assert host.runner.committed.blobs == [b"a", b"b"]


@pytest.mark.parametrize("disk", ["full", "hanging"])
async def test_raft_leader_that_cannot_write_steps_down_and_rejoins_later(world: World, disk: str) -> None:
    old, *_ = await grow(world, 3)
    old.files.capacity_bytes, old.speed = (0, 1) if disk == "full" else (ROOM, 0)
    waiting = world.create(old)
    await world.until(lambda: world.leader not in (None, old))
    await answer(world, world.create(world.leader))
    assert old.member.leader == 0 and not waiting.done()
    old.files.capacity_bytes, old.speed = ROOM, 1
    await world.settle()
    await restart(*world.running)
    await world.settle()
    assert old.topics == world.acknowledged == {"t1", "t2"}


async def test_lone_voter_resumes_when_disk_space_returns_and_can_be_closed_on_a_full_disk(
    world: World,
) -> None:
    [host] = await grow(world, 1)
    host.files.capacity_bytes = 0
    waiting = world.create(host)
    await world.step(40)
    assert not waiting.done()
    host.files.capacity_bytes = ROOM
    await answer(world, waiting)
    await world.step(5)
    host.files.capacity_bytes = 0
    waiting = world.create(host)
    await world.step(5)
    await host.finish(host.member.close())
    assert isinstance(waiting.exception(), CommitUnknown) and not world.violations


@pytest.mark.parametrize("slow", [(0, 1), (1, 2)], ids=["leader and follower", "both followers"])
async def test_raft_command_is_answered_only_once_a_majority_has_synced_it(
    world: World, slow: tuple[int, int]
) -> None:
    hosts = await grow(world, 3)
    speed = hosts[1].speed
    for index in slow:
        hosts[index].speed = 0
    waiting = world.create(hosts[0])
    await world.step(20)
    assert not waiting.done()
    assert not any(host.topics for host in hosts)
    for index in slow:
        hosts[index].speed = speed
    await answer(world, waiting)


async def test_slow_disks_cause_no_election(world: World) -> None:
    leader, *_ = hosts = await grow(world, 3)
    for host in hosts:
        host.speed = 0
    await load(world, 60)
    assert world.leader is leader and len(world.leaders) == 1 and not world.acknowledged


async def test_dead_disk_stops_the_raft_member(world: World) -> None:
    [host] = await grow(world, 1)
    host.files.faults.append(Fault("sync"))
    waiting = world.create(host)
    with pytest.raises(Violation, match="a member failed: the log directory is offline"):
        await world.step(5)
    await world.step(30)
    assert isinstance(waiting.exception(), CommitUnknown) and not host.runner.leads


async def test_raft_member_that_lost_acknowledged_entries_stops(world: World) -> None:
    _, host, _ = await grow(world, 3)
    backup = host.files.content(PATH)
    await load(world, 10)
    await world.settle()
    host.kill()
    host.files.put(PATH, backup)
    await host.start()
    with pytest.raises(Violation, match=r"a member failed: this node has acknowledged entry \d+ "):
        await world.step(10)


async def test_unreadable_raft_entry_stops_the_member_and_is_not_skipped(world: World) -> None:
    world.machine = Blobs
    leader, learner = await grow(world, 1, 1)
    for blob in (b"a", b"new", b"b"):
        leader.runner.submit(blob)
    with pytest.raises(Violation, match="cannot be read: an unknown kind"):
        await world.step(10)
    await world.step(10)
    assert learner.runner.committed.blobs == [b"a"]
    with pytest.raises(JournalCorrupt, match="an unknown kind"):
        await restart(leader)


async def test_raft_listener_that_raises_does_not_affect_others(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    [leader] = await grow(world, 1)
    learner = await world.add(2)
    for listeners in (leader.runner.on_commit, learner.runner.on_restore):
        listeners.insert(0, lambda news: 1 / 0)
    await load(world, 2)
    await world.until(lambda: world.arrange({1}, {2}))
    await world.settle()
    assert (len(world.log), len(world.acknowledged), world.counts["snapshots"]) == (2, 2, 1)
    assert caplog.text.count("a listener failed") == 3


async def test_malformed_and_misdirected_raft_messages_are_dropped(world: World) -> None:
    leader, second, third = await grow(world, 3)
    sent = tap(world)
    world.isolate(leader)
    await load(world, 1)
    [append] = [message for to, message in sent if to == 2 and b'"t1"' in message]
    before = second.member.status(), third.member.status()
    third.member.receive(1, append)
    second.member.receive(3, append)
    for junk in (b"", append[:-9], *(world.random.randbytes(40) for _ in range(500))):
        second.member.receive(1, junk)
    assert (second.member.status(), third.member.status()) == before
    second.member.receive(1, append)
    assert second.member.status().last_index == before[0].last_index + 1


async def test_waiting_for_a_raft_index_ends_when_it_is_applied_or_the_member_closes(world: World) -> None:
    leader, learner = await grow(world, 1, 1)
    index = leader.runner.applied_index
    soon, never = (asyncio.ensure_future(learner.runner.wait_applied(index + n)) for n in (1, 2))
    world.create(leader)
    await answer(world, soon)
    assert learner.topics == {"t1"} and not never.done()
    await learner.finish(learner.member.close())
    with pytest.raises(CommitUnknown):
        await never


async def test_recovered_raft_member_keeps_all_entries_and_ignores_the_old_members(world: World) -> None:
    host, *others = await grow(world, 3)
    before = host.member.status()
    world.create(host)
    assert host.member.change_members({1, 2, 3}, {4})
    await depose(world, host)
    host.kill()
    assert await host.finish(driver.recover(host.journal(), 1)) == (before.commit, before.commit + 2)
    await host.start()
    world.cuts.clear()
    world.leaders.clear()
    await world.step(30)
    after = host.member.status()
    assert (after.leader, after.voters, after.learners, host.topics) == (1, {1}, set(), {"t1"})
    assert after.term > before.term and not any(other.topics for other in others)


async def test_founding_a_quorum_is_atomic_and_happens_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def records(blob: bytes) -> Iterator[JournalRecord]:
        yield JournalRecord(None, blob * 1_000)

    monkeypatch.setattr(quorum_journal, "PIECE_BYTES", 100)
    world.machine = Blobs
    host = Host(world, 1)
    host.files.capacity_bytes = 600
    with pytest.raises(JournalFailed):
        await host.finish(driver.create_quorum(host.journal(), 1, records(b"a")))
    host.files.capacity_bytes = ROOM
    with pytest.raises(JournalCorrupt, match="never received"):
        await host.finish(driver.recover(host.journal(), 1))
    await host.finish(driver.create_quorum(host.journal(), 1, records(b"b")))
    with pytest.raises(JournalCorrupt, match="already belongs"):
        await host.finish(driver.create_quorum(host.journal(), 1, records(b"c")))
    await host.start()
    assert (host.runner.applied_index, host.runner.committed.blobs) == (1, [b"b" * 1_000])
