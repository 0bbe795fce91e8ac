"""Measures the README's figures: Rivven as production runs it, beside Apache Kafka, under loads that last."""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from pathlib import Path

from benches.harness import results, sustained_pages, sustained_run
from benches.harness.checkouts import ROOT, candidate_of
from benches.scenarios.sustained import ROWS, WARM_UP_SECONDS, Rounds, machine


def main() -> None:
    given = _arguments()
    run = sustained_run.Run(machine())
    if given.update and (given.rows or given.resume):
        try:
            run = sustained_run.continued(ROOT, run.machine)
        except ValueError as error:
            sys.exit(str(error))
    rows = given.rows or ROWS
    if given.resume:
        rows = run.lacking(rows)
    if run.loads:
        run.added = [name for name in ROWS if name in run.added or name in rows]
    print("commit {commit}, Python {python}, {engine} Rust engine".format_map(run.machine), flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="rivven-bench-", ignore_cleanup_errors=True) as directory:
        rounds = Rounds(
            run,
            Path(directory),
            save=lambda: run.save(ROOT) if given.update else None,
            with_kafka=not given.alone,
            beside=candidate_of(given.beside, Path(directory, "beside")) if given.beside else None,
            beside_rows=given.beside_rows,
            seconds=given.seconds,
            rounds=given.rounds,
            warm_up_seconds=given.warm_up,
        )
        try:
            rounds.measure(rows)
        finally:
            print("", *sustained_pages.details(run, with_commits=True), sep="\n\n", flush=True)
            if given.update:
                results.write(results.read(ROOT), ROOT)
    if lacking := run.lacking(rows):
        sys.exit(f"incomplete: {' '.join(lacking)}")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benches.sustained", description=__doc__)
    add, rows = parser.add_argument, {"nargs": "+", "choices": ROWS, "metavar": "ROW"}
    add("--rows", **rows, help=f"only these of {', '.join(ROWS)}")
    add("--seconds", type=float, default=sustained_run.SECONDS, help="the length of a turn")
    add("--rounds", type=int, default=sustained_run.ROUNDS, help="the turns of each side")
    said = "the seconds after which a load's warm-up begins no further turn"
    add("--warm-up", type=float, default=WARM_UP_SECONDS, metavar="SECONDS", help=said)
    add("--alone", action="store_true", help="leave Kafka out")
    add("--beside", metavar="COMMIT", help="also measure this commit or checkout")
    add("--beside-rows", **rows, default=ROWS, help="measure it only under these loads")
    add("--update", action="store_true", help="save each turn, and write the pages at the end")
    add("--resume", action="store_true", help="skip the rows that the saved run has completed")
    given = parser.parse_args()
    if given.update and given.alone:
        parser.error("--update does not take --alone")
    if given.resume and not given.update:
        parser.error("--resume needs --update")
    if given.seconds < 1 or given.rounds < 1:
        parser.error("--seconds and --rounds must be at least 1")
    return given


if __name__ == "__main__":
    main()
