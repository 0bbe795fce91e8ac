"""Writes a run into `RESULTS.md`, `results.json`, the README's figures and the sizing table."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from pathlib import Path

from benches.harness import sustained_pages, sustained_run
from benches.harness.comparisons import (
    ENCRYPTED,
    KAFKA,
    KAFKA_SYNCED,
    RIVVEN,
    SYNCED,
    SYNCS,
    WARM_COMPILER_CORES,
    Comparison,
    Sample,
)
from benches.harness.loads import LOADS, NARROW, USUAL, WIDE, Load
from benches.harness.report import Report, Row, marked, number, run_of, table

SAVED = "benches/results.json"
README, RESULTS, SIZING = "README.md", "benches/RESULTS.md", "docs/operate/speed.md"
KEPT = "\n## Method\n"
"""From this heading on, `RESULTS.md` is written by hand."""
FIGURES = re.compile(
    r"(?<=<!-- `make bench` writes from here\. -->\n).*?(?=<!-- Up to here\. -->)", re.DOTALL
)
MACHINE = (
    "`{command}` ran at {date}, on a machine with {memory} and {system}."
    " Its load average was {load average at the start} at the start."
)
FIGURE_NAMES = {"rate": "throughput", "cost": "CPU time", "p50": "latency", "p99": "latency"}
FAST_PATH_APIS, FAST_PATH_USUAL = ("Produce", "Fetch"), 98
FALLEN_BEHIND_US = 100_000
BETTER = "better is"
LOADS_EXPLAINED = (
    "These loads cover what the sustained ones do not."
    " Rivven syncs to disk before it acknowledges, and Apache Kafka by default does not."
    " Both have TLS and SCRAM, and one node unless a row says otherwise."
    " Latency runs from producer to consumer, and CPU time is that of the broker."
)

Found = Sequence[tuple[Load, Comparison]]


def write(report: Report, root: Path) -> None:
    """Replace all that an earlier run has written. The figures are saved first, whatever fails later."""
    everything = {
        "command": report.command,
        "machine": report.machine,
        "incomplete": report.incomplete,
        "comparisons": [asdict(each) for each in report.comparisons.values()],
        "rows": [asdict(row) for row in report.rows],
        "sections": report.sections,
        "section_runs": report.section_runs,
        "notes": report.notes,
    }
    (root / SAVED).write_text(_json(everything) + "\n")
    report = read(root)  # The pages show the rounded figures, so that writing them again changes nothing.
    _, kept = (root / RESULTS).read_text().split(KEPT)
    sustained = sustained_run.read(root)
    if sustained:
        _replace_figures(root / README, sustained_pages.headlines(sustained))
        _replace_figures(root / SIZING, sustained_pages.sizing(sustained))
    (root / RESULTS).write_text(f"{document(report, sustained)}\n{KEPT}{kept}")


def _replace_figures(page: Path, parts: Sequence[str]) -> None:
    before, after = FIGURES.split(page.read_text())
    page.write_text("\n\n".join([before.rstrip("\n"), *parts, after]))


def read(root: Path) -> Report:
    """What `write` has saved."""
    saved = json.loads((root / SAVED).read_text())
    report = Report(saved["command"])
    vars(report).update(saved, rows=[Row(**row) for row in saved["rows"]], comparisons={})
    for each in saved["comparisons"]:
        samples = {side: [Sample(**turn) for turn in turns] for side, turns in each["samples"].items()}
        report.comparisons[each["name"]] = Comparison(**each | {"samples": samples})
    return report


def _json(everything: dict[str, object]) -> str:
    """One line for each entry of a list, and no more digits than a clock has."""
    rounded = json.loads(json.dumps(everything), parse_float=lambda text: float(f"{float(text):.6g}"))

    def shown(value: object) -> str:
        return (
            "[\n" + ",\n".join(map(json.dumps, value)) + "\n]"
            if isinstance(value, list)
            else json.dumps(value)
        )

    return "{\n" + ",\n".join(f'"{key}": {shown(value)}' for key, value in rounded.items()) + "\n}"


def document(report: Report, sustained: sustained_run.Run | None = None) -> str:
    """The generated part of `RESULTS.md`. It opens with the sustained loads, if they were measured."""
    found = _found(report)
    groups = {
        "idle partitions": _widening(report),
        "beside a Kafka that syncs": _with_runs(report, _beside_synced_kafka(found)),
        "with encryption at rest": _with_runs(report, _encrypted(found)),
        **{group: [text, _runs_of_group(report, group)] for group, text in report.groups().items()},
        "requests on the fast path": _with_runs(report, _fast_paths(found)),
        "what shared the cores": _with_runs(report, _cores(found)),
        "notes": ["\n".join(f"- {note}" for note in report.notes)] if report.notes else [],
    }
    opening = _short_turns(report)
    if sustained:
        groups = {"sustained loads": sustained_pages.details(sustained), "short runs": opening, **groups}
        opening = sustained_pages.headlines(sustained, with_remarks=True)
    sections = {group[0].upper() + group[1:]: texts for group, texts in groups.items() if texts}
    parts = ["# Measurements", *opening]
    parts.append(
        " | ".join(map(_link, [*sections, "Method", "Where Rivven's time goes", "Single scenarios"]))
    )
    parts.append(
        f"`{report.command}` writes this page down to Method; edit only from there on."
        " [results.json](results.json) has every short turn."
    )
    for heading, texts in sections.items():
        parts += [f"## {heading}", *texts]
    return "\n\n".join(parts)


def _measured_by(report: Report, parts: Iterable[tuple[str, str]]) -> str:
    """Names the runs of a table, from the title and the run of each of its parts."""
    titles: dict[str, list[str]] = {}
    for title, run in dict.fromkeys(parts):
        titles.setdefault(run, []).append(f"*{title}*")
    usual, *others = sorted(titles, key=lambda run: (run != "", -len(titles[run])))
    named = {run: run or run_of(report.command, report.machine) for run in titles}
    lines = [f"- {', '.join(titles[run])}: {named[run]}." for run in others]
    if lines:
        return "\n".join([f"Measured by {named[usual]}, except for these:", "", *lines])
    return f"Measured by {named[usual]}."


def _with_runs(report: Report, parts: list[str]) -> list[str]:
    """Adds the runs of the loads that begin a row in these parts."""
    text = "\n".join(parts)
    runs = [(load.title, each.run) for load, each in _found(report)]
    shown = [(title, run) for title, run in runs if f"\n| {title}: " in text or f"\n| {title} |" in text]
    return [*parts, _measured_by(report, shown)] if shown else parts


def _runs_of_group(report: Report, group: str) -> str:
    if group in report.sections:
        return _measured_by(report, [(group, report.section_runs[group])])
    rows = (row for row in report.rows if row.group == group)
    return _measured_by(report, [(row.case.partition(": ")[0], row.run) for row in rows])


def _link(heading: str) -> str:
    anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
    return f"[{heading}](#{anchor})"


def _short_turns(report: Report) -> list[str]:
    found, parts = _found(report), _with_runs(report, _beside_kafka(report))
    if "kafka" in report.machine:
        parts.insert(0, LOADS_EXPLAINED)
    said = []
    if found or report.groups():
        said.append(MACHINE.format_map(report.machine | {"command": report.command}))
        said.append("Machines differ, so compare figures only within a row.")
    if "kafka" in report.machine:
        clients = "The clients are {client}, and Kafka's Java client. Rivven's TLS ran on `{tls engine}`."
        said.append(clients.format_map(report.machine))
    if any(_kafka_was_cold(load, each) for load, each in found):
        said.append(
            "In [some rows](#what-shared-the-cores) Kafka still compiled its code, which flatters Rivven."
        )
    return parts + ["\n".join(said)] * bool(said)


def _found(report: Report) -> Found:
    return [(load, report.comparisons[load.name]) for load in LOADS if load.name in report.comparisons]


def _label(side: str) -> str:
    return side if side.endswith(SYNCS) else f"{side}, no sync"


def _figure(load: Load, each: Comparison, side: str, figure: str) -> str:
    return number(load.shown(each.median(side, figure), figure))


def _title(load: Load, figure: str) -> str:
    return f"{load.title}: {FIGURE_NAMES[figure]}, {load.unit_of(figure)}"


def _beside_kafka(report: Report) -> list[str]:
    parts = []
    if report.incomplete:
        parts.append(
            f"**This run is incomplete.** It lacks all or a part of `{' '.join(report.incomplete)}`."
        )
    found = [(load, each) for load, each in _found(report) if KAFKA in each.samples]
    if not found:
        return parts
    rows = [_row(load, each, figure) for load, each in found for figure in load.figures]
    legend = [
        "In brackets is Rivven's figure divided by Kafka's, and then the least and the greatest ratio of a"
        " single round. It is bold where Rivven is worse.",
        "Syncs do not concern a fetch, and Rivven always syncs offsets, so each of those is measured once.",
        *_fallen_behind(found),
        "The figures are of {kafka}, and of Rivven on Python {python}.".format_map(report.machine),
    ]
    return [*parts, table(["work", BETTER, *map(_label, USUAL), "rounds"], rows), "\n".join(legend)]


def _fallen_behind(found: Found) -> Iterator[str]:
    """Yields a sentence about each load at a fixed rate whose delay only shows that Kafka fell behind."""
    for load, each in found:
        if load.traffic and load.traffic.rate and each.median(KAFKA, "p50") >= FALLEN_BEHIND_US:
            yield f"Kafka did not keep up in *{load.title}*, so those ratios say little."


def _better(figure: str) -> str:
    return "higher" if figure == "rate" else "lower"


def _row(load: Load, each: Comparison, figure: str) -> list[str]:
    cells = (_cell(load, each, side, figure) for side in USUAL)
    return [_title(load, figure), _better(figure), *cells, _rounds(each)]


def _cell(load: Load, each: Comparison, side: str, figure: str) -> str:
    if side not in each.samples:
        return ""
    value = _figure(load, each, side, figure)
    if side == KAFKA:
        return value
    ratio = marked(each.ratio(side, KAFKA, figure), figure)
    return f"{value} ({ratio}; {_spread(each, side, KAFKA, figure)})"


def _spread(each: Comparison, side: str, peer: str, figure: str) -> str:
    """The least and the greatest ratio of a single round."""
    rounds = each.ratios(side, peer, figure)
    return f"{min(rounds):.2f} to {max(rounds):.2f}"


def _ratio_with_spread(each: Comparison, side: str, peer: str, figure: str) -> str:
    return f"{each.ratio(side, peer, figure):.2f} ({_spread(each, side, peer, figure)})"


def _rounds(each: Comparison) -> str:
    return str(max(map(len, each.samples.values())))


def _beside_synced_kafka(found: Found) -> list[str]:
    rows = [
        [
            _title(load, figure),
            _better(figure),
            _figure(load, each, KAFKA_SYNCED, figure),
            _figure(load, each, SYNCED, figure),
            _ratio_with_spread(each, SYNCED, KAFKA_SYNCED, figure),
            _rounds(each),
        ]
        for load, each in found
        if KAFKA_SYNCED in each.samples
        for figure in load.figures
    ]
    head = ["work", BETTER, KAFKA_SYNCED, SYNCED, "ratio (single rounds)", "rounds"]
    return [table(head, rows)] if rows else []


def _encrypted(found: Found) -> list[str]:
    rows = [
        [_title(load, figure), _better(figure), _figure(load, each, ENCRYPTED, figure)]
        + [_ratio_with_spread(each, ENCRYPTED, peer, figure) for peer in (SYNCED, KAFKA)]
        for load, each in found
        if {ENCRYPTED, KAFKA} <= set(each.samples)
        for figure in load.figures
    ]
    head = ["work", BETTER, ENCRYPTED, "ratio to Rivven without encryption", "ratio to Kafka without syncs"]
    return [table(head, rows)] if rows else []


def _widening(report: Report) -> list[str]:
    if not {NARROW, WIDE} <= set(report.comparisons):
        return []
    few, many = report.comparisons[NARROW], report.comparisons[WIDE]
    unsynced, synced = (many.median(side, "cost") / few.median(side, "cost") for side in (RIVVEN, SYNCED))
    return [
        f"At 200 records a second, 1,000 partitions cost Rivven {unsynced:.2f} times the processor time of"
        f" 10 partitions without syncs, and {synced:.2f} times with them.",
        _measured_by(
            report, [(load.title, each.run) for load, each in _found(report) if each in (few, many)]
        ),
    ]


def _kafka_was_cold(load: Load, each: Comparison) -> bool:
    return KAFKA in each.samples and each.cores(KAFKA, "compiler") >= WARM_COMPILER_CORES * load.nodes


def _cores(found: Found) -> list[str]:
    rows = []
    for load, each in (pair for pair in found if KAFKA in pair[1].samples):
        clients = (f"{each.cores(side, 'client'):.2f}" if side in each.samples else "" for side in USUAL)
        bold = "**" * _kafka_was_cold(load, each)
        rows.append([load.title, *clients, f"{bold}{each.cores(KAFKA, 'compiler'):.2f}{bold}"])
    said = (
        "The cores that were busy beside the brokers. Where the clients keep one busy, they may be the limit."
        " Bold: Kafka's JIT was still compiling after the warm-up."
    )
    head = ["work", *(f"clients of {_label(side)}" for side in USUAL), "Kafka's compiler"]
    return [said, table(head, rows)] if rows else []


def _fast_paths(found: Found) -> list[str]:
    counted = [
        (load, side, each.fast_paths[side])
        for load, each in found
        for side in USUAL
        if side in each.fast_paths
    ]
    rows = [
        [load.title, _label(side), *(f"{shares[api]:.0f}" if api in shares else "" for api in FAST_PATH_APIS)]
        for load, side, shares in counted
        if min(shares.values()) < FAST_PATH_USUAL
    ]
    said = f"In each live load, at least {FAST_PATH_USUAL} % of the requests took the fast path"
    if rows:
        return [
            f"{said}, but for these.",
            table(["work", "of", *(f"{api}, %" for api in FAST_PATH_APIS)], rows),
        ]
    return [f"{said}."] if counted else []
