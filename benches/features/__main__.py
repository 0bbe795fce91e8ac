"""`python -m benches.features`: the CPU time of each feature, beside that of a peer or a floor."""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from benches.features import (
    administration,
    audit,
    consume,
    jobs,
    page,
    produce,
    rules,
    runner,
    sdk,
    searches,
    storage,
    web,
)
from benches.features.rows import Result, Row, measure
from benches.features.testbed import Testbed
from benches.harness.checkouts import ROOT
from benches.harness.report import machine
from benches.harness.results import RESULTS
from rivven.rules.compiled import compiled_path

# Data rules and the runner of transforms stay on the shared node, so their rows come late.
AREAS = (consume, produce, sdk, jobs, searches, audit, web, administration, rules, storage, runner)
ROWS = [row for area in AREAS for row in area.ROWS]
ROW_SECONDS_MAX = 300


class RowTooSlow(Exception):
    """Not a `TimeoutError`, which clients would take for that of a socket."""


def select(names: Sequence[str]) -> list[Row]:
    """The rows with these names, or whose names begin with these words."""
    found = {name: [row for row in ROWS if f"{row.name}-".startswith(f"{name}-")] for name in names}
    if unknown := [name for name, rows in found.items() if not rows]:
        raise ValueError(
            f"no such row: {', '.join(unknown)}; there are {', '.join(row.name for row in ROWS)}"
        )
    return [row for row in ROWS if any(row in rows for rows in found.values())]


def main() -> None:
    given, facts, began = _arguments(), machine(), time.monotonic()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGALRM, _give_up)
    results: list[Result] = []
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as directory, ExitStack() as stack:
        testbed = Testbed(Path(directory, "node"), stack)
        with suppress(KeyboardInterrupt):  # What has been measured is still shown.
            for row in given.selected:
                if result := _try(row, testbed, given.scale, given.rounds):
                    results.append(result)
        measured = {result.row.name for result in results}
        failed = [row.name for row in given.selected if row.name not in measured]
        text = page.section(results, failed, facts)
        print(f"\n{text}\n\nIt took {time.monotonic() - began:.0f} s.", flush=True)
        if given.update:
            page.write(ROOT / RESULTS, text)
    sys.exit(f"incomplete: {', '.join(failed)}" if failed else 0)


def _try(row: Row, testbed: Testbed, scale: float, rounds: int | None) -> Result | None:
    began = time.monotonic()
    signal.alarm(round(ROW_SECONDS_MAX * max(scale, 1)))
    try:
        result = measure(row, testbed, scale, rounds)
    except Exception:  # noqa: BLE001 - the other rows are still measured, and the command then fails
        print(f"{row.name} failed:\n{traceback.format_exc()}", flush=True)
        return None
    finally:
        signal.alarm(0)
    print(f"{row.name:26} {_figures(result)}   measured in {time.monotonic() - began:.1f} s", flush=True)
    return result


def _figures(result: Result) -> str:
    """With more digits than the table has, for comparing two runs. Each of ours is followed by the peer's."""
    small, each = result.small, result.each
    text = f"ratio {result.ratio:7.3f}   small {small.ours * 1e3:7.1f} {small.peer * 1e3:6.1f} ms"
    return f"{text}   each {each.ours * 1e6:9.3f} {each.peer * 1e6:8.3f} µs" if each else text


def _give_up(*_: object) -> None:
    raise RowTooSlow


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=page.COMMAND, description=__doc__)
    parser.add_argument("--rows", nargs="+", help="only these rows or areas, such as audit-verify or sdk")
    parser.add_argument("--scale", type=float, default=1, help="the large inputs' size, as a factor")
    parser.add_argument("--rounds", type=int, help="the turns of each side, instead of one to four")
    parser.add_argument("--update", action="store_true", help=f"replace the table in {RESULTS}")
    given = parser.parse_args()
    if given.update and (given.rows or given.rounds or given.scale != 1):
        parser.error("--update writes a whole run, so it takes no other option")
    if given.update and not compiled_path():  # An edit of any module that it imports outdates the build.
        parser.error("--update needs the compiled engine of rules, which the page names; run `make compile`")
    try:
        given.selected = select(given.rows) if given.rows else ROWS
    except ValueError as error:
        parser.error(str(error))
    return given


if __name__ == "__main__":
    main()
