"""Writes a run into `RESULTS.md`, `results.json`, the plot, and the README's figures."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path
from statistics import median

from benches.harness.comparisons import DEFAULTS, EARLIER, KAFKA, RIVVEN, Comparison
from benches.harness.plot import Ratio, plot
from benches.harness.profiles import SHOWN
from benches.harness.report import Report, number, table

README, RESULTS = "README.md", "benches/RESULTS.md"
KEPT = "\n## Method\n"
"""From this heading on, `RESULTS.md` is written by hand."""
FIGURES = re.compile(
    r"(?<=<!-- `make bench` writes from here\. -->\n).*?(?=<!-- Up to here\. -->)", re.DOTALL
)
MACHINE = (
    "All figures are from one run: {date}, commit {commit}. The machine has {processor} and {memory}, with "
    "{system} and Python {python}. Its load average was {load average at the start} at the start."
)
LIMITS = {
    "small requests": "One thread runs the Python calls of every request, and Kafka uses more than one core."
    " It would take the whole request in compiled code, or `--processes` with free cores.",
    "one record": "The client and the kernel take most of a round trip, for both brokers. Only compiled code"
    " could shorten the rest.",
    "produce": "The kernel copies each byte from the socket and into new pages of its cache, on the cores"
    " that the client needs too. Replicas share one disk. It would take a machine for each node and the"
    " client. The Java client's batches of 16 KiB also cost the interpreter's time for each.",
    "fetch": "With TLS each byte is read, encrypted and copied into the socket; it would take TLS in the"
    " kernel. Without TLS, the interpreter's time for each request and partition remains.",
    "recompress": "Both brokers spend their time in the same C codecs. Only a lower level would cost less.",
}
"""What limits the work with these first words, and what it would take. Shown where a target is missed."""


def write(report: Report, root: Path) -> None:
    """Replace all that an earlier run has written."""
    compared = _beside(report.comparisons, KAFKA)
    drawn = [
        each.ratio(KAFKA, figure)
        for each in compared
        for figure in each.figures
        if each.headline or figure in each.targets[KAFKA]
    ]
    everything = {
        "command": report.command,
        "machine": report.machine,
        "incomplete": report.incomplete,
        "comparisons": [asdict(each) for each in report.comparisons],
        "rows": [asdict(row) for row in report.rows],
        "sections": report.sections,
        "notes": report.notes,
    }
    _, kept = (root / RESULTS).read_text().split(KEPT)
    before, after = FIGURES.split((root / README).read_text())
    files = {
        README: "\n\n".join([before.rstrip("\n"), *_summary(report), after]),
        RESULTS: f"{document(report)}\n{KEPT}{kept}",
        "benches/results.json": _json(everything),
        "benches/kafka.svg": plot(compared[0].names[KAFKA] if compared else "Kafka", drawn),
    }
    for name, text in files.items():
        (root / name).write_text(text.rstrip("\n") + "\n")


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


def document(report: Report) -> str:
    """The generated part of `RESULTS.md`."""
    found = report.comparisons
    parts = [
        "# Measurements",
        f"Written by `{report.command}` down to [Method](#method); edit only from there on."
        " [results.json](results.json) has every turn.",
        MACHINE.format_map(report.machine),
        f"The clients are {report.machine['client']}, and that Kafka's own Java client.",
        "## What users run",
        *_summary(report),
        "![The ratios to Kafka](kafka.svg)",
    ]
    groups = {
        "targets": _targets(report),
        "beside Apache Kafka": _ratios(found, KAFKA),
        "beside Kafka's defaults": _ratios(found, DEFAULTS),
        "beside an earlier commit": _ratios(found, EARLIER),
        "where Rivven's time goes": _profiles(found),
        "processor time beside wall time": _cores(found),
        **{group: [text] for group, text in report.groups().items()},
        "notes": ["\n".join(f"- {note}" for note in report.notes)] if report.notes else [],
    }
    for group, texts in groups.items():
        parts += [f"## {group[0].upper()}{group[1:]}", *texts] if texts else []
    return "\n\n".join(parts)


def _beside(found: Sequence[Comparison], side: str) -> list[Comparison]:
    return sorted((each for each in found if side in each.samples), key=_place)


def _place(each: Comparison) -> tuple[bool, ...]:
    return (False, "replicas" in each.name, "encrypted" in each.name) if each.headline else (True,)


def _middle(each: Comparison, side: str, figure: str) -> str:
    return number(median(each.ratio(side, figure).values))


def _summary(report: Report) -> list[str]:
    """The figures of the README."""
    parts = []
    if report.incomplete:
        parts.append(
            f"**This run is incomplete.** It lacks all or a part of `{' '.join(report.incomplete)}`."
        )
    compared = _beside(report.comparisons, KAFKA)
    if headline := [each for each in compared if each.headline]:
        engines = " and ".join(sorted({f"`{name}`" for each in headline for name in each.tls_engines}))
        parts += [
            f"Each cell is Rivven's figure divided by that of {headline[0].names[KAFKA]}. Both have SASL_SSL,"
            f" a quota and syncs to disk. Only Rivven encrypts its disk. Its TLS engine was {engines}.",
            _headline_table(headline, "rate", "speed (more is better)"),
            _headline_table(headline, "cost", "processor time (less is better)"),
        ]
    if sentences := list(_sentences(report, compared)):
        parts.append("\n".join(sentences))
    return parts


def _headline_table(headline: Sequence[Comparison], figure: str, title: str) -> str:
    cells: dict[str, dict[str, str]] = {}
    for each in headline:
        work, client, setup = each.title.split(", ", 2)
        cells.setdefault(setup, {})[f"{work}, {client}"] = _middle(each, KAFKA, figure)
    head = list(dict.fromkeys(column for row in cells.values() for column in row))
    rows = [[setup, *(row.get(each, "") for each in head)] for setup, row in cells.items()]
    return table([title, *head], rows)


def _sentences(report: Report, compared: Sequence[Comparison]) -> Iterator[str]:
    if speeds := [median(each.ratio(DEFAULTS, "rate").values) for each in _beside(compared, DEFAULTS)]:
        yield (
            "Kafka's own defaults have no TLS, login or sync. Beside them Rivven, with all three, produces at"
            f" {number(min(speeds))} to {number(max(speeds))} times the speed."
        )
    named = {each.name: each for each in compared}
    small = "connections-synced-50", "connections-50"
    if all(name in named for name in small):
        secure, plain = (_middle(named[name], KAFKA, "rate") for name in small)
        yield f"Small requests reach {secure} times Kafka's speed with TLS and syncs, and {plain} without."
    rows = {row.case: row.value for row in report.rows if row.group == "start"}
    if "idle memory" in rows:
        start, memory = rows["to the first accepted produce"], rows["idle memory"]
        yield f"A broker starts in {start:.2f} s and idles at {memory:.0f} MB."
    if waits := [row.value for row in report.rows if row.group == "cluster" and row.case.startswith("kill")]:
        yield f"A killed leader is replaced within {max(waits):.1f} s."


def _target(ratio: Ratio) -> str:
    if ratio.target is None:
        return ""
    return f"{'>=' if ratio.more_is_better else '<='} {ratio.target:g}{'' if ratio.met else ', **missed**'}"


def _targets(report: Report) -> list[str]:
    found = report.comparisons
    rows = [
        [ratio.title, each.names[side], _middle(each, side, figure), _target(ratio)]
        for side in (KAFKA, EARLIER)
        for each in _beside(found, side)
        for figure in each.targets.get(side, ())
        for ratio in [each.ratio(side, figure)]
    ]
    rows += [
        [f"{row.group}: {row.case}", f"1 {row.unit}", number(row.value), row.verdict]
        for row in report.rows
        if row.target and "memory" in row.case
    ]
    parts = [table(["work", "as a multiple of", "Rivven", "target"], rows)] if rows else []
    if earlier := _beside(found, EARLIER):
        worse = [
            each.ratio(EARLIER, figure).title
            for each in earlier
            for figure in each.figures
            if each.change(figure) == "worse"
        ]
        said = f"Figures that are worse than at {earlier[0].names[EARLIER]}, outside the spread: "
        count = sum(len(each.figures) for each in earlier)
        parts.append(f"{said}{len(worse)} of {count}.")
        parts += ["\n".join(f"- {title}" for title in worse)] if worse else []
    return parts


def _ratios(found: Sequence[Comparison], side: str) -> list[str]:
    if not (compared := _beside(found, side)):
        return []
    rows = []
    for each in compared:
        for figure in each.figures:
            ratio = each.ratio(side, figure)
            numbers = [each.median(RIVVEN, figure), each.median(side, figure)]
            numbers += [of(ratio.values) for of in (median, min, max)]
            row = [
                each.title,
                each.unit_of(figure),
                *map(number, numbers),
                str(len(ratio.values)),
                _target(ratio),
            ]
            rows.append(row + ([each.change(figure)] if side == EARLIER else []))
    head = [
        "work",
        "unit",
        "Rivven",
        compared[0].names[side],
        "ratio",
        "least",
        "greatest",
        "rounds",
        "target",
    ]
    return [table(head + ["verdict"] * (side == EARLIER), rows)]


def _profiles(found: Sequence[Comparison]) -> list[str]:
    if not (rows := [[each.title, *each.profile] for each in found if each.profile]):
        return []
    missed = [each.title for each in found if each.missed]
    limits = [
        f"- **{kind}:** {text}"
        for kind, text in LIMITS.items()
        if any(each.startswith(kind) for each in missed)
    ]
    return [
        "Shares of its processor time in per cent, for the work that missed a target or got worse.",
        table(["work", *SHOWN, "other", "busiest function", "its share"], rows),
        *(["\n".join(limits)] if limits else []),
    ]


def _cores(found: Sequence[Comparison]) -> list[str]:
    rows = [
        [each.title * (side == RIVVEN), each.names[side]]
        + [f"{each.cores(side, who):.2f}" for who in ("broker", "client", "compiler")]
        for each in _beside(found, KAFKA)
        for side in (RIVVEN, KAFKA)
    ]
    head = ["work", "of", "cores of the brokers", "of the client", "of Kafka's compiler"]
    return ["Where the client keeps a core busy, it may be the limit.", table(head, rows)] if rows else []
