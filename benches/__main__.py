"""`python -m benches`: run scenarios. The default run writes results, and others do only with `--update`."""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import pickle
import platform
import re
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benches.harness import loads, measures, results
from benches.harness.checkouts import OURS, ROOT, candidate_of
from benches.harness.report import Report, machine, run_of
from benches.scenarios import (
    aged,
    cloud,
    crash_read,
    crash_start,
    endurance,
    flat_endurance,
    kafka,
    memory,
    start,
)
from benches.scenarios.catalogue import Scenarios

SECONDS = 3.0  # one throughput measurement; long enough for several segment flushes
DEFAULT_RUN = {
    "kafka": 1200,
    "cloud": 240,
    "security": 240,
    "fail_over": 120,
}
"""Its scenarios, each with the seconds after which it is ended."""
RUN_SECONDS_MAX = 1800
_CATALOGUE = [name for name in vars(Scenarios) if not name.startswith("_")]
LASTING = {"endurance": endurance, "flat_endurance": flat_endurance}
NAMES = list(
    dict.fromkeys(
        [
            *DEFAULT_RUN,
            "cluster",
            "start_and_idle",
            "crash_start",
            "crash_read",
            "aged",
            "memory",
            *LASTING,
            *_CATALOGUE,
        ]
    )
)
BESIDE_A_COMMIT = (
    "kafka",
    "cluster",
    "cloud",
    "start_and_idle",
    "crash_start",
    "crash_read",
    "aged",
    "memory",
    "stalls",
    "turns",
)


def main() -> None:
    """Make the default run, or print the scenarios that are named."""
    given = _arguments()
    if given.rewrite:
        results.write(results.read(ROOT), ROOT)
        return
    writes = given.update or not (
        given.scenario or given.print_only or given.rows or given.alone or given.beside
    )
    names, end = given.scenario or list(DEFAULT_RUN), time.monotonic() + RUN_SECONDS_MAX
    report = results.read(ROOT) if given.update else Report("make bench")
    if given.update:
        report.run = run_of(_command(given), machine())
    if not given.scenario:
        _check_setting(report)
    for name in names:
        report.lacks(name)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for name in names:
        began = time.monotonic()
        seconds = None if given.scenario else min(DEFAULT_RUN[name], end - began)
        with tempfile.TemporaryDirectory(prefix="rivven-bench-", ignore_cleanup_errors=True) as directory:
            try:
                run_apart(name, partial(_run, name, report, Path(directory), given), report, seconds)
            finally:
                if writes:
                    _write(report)
        print(f"{name} took {time.monotonic() - began:.0f} s", flush=True)
    if writes:
        results.write(report, ROOT)  # Now a failure ends the command.
    if given.print_only:
        print(results.document(report))
    sys.exit(f"incomplete: {', '.join(report.incomplete)}" if report.incomplete else 0)


def _command(given: argparse.Namespace) -> str:
    """The command that measures the same again."""
    words = ["python -m benches", *given.scenario]
    words += ["--rows", *given.rows] if given.rows else []
    words += [f"--{name} {value:g}" for name in ("seconds", "rounds") if (value := getattr(given, name))]
    return " ".join(words)


def _check_setting(report: Report) -> None:
    """Say at the start of the long run what would make its results less useful."""
    if not platform.python_version().startswith(f"{image_python()}."):
        report.note(f"the image has Python {image_python()}, and this run has {platform.python_version()}")


def image_python() -> str:
    """Such as 3.14."""
    return re.findall(r"(?m)^ARG BASE=\S*python:(\d+\.\d+)", (ROOT / "Containerfile").read_text())[0]


def _write(report: Report) -> None:
    try:
        results.write(report, ROOT)
    except Exception:  # noqa: BLE001 - the figures are saved first, and `--rewrite` can follow a repair
        traceback.print_exc()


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


def _run(name: str, report: Report, directory: Path, given: argparse.Namespace) -> None:
    beside = candidate_of(given.beside, directory / "beside") if given.beside else None
    candidates = [OURS, beside] if beside else [OURS]
    if name in ("kafka", "cluster"):
        length = given.seconds or kafka.SECONDS
        turns = kafka.Turns(report, directory, not given.alone, beside, length, given.rounds, given.profile)
        if rows := [load for load in given.loads if (load.nodes > 1) == (name == "cluster")]:
            turns.measure(rows)
    elif name == "cloud":
        rows = given.loads if given.rows else cloud.ROWS
        cloud.measure(report, directory, rows, given.seconds or kafka.SECONDS, given.rounds, beside)
    elif name == "aged":
        aged.measure(report, directory / "broker", beside)
    elif name in LASTING:
        LASTING[name].measure(report, directory, given.seconds or LASTING[name].SECONDS)
    elif name == "memory":
        memory.measure(report, directory, candidates)
    elif name == "crash_start":
        crash_start.measure(report, directory, candidates)
    elif name == "crash_read":
        crash_read.measure(report, directory, candidates)
    elif name == "start_and_idle":
        start.measure(report, directory, candidates, not given.alone, given.rounds)
    else:
        getattr(Scenarios(report, directory, given.seconds or SECONDS, candidates), name)()


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benches", description=__doc__)
    said = f"any of {', '.join(NAMES)}; by default the first {len(DEFAULT_RUN)}"
    parser.add_argument("scenario", nargs="*", help=said)
    parser.add_argument("--seconds", type=float, help="length of one measurement")
    parser.add_argument(
        "--print", action="store_true", dest="print_only", help="print the results, and write no file"
    )
    parser.add_argument("--update", action="store_true", help="put what is measured into the saved results")
    parser.add_argument("--rewrite", action="store_true", help="only write the pages from the saved results")
    said = f"also measure this commit or checkout, in {', '.join(BESIDE_A_COMMIT)}"
    parser.add_argument("--beside", metavar="COMMIT", help=said)
    options = parser.add_argument_group(
        "for kafka (one node) and cluster (three); cloud takes rows and rounds,"
        " and start_and_idle --alone and rounds"
    )
    options.add_argument("--rows", nargs="+", help="only print these, such as live-100x5000 or bulk")
    options.add_argument("--alone", action="store_true", help="only print Rivven's figures")
    options.add_argument("--rounds", type=int, help="the turns of each side")
    options.add_argument("--profile", action="store_true", help="print where Rivven's time goes")
    given = parser.parse_args()
    try:
        given.loads = loads.select(given.rows) if given.rows else loads.DEFAULT_LOADS
    except ValueError as error:
        parser.error(str(error))
    if given.update and (given.alone or given.beside or not given.scenario):
        parser.error("--update needs the names of scenarios, and takes neither --alone nor --beside")
    if given.beside and not set(given.scenario or DEFAULT_RUN) <= set(BESIDE_A_COMMIT):
        parser.error(f"--beside is for these scenarios: {', '.join(BESIDE_A_COMMIT)}")
    if unknown := set(given.scenario) - set(NAMES):
        parser.error(f"no such scenario: {', '.join(sorted(unknown))}")
    return given


if __name__ == "__main__":
    main()
