"""The runner of `make soak` and `make nightly`, with tiny jobs in a repository of their own."""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

RUNNER = """
import json, sys
from tools.soak import Job, main
fields = lambda job: {name: tuple(each) if isinstance(each, list) else each for name, each in job.items()}
sys.exit(main([Job(**fields(job)) for job in json.loads(sys.argv.pop(1))]))
"""

# Unless the file `go` exists, it starts a process in a session of its own and waits for it.
STRAY = "import os, time; os.setsid(); os.write(1, b'%d' % os.getpid()); time.sleep(600)"
HANGS = f'test -e go || {{ {sys.executable} -c "{STRAY}" > pid & wait; }}'


def job(name, command="true", **more):
    return {"name": name, "command": command, "seconds": 0, **more}


class Site:
    def __init__(self, path):
        self.path, self.report = path, path / "reports/soak/report.jsonl"
        (path / ".gitignore").write_text("*\n!*.py\n")
        self.git("init", "-q")
        self.commit("log.py", "groups.py")

    def git(self, *arguments):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        return subprocess.check_output(["git", *identity, *arguments], cwd=self.path, text=True).strip()

    def commit(self, *names):
        for name in names:
            with (self.path / name).open("a") as file:
                file.write("#\n")
        self.git("add", *names)
        self.git("commit", "-qm", "change")

    @contextmanager
    def started(self, jobs, *arguments):
        with subprocess.Popen(
            [sys.executable, "-c", RUNNER, json.dumps(jobs), *arguments],
            cwd=self.path,
            env=os.environ | {"PYTHONPATH": str(ROOT)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as runner:
            try:
                yield runner
            finally:
                runner.kill()

    def run(self, jobs, *arguments):
        """The exit code, and the jobs that ended with their results."""
        before = len(self.ended())
        with self.started(jobs, *arguments) as runner:
            self.printed = runner.communicate()[0]
        return runner.returncode, [(each["job"], each["result"]) for each in self.ended()[before:]]

    def ended(self):
        lines = self.report.read_text().splitlines() if self.report.exists() else []
        entries = [json.loads(line) for line in lines if line.endswith("}")]
        return [each for each in entries if each["result"] != "started"]

    def stray(self):
        file = self.path / "pid"
        until(lambda: file.exists() and file.read_text())
        return Path("/proc", file.read_text())


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


def test_soak_failure_is_recorded_with_a_repeat_command_and_stops_no_other_job(site):
    jobs = [job("bad", "echo seed {first}; exit 3", seeds=5, rounds=2, weight=9), job("good")]
    code, results = site.run(jobs)
    assert (code, sorted(results)) == (1, [("bad", "failed"), ("bad", "failed"), ("good", "passed")])
    first, second = (each for each in site.ended() if each["job"] == "bad")
    assert first["seeds"] != second["seeds"] and first["seeds"].endswith("+5")
    assert first["commit"] == site.git("rev-parse", "--short=10", "HEAD") and first["seconds"] > 0
    assert first["seeds"] in site.printed and first["command"] in site.printed
    again = subprocess.run(first["command"], shell=True, capture_output=True, text=True, check=False)
    assert again.stdout == (site.path / first["output"]).read_text() == f"seed {first['seeds'][:-2]}\n"
    assert len(list(site.report.parent.glob("*.log"))) == 2


def test_soak_test_runner_orders_jobs_by_changed_areas_then_by_weight_and_waiting_time(site):
    jobs = [job("log", areas=["log"]), job("groups", areas=["groups"], weight=2), job("heavy", weight=1_000)]

    def order():
        return [name for name, _ in site.run(jobs, "--minutes=9")[1]]

    assert order() == ["heavy", "groups", "log"]
    site.commit("log.py")
    jobs.append(job("new"))
    assert order()[:2] == ["log", "new"]
    (site.path / "groups.py").write_text("not committed")
    assert order()[0] == "groups"
    assert "+" in site.ended()[-1]["commit"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
@pytest.mark.nightly_variants
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_interrupted_soak_loses_one_job_and_leaves_no_process(site, number):
    jobs = [job("first", weight=9), job("hangs", HANGS, weight=3), job("last")]
    with site.started(jobs) as runner:
        stray = site.stray()
        assert site.run(jobs) == (1, []) and "another run" in site.printed
        os.killpg(runner.pid, number)
        assert runner.wait() == (-number if number == signal.SIGKILL else 128 + number)
    until(lambda: not stray.exists())
    (site.path / "go").touch()
    with site.report.open("a") as report:
        report.write('{"job": "to')
    assert site.run(jobs) == (0, [("hangs", "passed"), ("last", "passed")])
    assert len(site.run(jobs)[1]) == 3, "a run that is complete is not resumed"


def test_soak_time_budget_stops_a_running_job_and_skips_one_that_would_not_fit(site):
    jobs = [job("long", seconds=600, weight=9), job("hangs", "sleep 600")]
    assert site.run(jobs, "--minutes=0.06") == (0, [("hangs", "cut")])
    assert site.run(jobs, "--minutes=1", "long") == (1, [])


def test_soak_jobs_run_in_parallel_and_wait_for_those_whose_results_they_read(site):
    meet = "touch {}; until test -e {}; do sleep 0.01; done"
    jobs = [
        job("sum", "test -e a -a -e b", after=["a", "b"], weight=9),
        job("a", meet.format("a", "b")),
        job("b", meet.format("b", "a")),
    ]
    code, results = site.run(jobs, "--jobs=3")
    assert (code, results[-1]) == (0, ("sum", "passed"))
    site.commit("log.py")
    assert site.run(jobs, "sum") == (1, [])


@pytest.mark.parametrize("wrong", ["--minutes=0", "--jobs=0", "unknown"])
def test_soak_runner_refuses_invalid_arguments(site, wrong):
    assert site.run([job("good")], wrong) == (2, [])
