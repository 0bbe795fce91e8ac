"""What runs in one worker: no job twice at once, and none past its time."""

from types import SimpleNamespace

import pytest

from rivven_client import Job, JobTimedOut
from rivven_client.jobs import running_jobs as job_runs
from rivven_client.jobs.running_jobs import CANCEL_S, JobRuns, LockExpired


def delivery(value=b"v", count=1):
    facts = {"topic": "t", "partition": 0, "offset": 7, "timestamp": (1, 5), "key": None, "value": value}
    facts["delivery_count"] = count
    return Job(SimpleNamespace(**{name: lambda fact=fact: fact for name, fact in facts.items()}), value)


class Bench:
    """A worker with a time limit of 10 s, whose clock and handlers the test moves."""

    def __init__(self, monkeypatch):
        self.now, self.started, self.cancelled, self.told = 0, [], [], []
        monkeypatch.setattr(job_runs, "_now", lambda: self.now)
        self.runs = JobRuns(10, lambda jobs, end: self.started.append((*jobs, end)), self.cancelled.append)

    def deliver(self, value=b"v", count=1):
        job = delivery(value, count)
        self.runs.start([job], lambda outcome: self.told.append((outcome[0], type(outcome[1]))))
        return job

    def wait(self, seconds):
        self.now += seconds
        self.runs.watch()

    def finish(self):
        job, end = self.started[0]
        end((job, None))


@pytest.fixture
def bench(monkeypatch):
    return Bench(monkeypatch)


def test_job_redelivered_while_still_running_is_not_run_twice_and_gets_that_runs_outcome(bench):
    first, second = bench.deliver(), bench.deliver()
    bench.finish()
    assert bench.told == [(first, LockExpired), (second, type(None))] and len(bench.started) == 1


def test_job_worker_runs_a_different_job_that_arrives_at_the_offset_of_a_running_one(bench):
    bench.deliver(), bench.deliver(b"of a topic that was made anew")
    assert len(bench.started) == 2 and not bench.told


def test_job_cancelled_at_its_time_limit_counts_as_failed_even_if_its_handler_returns(bench):
    job = bench.deliver()
    bench.wait(9)
    assert not bench.cancelled
    bench.wait(1)
    assert (bench.cancelled, bench.told) == ([job], [])
    bench.finish()
    assert (bench.told, bench.runs.hung) == ([(job, JobTimedOut)], 0)


def test_job_that_ignores_cancellation_occupies_one_worker_slot_until_it_ends(bench):
    first = bench.deliver()
    bench.wait(10)
    bench.wait(CANCEL_S)
    second = bench.deliver()
    bench.wait(100)
    assert (bench.runs.hung, len(bench.started)) == (1, 1)
    bench.finish()
    bench.deliver()
    assert bench.told == [(first, JobTimedOut), (second, JobTimedOut)]
    assert (bench.runs.hung, len(bench.started)) == (0, 2)


def test_success_before_a_reset_does_not_end_the_retry_of_the_jobs_new_run(bench):
    bench.runs.slow_s = 1
    bench.deliver()
    bench.wait(2)
    bench.finish()
    bench.deliver(count=2)
    assert len(bench.started) == 1
    bench.deliver()
    job, end = bench.started[1]
    end((job, OSError()))
    bench.deliver(count=2)
    assert len(bench.started) == 3
