"""The runner: order of replies, commit before effect, failure, waking, replay."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from rivven.core.tasks import Tasks
from rivven.core.time_slices import Scheduler
from rivven.errors import RivvenError
from rivven.machine import runner as runner_module
from rivven.machine.journal import JournalCorrupt, JournalFailed
from rivven.machine.state_machine import JournalRecord, MachineStopped
from rivven.testing.journal import MemoryJournal
from tests.unit.clock import ManualClock
from tests.unit.machine.register import started


async def turn() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_state_machine_reply_waits_until_its_events_are_committed(tasks: Tasks) -> None:
    journal = MemoryJournal(manual=True)
    runner = await started(journal, tasks)
    reply = runner.submit(("set", "a"))
    await turn()
    assert not reply.done()
    assert runner.committed.values == []
    journal.commit()
    assert await reply == 1
    assert runner.committed.values == ["a"]


async def test_state_machine_read_waits_for_the_pending_commit_that_it_depends_on(tasks: Tasks) -> None:
    journal = MemoryJournal(manual=True)
    runner = await started(journal, tasks)
    write = runner.submit(("set", "a"))
    peek = runner.submit(("peek",))
    refusal = runner.submit(("refuse",))
    await turn()
    assert not peek.done()
    assert not refusal.done()
    journal.commit()
    assert await peek == (["a"], [])
    assert write.done()
    with pytest.raises(RivvenError, match="no"):
        await refusal


async def test_state_machine_replies_at_once_when_no_commit_is_in_flight(tasks: Tasks) -> None:
    runner = await started(MemoryJournal(manual=True), tasks)
    assert runner.submit(("peek",)).result() == ([], [])


async def test_state_machine_applies_commits_in_order_even_if_they_complete_together(tasks: Tasks) -> None:
    journal = MemoryJournal(manual=True)
    runner = await started(journal, tasks)
    seen: list[tuple[Any, ...]] = []
    runner.on_commit.append(seen.append)
    replies = [runner.submit(("set", text)) for text in "abc"]
    assert runner.pending == 3
    journal.commit(2)
    await turn()
    assert [reply.done() for reply in replies] == [True, True, False]
    assert seen == [(("set", "a"),), (("set", "b"),)]
    journal.commit()
    assert await replies[2] == 3


async def test_state_machine_calls_listeners_after_the_state_changed_and_before_the_reply(
    tasks: Tasks,
) -> None:
    runner = await started(MemoryJournal(), tasks)
    order: list[str] = []
    runner.on_commit.append(lambda _events: order.append(f"listener {runner.committed.values}"))
    reply = runner.submit(("set", "a"))
    reply.add_done_callback(lambda _future: order.append("reply"))
    await reply
    await turn()
    assert order == ["listener ['a']", "reply"]


async def test_listener_that_raises_keeps_no_command_of_the_same_commit_waiting(tasks: Tasks) -> None:
    journal, reported = MemoryJournal(manual=True), []
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: reported.append(context))
    runner = await started(journal, tasks)
    runner.on_commit.append(lambda _events: 1 / 0)
    replies = [runner.submit(("set", text)) for text in "abc"]
    journal.commit()
    await turn()
    assert [reply.result() for reply in replies] == [1, 2, 3]
    assert len(reported) == 3


async def test_one_state_machine_command_can_answer_several_waiting_requests(tasks: Tasks) -> None:
    runner = await started(MemoryJournal(), tasks)
    first, second = runner.submit(("wait",)), runner.submit(("wait",))
    await turn()
    assert not first.done()
    assert await runner.submit(("set", "x")) == 1
    assert (await first, await second) == ("saw x", "saw x")


async def test_state_machine_skips_the_reply_to_a_cancelled_request(tasks: Tasks) -> None:
    runner = await started(MemoryJournal(), tasks)
    gone, here = runner.submit(("wait",)), runner.submit(("wait",))
    gone.cancel()
    await runner.submit(("set", "x"))
    assert await here == "saw x"


async def test_journal_failure_fails_all_waiting_commands_and_rebuilds_from_committed_state(
    tasks: Tasks,
) -> None:
    journal = MemoryJournal(manual=True)
    runner = await started(journal, tasks)
    kept = runner.submit(("set", "kept"))
    journal.commit()
    await kept
    await runner.submit(("whisper", "volatile"))
    waiting = runner.submit(("wait",))
    lost = [runner.submit(("set", "lost 1")), runner.submit(("set", "lost 2")), runner.submit(("peek",))]
    journal.fail()
    for reply in [waiting, *lost]:
        with pytest.raises(JournalFailed):
            await reply
    assert runner.pending == 0
    assert await runner.submit(("peek",)) == (["kept"], [])
    again = runner.submit(("set", "after"))
    journal.commit()
    assert await again == 2
    assert runner.committed.values == ["kept", "after"]


async def test_state_machine_decides_nothing_on_state_lost_by_a_journal_failure(tasks: Tasks) -> None:
    journal = MemoryJournal(manual=True)
    runner = await started(journal, tasks)
    lost = runner.submit(("set", "lost"))
    journal.fail()  # its callbacks run in the next turn of the loop
    peek = runner.submit(("peek",))
    assert peek.result() == ([], [])
    with pytest.raises(JournalFailed):
        await lost
    written = runner.submit(("set", "kept"))
    journal.commit()
    assert await written == 1


async def test_journal_append_that_raises_at_once_counts_as_a_journal_failure(tasks: Tasks) -> None:
    journal = MemoryJournal()
    runner = await started(journal, tasks)
    await runner.submit(("set", "a"))

    def refuse(_records: object) -> asyncio.Future[None]:
        raise JournalFailed("offline")

    journal.append = refuse  # type: ignore[method-assign]
    with pytest.raises(JournalFailed):
        await runner.submit(("set", "b"))
    assert await runner.submit(("peek",)) == (["a"], [])


async def test_restarted_state_machine_replays_only_committed_records(tasks: Tasks) -> None:
    journal = MemoryJournal(manual=True)
    runner = await started(journal, tasks)
    done = runner.submit(("set", "a"))
    journal.commit()
    await done
    never = runner.submit(("set", "in flight"))
    second = await started(MemoryJournal(journal.records), tasks)
    assert second.committed.values == ["a"]
    assert await second.submit(("peek",)) == (["a"], [])
    never.cancel()


async def test_record_that_the_state_machine_cannot_read_stops_the_start_and_is_named(tasks: Tasks) -> None:
    good, bad = JournalRecord(b"set", b"'a'"), JournalRecord(b"alarm", b"never")
    with pytest.raises(JournalCorrupt, match="record 1"):
        await started(MemoryJournal([good, bad]), tasks)


async def test_state_machine_is_woken_at_its_deadline(tasks: Tasks) -> None:
    clock = ManualClock(1_000)
    runner = await started(MemoryJournal(), tasks, clock)
    assert runner.deciding.woken == 1  # once after start
    await runner.submit(("alarm", clock.ms + 5))
    clock.ms += 5
    rang = asyncio.Event()
    runner.on_commit.append(lambda _events: rang.set())
    await asyncio.wait_for(rang.wait(), 5)
    assert runner.committed.values == ["alarm@1005"]
    assert runner.committed.alarm is None


async def test_early_wake_of_a_state_machine_is_harmless_and_keeps_the_deadline(tasks: Tasks) -> None:
    clock = ManualClock(1_000)
    runner = await started(MemoryJournal(), tasks, clock)
    await runner.submit(("alarm", clock.ms + 60_000))
    runner.wake()
    assert runner.committed.values == []
    assert runner._timer_at == clock.ms + 60_000
    await runner.close()


async def test_exception_in_decide_is_raised_and_leaves_the_state_machine_runner_working(
    tasks: Tasks,
) -> None:
    runner = await started(MemoryJournal(), tasks)
    with pytest.raises(TypeError):
        runner.submit(("bug",))
    assert await runner.submit(("set", "a")) == 1


async def test_closing_the_runner_waits_for_commands_in_flight_and_refuses_new_ones(tasks: Tasks) -> None:
    journal = MemoryJournal(manual=True)
    runner = await started(journal, tasks)
    write, waiting = runner.submit(("set", "a")), runner.submit(("wait",))
    closing = asyncio.ensure_future(runner.close())
    await turn()
    assert not closing.done()
    with pytest.raises(MachineStopped):
        await runner.submit(("set", "late"))
    journal.commit()
    await closing
    assert write.result() == 1
    assert journal.closed
    with pytest.raises(MachineStopped):
        await waiting


async def test_compaction_replaces_the_journal_by_a_snapshot(tasks: Tasks) -> None:
    journal = MemoryJournal(compaction_bound=3)
    runner = await started(journal, tasks)
    for at in (5_000_000, 6_000_000, 7_000_000, 8_000_000):
        await runner.submit(("alarm", at))
        await turn()
    assert journal.compactions == 1
    assert len(journal.records) == 1
    assert (await started(MemoryJournal(journal.records), tasks)).committed.alarm == 8_000_000
    await runner.close()


async def test_waiting_requests_of_a_state_machine_are_bounded(
    tasks: Tasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner_module, "WAITING_MAX", 2)
    runner = await started(MemoryJournal(), tasks)
    waiting = [runner.submit(("wait",)), runner.submit(("wait",))]
    with pytest.raises(MachineStopped):
        await runner.submit(("wait",))
    await runner.close()
    for future in waiting:
        assert isinstance(future.exception(), MachineStopped)


async def test_one_principal_cannot_use_up_the_waiting_requests_of_a_state_machine(
    tasks: Tasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner_module, "WAITING_MAX", 10)
    runner, waiting = await started(MemoryJournal(), tasks), []
    for who in ["greedy"] * 10 + ["other"]:
        Scheduler().begin(who)
        waiting.append(runner.submit(("wait",)))
    assert [future.done() for future in waiting] == [False] * 9 + [True, False]
    await runner.close()
    assert all(isinstance(future.exception(), MachineStopped) for future in waiting)


async def test_refused_journal_append_does_not_lose_the_appends_before_it(
    tasks: Tasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_records: object) -> None:
        raise JournalFailed("too large")

    journal = MemoryJournal(manual=True)
    runner = await started(journal, tasks)
    before = runner.submit(("set", "a"))
    with monkeypatch.context() as patch:
        patch.setattr(journal, "append", refuse)
        refused = runner.submit(("set", "b"))
    after = runner.submit(("set", "c"))
    journal.commit()
    assert await before == 1
    for reply in (refused, after):
        with pytest.raises(JournalFailed):
            await reply
    restarted = await started(MemoryJournal(journal.records), tasks)
    assert runner.committed.values == restarted.committed.values == ["a"]


async def test_two_state_machine_runners_over_one_journal_apply_each_others_entries(tasks: Tasks) -> None:
    journal = MemoryJournal()
    first, second = await started(journal, tasks), await started(journal.for_another_node(), tasks)
    seen: list[tuple[int, Any]] = []
    second.on_commit.append(lambda events: seen.append((second.applied_index, *events)))
    replies = [first.submit(("set", "a")), second.submit(("set", "b")), first.submit(("set", "c"))]
    assert await asyncio.gather(*replies) == [1, 2, 3]
    await first.submit(("set", "d"))
    await turn()
    assert first.committed.values == second.committed.values == list("abcd")
    assert seen == [(index, ("set", text)) for index, text in enumerate("abcd", 1)]


async def test_state_machine_decision_overtaken_by_another_node_is_never_applied(tasks: Tasks) -> None:
    journal = MemoryJournal(manual=True)
    other = journal.for_another_node()
    first, second = await started(journal, tasks), await started(other, tasks)
    lost, won = first.submit(("set", "lost")), second.submit(("set", "won"))
    other.commit()
    journal.commit()
    assert await won == 1
    with pytest.raises(JournalFailed):
        await lost
    assert await first.submit(("peek",)) == (["won"], [])
    assert first.committed.values == second.committed.values == ["won"]


async def test_joining_nodes_state_machine_resumes_at_the_index_of_the_installed_snapshot(
    tasks: Tasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner_module, "LOAD_SLICE", 1)
    journal = MemoryJournal(compaction_bound=2)
    first = await started(journal, tasks)
    for at in (5_000_000, 6_000_000, 7_000_000):
        await first.submit(("alarm", at))
    await turn()
    assert len(journal.records) == 1
    joining = asyncio.ensure_future(started(journal.for_another_node(), tasks))
    await asyncio.sleep(0)
    await first.submit(("set", "while loading"))
    second = await joining
    expected = (4, [("set", "while loading"), ("alarm", 7_000_000)])
    assert first.snapshot() == second.snapshot() == expected


async def test_unreadable_journal_entry_of_another_node_stops_the_state_machine_runner(tasks: Tasks) -> None:
    journal = MemoryJournal()
    runner = await started(journal.for_another_node(), tasks)
    waiting = runner.submit(("wait",))
    await journal.append([JournalRecord(b"set", b"'a'"), JournalRecord(b"alarm", b"never")])
    await journal.append([JournalRecord(b"set", b"'b'")])
    with pytest.raises(MachineStopped):
        await runner.submit(("peek",))
    with pytest.raises(JournalCorrupt, match="entry 1"):
        await waiting
    assert runner.snapshot() == (0, [])
