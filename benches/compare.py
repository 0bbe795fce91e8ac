"""Compares the broker of this checkout with another: `python -m benches.compare COMMIT_OR_DIRECTORY`.

It measures the broker's processor time, which other work on the machine disturbs far less than the clock.
Both brokers use the Python and the packages of this environment, so that only the code differs. Linux only.
"""

from __future__ import annotations

import argparse
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from benches import measures
from benches.brokers import RELAXED, Rivven
from benches.report import Report, commit_of
from benches.wire import error_codes, produce_request, request_of
from rivven.records.batch import Record, build_batch
from tests.shipped.connection import Account
from tools.native import COMPILED, SOURCE, compile_native

ROOT = Path(__file__).parent.parent
PAIRS = 10
RECORD_BYTES, BATCH_RECORDS, BATCHES = 1024, 64, 8000
SINGLE_REQUESTS = 3000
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
            for candidate in (base, new) if number % 2 else (new, base):
                measured = _run(candidate, Path(directory))
                if number:  # the first pair compiles the bytecode
                    runs[candidate].append(measured)
    for case in runs[base][0]:
        for candidate, results in runs.items():
            milliseconds = 1000 * statistics.median(result[case] for result in results)
            report.add(group, candidate.name, case, milliseconds, "ms processor time")
        ratios = [after[case] / before[case] for before, after in zip(runs[base], runs[new], strict=True)]
        low, middle, high = statistics.quantiles(ratios, method="inclusive")
        report.add(
            group, new.name, f"{case}, to {base.name}", middle, f"x (quartiles {low:.2f} to {high:.2f})"
        )


def _run(candidate: Candidate, directory: Path) -> dict[str, float]:
    """Processor seconds of a new broker for each step of a fixed amount of work."""
    broker = Rivven(directory / "broker", protocols=("ssl", "plaintext"), extra={"admin": {"enabled": False}})
    broker.shipped.program = directory / "program"
    candidate.write_program(broker.shipped.program)
    # With a password set, our `server init` is not run: older code may not read what it writes.
    broker.shipped.admin = Account("admin", "unused")
    now_ms = time.time_ns() // 1_000_000
    batch = build_batch(
        [Record(number, now_ms, None, bytes(RECORD_BYTES)) for number in range(BATCH_RECORDS)]
    )
    with broker.shipped:
        found = {"start": measures.processor_seconds(broker.pid)}
        for topic in ("single", "bulk"):
            broker.make_topic(topic, 1, RELAXED)
        single = _produce(broker, "single", produce_request("single", 1, bytes(100)), SINGLE_REQUESTS)
        found["1,000 requests of one record"] = single * 1000 / SINGLE_REQUESTS
        measures.warm_memory(1 << 30)
        found["1 GB produced"] = (
            _produce(broker, "bulk", request_of("bulk", 1, bytes(batch)), BATCHES) / GIGABYTES
        )
        for protocol in ("plaintext", "ssl"):
            before = measures.processor_seconds(broker.pid)
            measures.fetch_megabytes(
                broker.connection(protocol), "bulk", 1, RECORD_BYTES, BATCHES * BATCH_RECORDS
            )
            found[f"1 GB fetched, {protocol}"] = (measures.processor_seconds(broker.pid) - before) / GIGABYTES
        broker.shipped.kill()  # a clean stop would wait until the disk has what is removed next
    shutil.rmtree(broker.shipped.directory)
    return found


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
