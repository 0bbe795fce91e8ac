from __future__ import annotations

import errno
import sys

import pytest

from rivven.log import files as files_module
from rivven.log.committer import SYNCFS_FROM, Committer, SyncPlan
from rivven.testing.files import CrashFiles, Fault
from rivven.testing.threads import StepThreads


class _Member:
    def __init__(self, files: CrashFiles, name: str) -> None:
        self.path = f"/{name}"
        self.file = files.open(self.path, "create")
        self.begun = 0
        self.ended: list[str] = []

    def write(self) -> None:
        self.file.write((b"x",), self.file.size())

    def begin_sync(self, plan: SyncPlan) -> None:
        self.begun += 1
        plan.files.append(self.file)

    def synced(self) -> None:
        self.ended.append("synced")

    def sync_failed(self, error: OSError) -> None:
        self.ended.append(f"failed {error.errno}")


class _Setup:
    def __init__(self, members: int) -> None:
        self.files = CrashFiles()
        self.threads = StepThreads()
        self.failures: list[OSError] = []
        self.rounds: list[int] = []
        self.committer = Committer(
            self.files,
            "/",
            self.threads,
            self.failures.append,
            lambda files, seconds: self.rounds.append(files),
        )
        self.members = [_Member(self.files, str(number)) for number in range(members)]

    def write(self, *numbers: int) -> None:
        for number in numbers:
            self.members[number].write()
            self.committer.mark_dirty(self.members[number])


def test_all_dirty_logs_are_synced_in_one_group_commit() -> None:
    s = _Setup(3)
    s.write(0, 1, 2, 0)
    s.threads.run_until_idle()
    assert s.rounds == [3]
    assert [member.ended for member in s.members] == [["synced"]] * 3


def test_log_written_during_a_group_commit_is_synced_in_the_next_one() -> None:
    s = _Setup(2)
    s.write(0)
    s.threads.step()
    assert s.committer.running
    s.write(0, 1)
    s.threads.run_until_idle()
    assert s.rounds == [1, 2]
    assert s.members[0].ended == ["synced", "synced"]


def test_group_commit_syncs_many_files_with_one_syncfs_call() -> None:
    s = _Setup(SYNCFS_FROM)
    s.write(*range(SYNCFS_FROM))
    before = s.files.operations
    s.threads.step()
    assert s.committer.covers_all
    s.threads.run_until_idle()
    assert s.files.operations == before + 1
    s.files.syncfs = False
    s.write(*range(SYNCFS_FROM))
    before = s.files.operations
    s.threads.run_until_idle()
    assert s.files.operations == before + SYNCFS_FROM, "one by one where syncfs reports no errors"


def test_failed_sync_fails_the_log_directory_once_and_is_not_retried() -> None:
    s = _Setup(3)
    s.write(0, 1)
    s.threads.step()
    s.write(2)
    s.files.faults.append(Fault("sync", errno.EIO, "/1"))
    s.threads.run_until_idle()
    assert [error.errno for error in s.failures] == [errno.EIO]
    assert [member.ended for member in s.members] == [["failed 5"]] * 3, "also what waited for the next round"
    before = s.files.operations
    s.committer.mark_dirty(s.members[0])
    s.threads.run_until_idle()
    assert s.members[0].ended == ["failed 5", "failed 5"] and s.files.operations == before
    assert len(s.failures) == 1


def test_disk_failure_elsewhere_also_fails_the_running_group_commit() -> None:
    s = _Setup(1)
    s.write(0)
    s.threads.step()
    s.committer.fail(OSError(errno.EIO, "elsewhere"))
    s.threads.run_until_idle()
    assert s.members[0].ended == ["failed 5"]


def test_group_commit_runs_its_queued_jobs_before_it_syncs_files() -> None:
    s = _Setup(1)
    order: list[str] = []

    class WithJob(_Member):
        def begin_sync(self, plan: SyncPlan) -> None:
            super().begin_sync(plan)
            plan.jobs.append(lambda: order.append("job"))

    s.committer.mark_dirty(WithJob(s.files, "job"))
    s.threads.run_until_idle()
    assert order == ["job"]


def test_callbacks_of_a_group_commit_run_before_the_next_one_begins() -> None:
    s = _Setup(1)
    s.write(0)
    s.threads.step()
    seen: list[bool] = []
    s.committer.after_round(lambda: seen.append(s.committer.running))
    s.write(0)
    s.threads.run_until_idle()
    assert seen == [False] and s.rounds == [1, 1]


def test_exception_from_one_callback_of_a_group_commit_holds_up_neither_the_others_nor_the_next_round(
    caplog: pytest.LogCaptureFixture,
) -> None:
    s = _Setup(1)
    s.write(0)
    s.threads.step()
    seen: list[bool] = []
    s.committer.after_round(lambda: 1 / 0)
    s.committer.after_round(lambda: seen.append(True))
    s.write(0)
    s.threads.run_until_idle()
    assert seen and s.rounds == [1, 1]
    assert "ZeroDivisionError" in caplog.text


def test_exception_from_one_log_in_a_group_commit_does_not_block_the_others(
    caplog: pytest.LogCaptureFixture,
) -> None:
    s = _Setup(1)

    class Broken(_Member):
        def synced(self) -> None:
            raise RuntimeError("a listener's bug")

    s.committer.mark_dirty(Broken(s.files, "broken"))
    s.write(0)
    s.threads.run_until_idle()
    assert s.members[0].ended == ["synced"]
    assert "a listener's bug" in caplog.text


def test_group_commit_waits_and_retries_when_file_descriptors_run_out() -> None:
    """Nothing was synced when opening failed, so nothing is lost by trying again."""
    s = _Setup(1)
    member = s.members[0]

    def begin_sync(plan):
        plan.files.append(member.file)
        plan.directories.append("/")
        plan.jobs.append(lambda: s.files.list("/"))

    member.begin_sync = begin_sync
    s.files.faults += [Fault("list", errno.EMFILE), Fault("sync_directory", errno.ENFILE)]
    s.write(0)
    s.threads.run_until_idle()
    assert member.ended == ["synced"]
    assert s.failures == [] and s.committer.failure is None
    assert s.files.faults == [] or all(fault.times == 0 for fault in s.files.faults)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has sync_file_range")
@pytest.mark.parametrize(
    ("refusal", "ended"), [(None, "synced"), (errno.ENOSYS, "synced"), (errno.EIO, "failed 5")]
)
def test_group_commit_starts_write_back_of_all_files_before_the_first_fsync(
    tmp_path, monkeypatch, refusal, ended
):
    calls, start = [], files_module._SYNC_FILE_RANGE

    def started(*arguments):
        calls.append("start")
        if refusal:
            raise OSError(refusal, "refused")
        start(*arguments)

    monkeypatch.setattr(files_module, "_SYNC_FILE_RANGE", started)
    monkeypatch.setattr(files_module, "_sync_data", lambda _: calls.append("sync"))
    s = _Setup(0)
    s.members = [_Member(files_module.OsFiles(), f"{tmp_path}/{name}") for name in "ab"]
    s.write(0, 1)
    s.threads.run_until_idle()
    assert [member.ended for member in s.members] == [[ended]] * 2
    assert calls == (["start", "start", "sync", "sync"] if ended == "synced" else ["start"])
