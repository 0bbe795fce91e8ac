"""Compares the broker of this checkout with another: `python -m benches.compare COMMIT_OR_DIRECTORY`.

It measures the broker's processor time, which other work on the machine disturbs far less than the clock.
Both brokers use the Python and the packages of this environment, so that only the code differs. Linux only.
"""

from __future__ import annotations

import argparse
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from benches import measures
from benches.brokers import RELAXED, Rivven
from benches.report import Report, commit_of
from benches.wire import error_codes, fetch_request, produce_request, request_of
from rivven.records.batch import Record, build_batch
from tests.shipped.broker import FOR_EARLIER_COMMITS
from tests.shipped.connection import Account
from tools.native import COMPILED, SOURCE, compile_native

ROOT = Path(__file__).parent.parent
PAIRS = 10
ROUNDS = 4
"""The brokers of a pair take turns so often. The best round counts, since a disturbance only adds time."""
RECORD_BYTES, BATCH_RECORDS, BATCHES = 1024, 64, 512
FETCH_BATCHES = 8
SINGLE_REQUESTS = 500
GIGABYTES = RECORD_BYTES * BATCH_RECORDS * BATCHES / 1e9


@dataclass(frozen=True, slots=True)
class Candidate:
    """The code of a broker and its event loop; without one, the broker chooses."""

    name: str
    checkout: Path
    event_loop: str = ""

    def write_program(self, path: Path) -> None:
        """A `rivven` command that runs this code and writes nothing into its checkout."""
        variables = [f"PYTHONPATH={self.checkout}", f"PYTHONPYCACHEPREFIX={path.parent / 'bytecode'}"]
        if self.event_loop:
            variables.append(f"RIVVEN_EVENT_LOOP={self.event_loop}")
        command = shlex.join(["env", *variables, sys.executable, "-m", "rivven"])
        path.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        path.chmod(0o700)


def compare(report: Report, group: str, base: Candidate, new: Candidate, pairs: int = PAIRS) -> None:
    """Report the medians of both, and the median and quartiles of their ratio within a pair."""
    runs: dict[Candidate, list[dict[str, float]]] = {base: [], new: []}
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as directory:
        for number in range(pairs + 1):
            order = (base, new) if number % 2 else (new, base)
            measured = _pair(order, Path(directory), ROUNDS if number else 1)
            if number:  # the first pair compiles the bytecode
                for candidate, seconds in zip(order, measured, strict=True):
                    runs[candidate].append(seconds)
    for case in runs[base][0]:
        for candidate, results in runs.items():
            milliseconds = 1000 * statistics.median(result[case] for result in results)
            report.add(group, candidate.name, case, milliseconds, "ms processor time")
        ratios = [after[case] / before[case] for before, after in zip(runs[base], runs[new], strict=True)]
        low, middle, high = statistics.quantiles(ratios, method="inclusive")
        report.add(
            group, new.name, f"{case}, to {base.name}", middle, f"x (quartiles {low:.2f} to {high:.2f})"
        )


def _pair(candidates: Sequence[Candidate], directory: Path, rounds: int) -> list[dict[str, float]]:
    """Start a new broker of each candidate; the processor seconds of each for every case."""
    brokers, results = [], []
    with ExitStack() as stack:
        for candidate in candidates:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=directory)))
            broker = Rivven(
                home,
                settings=FOR_EARLIER_COMMITS,
                protocols=("ssl", "plaintext"),
                extra={"admin": {"enabled": False}},
            )
            broker.shipped.program = directory / "program"
            candidate.write_program(broker.shipped.program)
            # With a password set, our `server init` is not run: older code may not read what it writes.
            broker.shipped.admin = Account("admin", "unused")
            stack.enter_context(broker.shipped)
            brokers.append(broker)
            results.append({"start": measures.processor_seconds(broker.pid)})
        for number in range(rounds):
            for broker, best in zip(brokers, results, strict=True):
                for case, seconds in _round(broker, f"round-{number}"):
                    best[case] = min(seconds, best.get(case, seconds))
    return results


def _round(broker: Rivven, topic: str) -> Iterator[tuple[str, float]]:
    now_ms = time.time_ns() // 1_000_000
    records = [Record(number, now_ms, None, bytes(RECORD_BYTES)) for number in range(BATCH_RECORDS)]
    batch = bytes(build_batch(records))
    broker.make_topic(topic, 1, RELAXED)
    measures.warm_memory(2 * len(batch) * BATCHES)
    yield "1 GB produced", _produce(broker, topic, request_of(topic, 1, batch), BATCHES) / GIGABYTES
    for protocol in ("plaintext", "ssl"):
        yield f"1 GB fetched, {protocol}", _fetch(broker, protocol, topic, len(batch)) / GIGABYTES
    seconds = _produce(broker, topic, produce_request(topic, 1, bytes(100)), SINGLE_REQUESTS)
    yield "1,000 requests of one record", seconds * 1000 / SINGLE_REQUESTS
    broker.drop_topic(topic)


def _fetch(broker: Rivven, protocol: str, topic: str, batch_bytes: int) -> float:
    size = FETCH_BATCHES * batch_bytes
    with measures.wire(broker.connection(protocol)) as client:
        before = measures.processor_seconds(broker.pid)
        for offset in range(0, BATCHES * BATCH_RECORDS, FETCH_BATCHES * BATCH_RECORDS):
            if len(client.call(fetch_request(topic, offset, size))) < size:
                raise RuntimeError("fetch gave too few records")
        return measures.processor_seconds(broker.pid) - before


def _produce(broker: Rivven, topic: str, request: bytes, times: int) -> float:
    with measures.wire(broker.connection("plaintext")) as client:
        before = measures.processor_seconds(broker.pid)
        for _ in range(times):
            if error_codes(client.call(request), topic, 1) != {0}:
                raise RuntimeError("produce was refused")
        return measures.processor_seconds(broker.pid) - before


def _export(commit: str, directory: Path) -> None:
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        sys.exit(f"{commit} is neither a checkout nor a commit")
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    if (directory / SOURCE).exists():
        compile_native(str(directory / SOURCE), str(directory / COMPILED))


def main() -> None:
    """Print the comparison, and with `--record` write it to RESULTS.md."""
    parser = argparse.ArgumentParser(prog="python -m benches.compare", description=__doc__)
    parser.add_argument("base", help="a commit of this repository, or the directory of another checkout")
    parser.add_argument("--pairs", type=int, default=PAIRS, help="how often each broker runs")
    parser.add_argument("--record", action="store_true", help="write the result files")
    given = parser.parse_args()
    if given.pairs < 2:
        parser.error("a spread needs at least 2 pairs")
    report = Report("make bench")
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as directory:
        checkout = Path(given.base).resolve()
        if (checkout / "rivven" / "__main__.py").exists():
            base = Candidate(commit_of(checkout), checkout)
        else:
            base = Candidate(given.base, Path(directory))
            _export(given.base, base.checkout)
        new = Candidate("this checkout", ROOT)
        for candidate in (base, new):
            if not (candidate.checkout / COMPILED).exists():
                report.note(f"comparison: {candidate.name} runs without compiled record checks")
        compare(report, "beside another commit", base, new, given.pairs)
    if given.record:
        report.write(ROOT / "benches")


if __name__ == "__main__":
    main()
