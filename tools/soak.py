"""Runs the jobs of `soak_jobs.py`: `make soak` within a budget, `make nightly` all of them.

Each job has two lines of JSON in the report, one at its start and one at its end. The report is the only
state: it says which jobs have waited longest, and where an interrupted `make nightly` goes on.
"""

from __future__ import annotations

import argparse
import fcntl
import hashlib
import itertools
import json
import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from functools import cache
from pathlib import Path

from tools.soak_guard import GRACE_SECONDS
from tools.soak_jobs import Job, all_jobs

GUARD = Path(__file__).with_name("soak_guard.py")
DAY = 86_400
FINISHED = ("passed", "failed")
NO_TESTS = 5
"""The exit code of pytest when it has selected nothing."""

HANGING_SECONDS = 3_600
"""A job that takes this long has failed. Tests have their own, much shorter timeouts."""


@dataclass
class Entry:
    """One line of the report."""

    job: str
    result: str
    """started, passed, failed, cut (by the budget) or interrupted."""
    commit: str
    seeds: str
    began: str
    run: str
    command: str
    output: str
    seconds: float = 0
    summary: str = ""

    @property
    def time(self) -> float:
        return datetime.fromisoformat(self.began).timestamp()

    def __str__(self) -> str:
        seeds = f", seeds {self.seeds}" if self.seeds else ""
        text = f"{self.result:<11} {self.job} at {self.commit}{seeds}"
        if self.result != "started":
            text += f", {self.seconds:.0f} s: {self.summary}"
        if self.result == "failed":
            text += f"\n    output: {self.output}\n    repeat: {self.command}"
        return text


class Report:
    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory, self.path = directory, directory / "report.jsonl"
        self._file = self.path.open("a+", encoding="utf-8", errors="replace")
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"soak: another run is writing {self.path}")
        self._file.seek(0)
        self.entries: list[Entry] = []
        for line in self._file.readlines():
            if not line.endswith("\n"):
                self._file.write("\n")
            try:
                self.entries.append(Entry(**json.loads(line)))
            except ValueError, TypeError:
                continue  # An interruption has torn this line.

    def add(self, entry: Entry) -> None:
        print(json.dumps(asdict(entry)), file=self._file, flush=True)
        os.fsync(self._file.fileno())
        self.entries.append(entry)
        print(entry, flush=True)

    def last(self, name: str, results: tuple[str, ...] = (*FINISHED, "cut")) -> Entry | None:
        found = (each for each in reversed(self.entries) if each.job == name and each.result in results)
        return next(found, None)

    def finished(self, run: str) -> Counter[str]:
        return Counter(each.job for each in self.entries if each.run == run and each.result in FINISHED)


def git(*arguments: str) -> str:
    """The output, which is empty outside a checkout."""
    command = ["git", "--no-optional-locks", *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, errors="replace", check=False
    ).stdout.strip()


def current_commit() -> str:
    """With uncommitted changes, a digest of them follows a plus sign."""
    commit = git("rev-parse", "--short=10", "HEAD") or "unknown"
    changes = git("status", "--porcelain") + git("diff", "HEAD")
    return f"{commit}+{hashlib.sha256(changes.encode()).hexdigest()[:6]}" if changes else commit


@cache
def changed_since(commit: str | None) -> list[str]:
    """Without a commit that git knows, the files that have changed within a day."""
    known = commit and git("rev-parse", "--quiet", "--verify", commit.partition("+")[0] + "^{commit}")
    base = known or git("rev-list", "-1", "--before=1 day ago", "HEAD") or "HEAD"
    return git("diff", "--name-only", "--no-renames", base, "--").splitlines()


class Running:
    """A job under its guard."""

    def __init__(self, job: Job, run: str, report: Report) -> None:
        self.job, self.began, self.stopped_as = job, time.monotonic(), ""
        first, now = random.randrange(1_000, 1_000_000) * 1_000, datetime.now(UTC)
        self.entry = Entry(
            job=job.name,
            result="started",
            commit=current_commit(),
            seeds=f"{first}+{job.seeds or 1}" if "{first}" in job.command else "",
            began=now.isoformat(timespec="milliseconds"),
            run=run,
            command=job.command.replace("{first}", str(first)),
            output=str(report.directory / f"{now:%Y%m%d-%H%M%S}-{job.name}-{first}.log"),
        )
        report.add(self.entry)
        with open(self.entry.output, "wb") as output:
            self.guard = subprocess.Popen(
                [sys.executable, "-S", GUARD, self.entry.command],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=subprocess.STDOUT,
                env={name: value for name, value in os.environ.items() if name != "RIVVEN_SEEDS"},
                start_new_session=True,  # What kills the runner's process group must spare the guard.
            )

    def stop(self, result: str) -> None:
        self.stopped_as = self.stopped_as or result
        self.guard.stdin.close()

    def outcome(self) -> Entry:
        self.guard.stdin.close()
        code, output = self.guard.returncode, Path(self.entry.output)
        passed = code == 0 or (code == NO_TESTS and self.job.may_be_empty)
        result = self.stopped_as or ("passed" if passed else "failed")
        summary = output.read_text(errors="replace").strip().rpartition("\n")[2][:200]
        ended = {"result": result, "seconds": round(time.monotonic() - self.began, 2), "summary": summary}
        if result == "passed":
            output.unlink()
            ended["output"] = ""
        return Entry(**asdict(self.entry) | ended)


class Run:
    """Chooses and runs jobs. Without `minutes` it runs all rounds of each."""

    def __init__(self, jobs: list[Job], report: Report, minutes: float | None, words: list[str]) -> None:
        self.jobs, self.report, self.budgeted = jobs, report, minutes is not None
        self.running: list[Running] = []
        self.signal = 0
        if minutes is None:
            self.end = float("inf")
            commit = current_commit()
            for number in itertools.count(1):
                self.name = " ".join([f"nightly {number} of {commit}", *words])
                if self.rounds_left():
                    break
        else:
            # The last seconds are for the jobs that have to be stopped.
            self.end = time.monotonic() + max(minutes * 60 - GRACE_SECONDS, minutes * 30)
            self.name = f"soak {datetime.now(UTC).isoformat(timespec='milliseconds')}"

    def rounds_left(self) -> Counter[str]:
        return Counter({job.name: job.rounds for job in self.jobs}) - self.report.finished(self.name)

    def rank(self, job: Job) -> tuple[bool, float, float]:
        """Jobs for changed files go first, once in a run. Then the time waited counts, times the weight."""
        last, now = self.report.last(job.name), time.time()
        changed = not (last and last.run == self.name) and any(
            path.startswith(job.areas) for path in changed_since(last and last.commit)
        )
        return changed, job.weight * (now - (last.time if last else self.never)) // 1, random.random()

    def fits(self, job: Job) -> bool:
        last = self.report.last(job.name, ("passed", "cut"))
        seconds = job.seconds if last is None else last.seconds
        if last and last.result == "cut":
            seconds = max(job.seconds, 2 * seconds)
        return time.monotonic() + seconds < self.end

    def has_inputs(self, job: Job) -> bool:
        inputs = [self.report.last(name, ("started", *FINISHED)) for name in job.after]
        return all(each and each.result in FINISHED and each.commit == self.commit for each in inputs)

    def choose(self) -> Job | None:
        busy, done = Counter(each.job.name for each in self.running), self.report.finished(self.name)
        if self.budgeted:  # Only new seeds make a job worth repeating.
            due = {job.name for job in self.jobs if job.seeds or not (done + busy)[job.name]}
        else:
            due = set(self.rounds_left() - busy)
        self.commit = current_commit()
        # A job that has never run counts as having run a day before the report began.
        self.never = (self.report.entries[0].time if self.report.entries else time.time()) - DAY
        ready = [
            job
            for job in self.jobs
            if job.name in due and due.isdisjoint(job.after) and self.has_inputs(job) and self.fits(job)
        ]
        return max(ready, key=lambda job: (not busy[job.name], self.rank(job)), default=None)

    def work(self, at_once: int) -> None:
        while True:
            while not self.signal and len(self.running) < at_once and (job := self.choose()):
                self.running.append(Running(job, self.name, self.report))
            if not self.running:
                return
            ended = self.wait()
            self.running.remove(ended)
            self.report.add(ended.outcome())

    def wait(self) -> Running:
        while True:
            for each in self.running:
                if each.guard.poll() is not None:
                    return each
                if self.signal:
                    each.stop("interrupted")
                elif time.monotonic() > self.end:
                    each.stop("cut")
                elif time.monotonic() > each.began + HANGING_SECONDS:
                    each.stop("failed")
            time.sleep(0.02)

    def sum_up(self) -> int:
        """Prints the failures again, and returns the exit code."""
        entries = [each for each in self.report.entries if each.run == self.name and each.result != "started"]
        counts = Counter(each.result for each in entries)
        left = 0 if self.budgeted else self.rounds_left().total()
        print(*(f"\n{each}" for each in entries if each.result == "failed"), sep="")
        said = ", ".join(f"{count} {result}" for result, count in counts.items()) or "no job fits the budget"
        print(f"{self.name}: {said}{f', {left} left' if left else ''}. The report is {self.report.path}.")
        return 128 + self.signal if self.signal else int(bool(counts["failed"] or left or not entries))


def main(jobs: list[Job]) -> int:
    parser = argparse.ArgumentParser(prog="soak", description=__doc__)
    parser.add_argument("words", nargs="*", help="only the jobs with one of these in their name or command")
    parser.add_argument("--minutes", type=float, help="the budget; without it every job runs all its rounds")
    parser.add_argument("--jobs", type=int, default=1, help="how many jobs run at once")
    parser.add_argument("--report", type=Path, default=Path("reports/soak"), help="the report's directory")
    parser.add_argument("--list", action="store_true", help="print the jobs and run none")
    given = parser.parse_args()
    if given.jobs < 1 or not (given.minutes is None or given.minutes > 0):
        parser.error("--jobs and --minutes must be above 0")
    texts = {job.name: f"{job.name} {job.command}" for job in jobs}
    for word in given.words:
        if not any(word in text for text in texts.values()):
            parser.error(f"no job has {word!r} in its name or command; --list prints them")
    jobs = [job for job in jobs if any(word in texts[job.name] for word in given.words or [""])]
    if given.list:
        for job in jobs:
            print(f"{job.name:<50} weight {job.weight}, rounds {job.rounds}, seeds {job.seeds}")
        return 0
    run = Run(jobs, Report(given.report), given.minutes, given.words)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _: setattr(run, "signal", number))
    if not run.budgeted:
        print(f"{run.name}: {run.report.finished(run.name).total()} done, {run.rounds_left().total()} to run")
    run.work(given.jobs)
    return run.sum_up()


if __name__ == "__main__":
    sys.exit(main(all_jobs()))
