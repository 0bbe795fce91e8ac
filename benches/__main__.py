"""`python -m benches`: run scenarios. Only the default run writes results, so that they are of one run."""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import pickle
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from benches.harness import loads, measures, results
from benches.harness.checkouts import BASELINE, OURS, ROOT, Candidate, candidate_of
from benches.harness.comparisons import EARLIER, RIVVEN
from benches.harness.report import Report
from benches.scenarios import kafka, starts
from benches.scenarios.catalogue import Scenarios

SECONDS = 3.0  # one throughput measurement; long enough for several segment flushes
PLANNED_S = {"kafka": 420, "cluster": 400}
DEFAULT_RUN = {
    "kafka": 540,
    "cluster": 520,
    "starts": 90,
    "start_and_idle": 40,
    "fail_over": 70,
    "fixture": 60,
}
"""Its scenarios, the headline first, each with the seconds after which it is ended."""
RUN_SECONDS_MAX = 1040
NAMES = list(dict.fromkeys([*DEFAULT_RUN, *(name for name in vars(Scenarios) if not name.startswith("_"))]))


def main() -> None:
    """Make the default run, or print the scenarios that are named."""
    given = _arguments()
    writes = not (given.scenario or given.print_only or given.rows or given.alone)
    names, end = given.scenario or list(DEFAULT_RUN), time.monotonic() + RUN_SECONDS_MAX
    report = Report("make bench")
    report.incomplete = list(names)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as temporary:
        directory, candidates = Path(temporary), {RIVVEN: OURS}
        if given.beside:
            candidates[EARLIER] = candidate_of(given.beside, directory / "beside")
        elif not given.alone and not given.rows and {"kafka", "cluster", "starts"} & set(names):
            try:
                candidates[EARLIER] = candidate_of(BASELINE, directory / BASELINE)
            except ValueError as error:
                report.note(f"nothing is compared with an earlier commit: {error}")
        for name in names:
            began, home = time.monotonic(), directory / "scenario"
            seconds = None if given.scenario else min(DEFAULT_RUN[name], end - began)
            home.mkdir()
            try:
                run_apart(name, partial(_run, name, report, home, candidates, given), report, seconds)
            finally:
                if writes:
                    results.write(report, ROOT)
            shutil.rmtree(home, ignore_errors=True)
            print(f"{name} took {time.monotonic() - began:.0f} s", flush=True)
    if given.print_only:
        print(results.document(report))
    sys.exit(f"incomplete: {', '.join(report.incomplete)}" if report.incomplete else 0)


def run_apart(name: str, scenario: Callable[[], None], report: Report, seconds: float | None) -> None:
    """Run a scenario in a process of its own. The report gets what it found, also if it fails or hangs."""

    def keep() -> None:
        with tempfile.NamedTemporaryFile(dir=directory, delete=False) as new:
            pickle.dump({key: value for key, value in vars(report).items() if key != "changed"}, new)
        os.replace(new.name, kept)

    def run() -> None:
        report.changed = keep
        try:
            scenario()
            report.incomplete.remove(name)
        finally:
            keep()

    with tempfile.TemporaryDirectory() as directory:
        kept, process = Path(directory, "report"), multiprocessing.get_context("fork").Process(target=run)
        try:
            process.start()
            process.join(seconds)
        finally:
            if process.is_alive():
                for pid in measures.family(process.pid):
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
                process.join()
            if kept.exists():
                vars(report).update(pickle.loads(kept.read_bytes()))


def _run(
    name: str, report: Report, directory: Path, candidates: Mapping[str, Candidate], given: argparse.Namespace
) -> None:
    if name in PLANNED_S:
        seconds = given.seconds or kafka.SECONDS
        turns = kafka.Turns(
            report, directory, candidates, not given.alone, seconds, given.rounds, given.profile
        )
        if rows := [load for load in given.loads if (load.shape.size > 1) == (name == "cluster")]:
            turns.measure(rows, PLANNED_S[name])
    elif name == "starts":
        starts.measure(report, directory, candidates, min(given.rounds, 7))
    else:
        getattr(Scenarios(report, directory, given.seconds or SECONDS), name)()


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benches", description=__doc__)
    said = f"any of {', '.join(NAMES)}; by default the first {len(DEFAULT_RUN)}"
    parser.add_argument("scenario", nargs="*", help=said)
    parser.add_argument("--seconds", type=float, help="length of one measurement")
    parser.add_argument(
        "--print", action="store_true", dest="print_only", help="print the results, and write no file"
    )
    options = parser.add_argument_group("for the scenarios kafka (one node) and cluster (three)")
    options.add_argument("--rows", nargs="+", help="only print these, such as default-produce or parked")
    options.add_argument("--alone", action="store_true", help="only print Rivven's figures")
    options.add_argument("--beside", metavar="COMMIT", help="also measure this commit or checkout")
    options.add_argument("--rounds", type=int, default=kafka.ROUNDS, help="the most turns of each side")
    options.add_argument("--profile", action="store_true", help="also profile rows that meet their target")
    given = parser.parse_args()
    try:
        given.loads = loads.select(given.rows) if given.rows else loads.LOADS
    except ValueError as error:
        parser.error(str(error))
    if unknown := set(given.scenario) - set(NAMES):
        parser.error(f"no such scenario: {', '.join(sorted(unknown))}")
    return given


if __name__ == "__main__":
    main()
