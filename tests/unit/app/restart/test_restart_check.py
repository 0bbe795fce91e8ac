"""How runs are shared, and how their parts add up to a verdict. tests/conformance has the real parts."""

from __future__ import annotations

import asyncio

import pytest

from rivven.app import subprocess_call
from rivven.app.host_checks import available_memory
from rivven.app.restart import restart_check
from rivven.app.restart.restart_check import RestartCheck, RestartProblem
from rivven.app.subprocess_call import NotChecked, run_in_fresh_process
from rivven.clock import SystemClock
from rivven.config.load import validate
from rivven.core.tasks import Tasks

LOST = RestartProblem("the key is gone", "restore it")
SILENT = RestartProblem("no answer", "wait", unreachable=True)


class Part:
    """Gives the results that a test puts into its queue, one for each run."""

    def __init__(self):
        self.results, self.began = asyncio.Queue(), asyncio.Queue()

    async def __call__(self, thorough):
        self.began.put_nowait(thorough)
        result = await self.results.get()
        if isinstance(result, Exception):
            raise result
        return result


@pytest.fixture
def config(tmp_path):
    listener = {"name": "a", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"}
    return validate({"data_dir": str(tmp_path), "listeners": [listener]}, "test")


@pytest.fixture
async def running(monkeypatch):
    async def basics(_anew):
        return []

    monkeypatch.setattr(restart_check, "PAUSE_SECONDS", 0)
    check, part, tasks = RestartCheck(SystemClock()), Part(), Tasks()
    check.add(part)
    assert check.verdict.state == "unknown"
    tasks.spawn(check.run(basics, 86_400), "check")
    yield check, part, tasks
    await tasks.cancel_all()


async def test_callers_share_one_run_that_begins_after_they_have_asked(running):
    check, part, tasks = running
    check.schedule_soon()
    assert await part.began.get() is False
    callers = [tasks.spawn(check.ask(anew=True), "caller") for _ in range(50)]
    await asyncio.sleep(0)
    part.results.put_nowait([])
    assert await part.began.get() is True
    assert not any(caller.done() for caller in callers)
    part.results.put_nowait([LOST])
    assert all(await asyncio.gather(*callers))
    assert check.verdict.problems == (LOST,) and part.began.empty()


async def test_caller_that_could_not_wait_takes_the_verdict_of_its_run_later(running):
    check, part, _ = running
    assert not await check.ask(anew=True, seconds=0.01)
    await part.began.get()
    part.results.put_nowait([SILENT])
    assert await check.ask(anew=True, max_age=3600)
    assert check.verdict.state == "unreachable" and part.began.empty()


async def test_part_without_a_result_is_never_fine_and_keeps_its_problems(running, caplog):
    check, part, _ = running
    steps = [
        (NotChecked("no memory"), "unknown"),
        ([SILENT, LOST], "would_fail"),
        (NotChecked("no memory"), "would_fail"),
        ([SILENT], "unreachable"),
        ([SILENT], "unreachable"),
        ([], "would_start"),
        (KeyError("hunter2"), "unknown"),
    ]
    for result, state in steps:
        part.results.put_nowait(result)
        await check.ask(anew=False)
        assert check.verdict.state == state
    assert "hunter2" not in str(check.verdict)
    # An unchanged verdict is not logged again at once.
    assert caplog.text.count("do not restart this broker while its key provider is unreachable") == 3


async def test_no_process_is_started_where_the_memory_limit_leaves_no_room(tmp_path, config, monkeypatch):
    (group := tmp_path / "sys/fs/cgroup").mkdir(parents=True)
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text("0::/\n")
    (group / "memory.max").write_text(f"{128 << 20}\n")
    (group / "memory.stat").write_text(f"anon {100 << 20}\nfile {28 << 20}\n")
    monkeypatch.setattr(subprocess_call, "available_memory", lambda: available_memory(tmp_path))
    with pytest.raises(NotChecked, match="the memory limit leaves 28 MiB"):
        await run_in_fresh_process("rivven.app.start_check:findings", config, {}, 60)

    (group / "memory.max").write_text(f"{400 << 20}\n")
    with pytest.raises(NotChecked, match="needs 384 MiB"):
        await run_in_fresh_process("rivven.app.start_check:findings", config, {}, 60, brokers=4)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "seconds", "words"),
    [("rivven.app.start_check:findings", 0.001, "has not ended"), ("no.such:thing", 60, "ModuleNotFound")],
)
async def test_process_that_is_late_or_fails_gives_no_result(config, function, seconds, words):
    with pytest.raises(NotChecked, match=words):
        await run_in_fresh_process(function, config, {}, seconds)


def test_many_mistakes_in_a_file_crowd_out_no_possible_loss():
    typos = tuple(RestartProblem(f"typo {number}", "correct it") for number in range(5))
    silent = SILENT._replace(may_lose=True)
    verdict = restart_check.RestartVerdict((*typos, silent), unchecked=("it hangs",))
    assert [each.reason for each in verdict.first_reasons(3)] == ["typo 0", "no answer", "it hangs"]
