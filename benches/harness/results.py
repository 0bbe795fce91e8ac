"""Writes a run into `RESULTS.md`, `results.json`, the plot, and the README's figures."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path

from benches.harness.comparisons import (
    KAFKA,
    KAFKA_SYNCED,
    RIVVEN,
    SYNCED,
    SYNCS,
    Comparison,
    Sample,
    Target,
    is_worse,
)
from benches.harness.loads import LOADS, NARROW, USUAL, WIDE, WIDE_TO_NARROW, Load
from benches.harness.plot import Point, plot
from benches.harness.profiles import ALONE, LIBRARIES, WITH_CALLEES
from benches.harness.report import Report, Row, number, table

SAVED, PLOT = "benches/results.json", "benches/delay.svg"
README, RESULTS = "README.md", "benches/RESULTS.md"
KEPT = "\n## Method\n"
"""From this heading on, `RESULTS.md` is written by hand."""
FIGURES = re.compile(
    r"(?<=<!-- `make bench` writes from here\. -->\n).*?(?=<!-- Up to here\. -->)", re.DOTALL
)
MACHINE = (
    "The run is from {date}, commit {commit}. The machine has {processor} and {memory}, with "
    "{system} and Python {python}. Its load average was {load average at the start} at the start."
)
FIGURE_NAMES = {"rate": "speed", "cost": "processor time", "p50": "delay", "p99": "delay"}
SHARES_SHOWN = {LIBRARIES: 4, WITH_CALLEES: 10, ALONE: 6}
FAST_PATH_APIS = ("Produce", "Fetch")
IN_THE_README = {
    "live-100x5000": ("p50", "p99", "cost"),
    "replicas-live-100x1000": ("p50",),
    "java-default-produce": ("rate",),
}
"""The figures of each load that the README shows."""
BETTER = "better is"
CLOUD = "on a model of a cloud volume"
CLOUD_PLAIN, CLOUD_SIDE = "Rivven, no sync", "Rivven, synced on the model"
LIMITS = {
    "live": "A Produce is one pass, and a fetch at the tail needs no task. What remains on the one thread is"
    " Python for each batch, a write to each partition's file, and TLS and a system call for each answer."
    " Kafka spreads its work over threads. Less would take the pass in compiled code, or one file for many"
    " partitions. A broker that answers sooner also gets more and smaller fetches, which use some of the"
    " time saved. The clients need the same cores, and their lingering of up to 5 ms is in every delay. A"
    " synced record waits for the end of the running commit round and for the next. Their write-back also"
    " needs those cores.",
    "small requests": "A request with one batch shares the cost of its pass and its answer with no other."
    " One thread runs all of them, and Kafka uses more than one core."
    " It would take the whole request in compiled code, or `--processes` with free cores.",
    "one record": "The client and the kernel take most of a round trip, for both brokers. Only compiled code"
    " could shorten the rest.",
    "produce": "The kernel copies each byte from the socket and into new pages of its cache, on the cores"
    " that the client needs too. Replicas share one disk. It would take a machine for each node and the"
    " client. The Java client's batches of 16 KiB also cost the interpreter's time for each."
    " A synced topic is also bound by the disk, for which a Kafka without syncs does not wait.",
    "fetch": "With TLS each byte is read, encrypted and copied into the socket; it would take TLS in the"
    " kernel. Without TLS, the interpreter's time for each request and partition remains.",
    "recompress": "Both brokers spend their time in the same C codecs. Only a lower level would cost less.",
}
"""What limits the live loads, and the work with these first words. Shown where a target is missed."""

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
        "notes": report.notes,
    }
    (root / SAVED).write_text(_json(everything) + "\n")
    report = read(root)  # The pages show the rounded figures, so that writing them again changes nothing.
    _, kept = (root / RESULTS).read_text().split(KEPT)
    before, after = FIGURES.split((root / README).read_text())
    (root / README).write_text("\n\n".join([before.rstrip("\n"), *_headlines(report), after]))
    (root / RESULTS).write_text(f"{document(report)}\n{KEPT}{kept}")
    (root / PLOT).unlink(missing_ok=True)
    if curves := _curves(_found(report)):
        (root / PLOT).write_text(plot("From producer to consumer: keyed records on 100 partitions", curves))


def read(root: Path) -> Report:
    """What `write` has saved."""
    saved = json.loads((root / SAVED).read_text())
    report = Report(saved["command"])
    vars(report).update(saved, rows=[Row(**row) for row in saved["rows"]], comparisons={})
    for each in saved["comparisons"]:
        samples = {side: [Sample(**turn) for turn in turns] for side, turns in each["samples"].items()}
        report.compared(Comparison(each["name"], samples, each["profiles"], each.get("fast_paths", {})))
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


def document(report: Report) -> str:
    """The generated part of `RESULTS.md`."""
    found = _found(report)
    parts = [
        "# Measurements",
        f"Written by `{report.command}` down to [Method](#method); edit only from there on."
        " [results.json](results.json) has every turn.",
    ]
    if found or report.groups():
        parts.append(MACHINE.format_map(report.machine))
    if "kafka" in report.machine:
        said = "The clients are {client}, and the Java client of {kafka}. Rivven's TLS ran on `{tls engine}`."
        parts.append(said.format_map(report.machine))
    groups = {
        "in short": _headlines(report),
        "what users run": _summary(report) + ["![Delay against rate](delay.svg)"] * bool(_curves(found)),
        "targets": _targets(found) + _partitions(report),
        "beside Kafka without syncs": _ratios(found, KAFKA),
        "beside a Kafka that syncs": _ratios(found, KAFKA_SYNCED),
        "on another Python": _pythons(found),
        "requests on the fast path": _fast_paths(found),
        "where Rivven's time goes": _profiles(report),
        "processor time beside wall time": _cores(found),
        **{group: [text] for group, text in report.groups().items()},
        "notes": ["\n".join(f"- {note}" for note in report.notes)] if report.notes else [],
    }
    for group, texts in groups.items():
        parts += [f"## {group[0].upper()}{group[1:]}", *texts] if texts else []
    return "\n\n".join(parts)


def _found(report: Report) -> Found:
    return [(load, report.comparisons[load.name]) for load in LOADS if load.name in report.comparisons]


def _curves(found: Found) -> dict[str, list[Point]]:
    curves: dict[str, list[Point]] = {}
    for load, each in found:
        if re.fullmatch(r"live-100x\d+", load.name) and KAFKA in each.samples:
            for side in USUAL:
                delays = (each.median(side, figure) / 1000 for figure in ("p50", "p99"))
                curves.setdefault(_label(side), []).append(Point(load.traffic.rate, *delays))
    return curves


def _label(side: str) -> str:
    return side if side.endswith(SYNCS) else f"{side}, no sync"


def _figure(load: Load, each: Comparison, side: str, figure: str) -> str:
    return number(load.shown(each.median(side, figure), figure))


def _title(load: Load, figure: str) -> str:
    return f"{load.title}: {FIGURE_NAMES[figure]}, {load.unit_of(figure)}"


def _headlines(report: Report) -> list[str]:
    """The figures of the README, and the worst result of the whole run."""
    parts = []
    if report.incomplete:
        parts.append(
            f"**This run is incomplete.** It lacks all or a part of `{' '.join(report.incomplete)}`."
        )
    found = [(load, each) for load, each in _found(report) if KAFKA in each.samples]
    if not found:
        return parts
    rows = [_row(load, each, figure) for load, each in found for figure in IN_THE_README.get(load.name, ())]
    legend = [
        "In brackets is Rivven's figure divided by Kafka's. It is bold where Rivven is worse.",
        *_worst_loss(found),
        "The figures are of {kafka}, and of Rivven on Python {python}.".format_map(report.machine),
    ]
    parts += [table(["work", BETTER, *map(_label, USUAL)], rows)] if rows else []
    return [*parts, "\n".join(legend)]


def _worst_loss(found: Found) -> Iterator[str]:
    """Yields a sentence about the figure in which Rivven is furthest behind a Kafka without syncs."""
    losses = [
        (1 / ratio if figure == "rate" else ratio, load, each, side, figure)
        for load, each in found
        for side in each.samples
        if side.startswith(RIVVEN)
        for figure in load.figures
        if is_worse(figure, ratio := each.ratio(side, KAFKA, figure))
    ]
    if losses:
        factor, load, each, side, figure = max(losses, key=lambda loss: loss[0])
        ours, theirs = (_figure(load, each, who, figure) for who in (side, KAFKA))
        yield (
            f"The worst loss of the whole run is by a factor of {factor:.2f}, in *{_title(load, figure)}*."
            f" There, *{_label(side)}* has {ours}, and Kafka has {theirs}."
        )


def _row(load: Load, each: Comparison, figure: str) -> list[str]:
    better = "higher" if figure == "rate" else "lower"
    return [_title(load, figure), better, *(_cell(load, each, side, figure) for side in USUAL)]


def _summary(report: Report) -> list[str]:
    """The figures of the loads that users run."""
    parts = []
    found = [(load, each) for load, each in _found(report) if load.headline and KAFKA in each.samples]
    for title, live in (("live load", True), ("large batches", False)):
        rows = [
            _row(load, each, figure)
            for load, each in found
            if bool(load.traffic) == live
            for figure in load.headline
        ]
        parts += [table([title, BETTER, *map(_label, USUAL)], rows)] if rows else []
    sentences = list(_sentences(report))
    if found:
        sentences.insert(0, "Syncs do not concern a fetch, so each is measured once.")
    return parts + ["\n".join(sentences)] * bool(sentences) + _cloud(report)


def _cloud(report: Report) -> list[str]:
    rows = [row for row in report.rows if row.group == CLOUD]
    plain = {row.case: row.value for row in rows if row.broker == CLOUD_PLAIN}
    lines = []
    for row in (row for row in rows if row.broker == CLOUD_SIDE):
        title = row.case.partition(":")[0]
        if row.case in plain:
            synced = f"{number(row.value)} ({row.value / plain[row.case]:.2f})"
            lines.append([f"{title}: delay, {row.unit}", "lower", number(plain[row.case]), synced])
        else:
            lines.append([f"{title}: {row.unit}", "lower", "", number(row.value)])
    legend = (
        "The model grants 3,000 writes a second at 1 ms. In brackets is the synced figure divided by the one"
        " without syncs. Writes are shown only with syncs, because otherwise the kernel makes them later."
    )
    return [table([CLOUD, BETTER, CLOUD_PLAIN, _label(SYNCED)], lines), legend] if lines else []


def _cell(load: Load, each: Comparison, side: str, figure: str) -> str:
    if side not in each.samples:
        return ""
    ratio = round(each.ratio(side, KAFKA, figure), 2)
    bold = "**" * is_worse(figure, ratio)
    return _figure(load, each, side, figure) + f" ({bold}{ratio:.2f}{bold})" * (side != KAFKA)


def _sentences(report: Report) -> Iterator[str]:
    rows = {row.case: row.value for row in report.rows if row.group == "start"}
    if "idle memory" in rows:
        start, memory = rows["to the first accepted produce"], rows["idle memory"]
        yield f"A broker starts in {start:.2f} s and idles at {memory:.0f} MB."
    if waits := [row.value for row in report.rows if row.group == "cluster" and row.case.startswith("kill")]:
        yield f"A killed leader is replaced within {max(waits):.1f} s."


def _verdict(target: Target, ratio: float) -> list[str]:
    bound = f"{'>=' if target.figure == 'rate' else '<='} {target.bound:g}"
    return [number(ratio), bound + ", **missed**" * (not target.met(ratio))]


def _targets(found: Found) -> list[str]:
    rows = [
        [_title(load, target.figure), _label(target.side), _label(target.peer), *_verdict(target, ratio)]
        for load, each in found
        for target in load.targets
        if target.peer in each.samples
        for ratio in [each.ratio(target.side, target.peer, target.figure)]
    ]
    return [table(["work", "of", "as a multiple of", "ratio", "target"], rows)] if rows else []


def _widening(report: Report) -> dict[str, tuple[float, float]]:
    """By side, the processor time with few partitions and with many."""
    both = [report.comparisons[name] for name in (NARROW, WIDE) if name in report.comparisons]
    sides = [side for side in USUAL if len(both) == 2 and all(side in each.samples for each in both)]
    return {side: (both[0].median(side, "cost"), both[1].median(side, "cost")) for side in sides}


def _partitions(report: Report) -> list[str]:
    rows = []
    for side, (few, many) in _widening(report).items():
        ratio, target = _verdict(WIDE_TO_NARROW, many / few)
        rows.append([_label(side), number(few), number(many), ratio, target * (side != KAFKA)])
    head = [
        "processor time at 200 records/s, µs/record",
        "10 partitions",
        "1,000 partitions",
        "ratio",
        "target",
    ]
    return [table(head, rows)] if rows else []


def ratio_with_spread(each: Comparison, side: str, peer: str, figure: str) -> str:
    """The ratio, and in brackets the least and the greatest of a single round."""
    rounds = each.ratios(side, peer, figure)
    return f"{each.ratio(side, peer, figure):.2f} ({min(rounds):.2f} to {max(rounds):.2f})"


def _ratios(found: Found, peer: str) -> list[str]:
    """A Kafka that syncs stands only beside the sides that sync."""
    rows = []
    for load, each in (pair for pair in found if peer in pair[1].samples):
        ours = [side for side in each.samples if side.startswith(RIVVEN)]
        for side in (side for side in ours if side.endswith(SYNCS) or peer == KAFKA):
            for figure in load.figures:
                values = (_figure(load, each, who, figure) for who in (side, peer))
                spread = ratio_with_spread(each, side, peer, figure)
                rows.append(
                    [_title(load, figure), _label(side), *values, spread, str(len(each.samples[side]))]
                )
    head = ["work", "of", "Rivven", "Kafka", "ratio (least to greatest)", "rounds"]
    return [table(head, rows)] if rows else []


def _cores(found: Found) -> list[str]:
    rows = [
        [
            load.title,
            _label(side),
            *(f"{each.cores(side, who):.2f}" for who in ("broker", "client", "compiler")),
        ]
        for load, each in found
        for side in each.samples
        if side in USUAL and (load.headline or load.traffic)
    ]
    head = ["work", "of", "cores of the brokers", "of the clients", "of Kafka's compiler"]
    return ["Where the clients keep a core busy, they may be the limit.", table(head, rows)] if rows else []


def _fast_paths(found: Found) -> list[str]:
    rows = [
        [load.title, _label(side), *fast_path_cells(each, side)]
        for load, each in found
        for side in USUAL
        if side in each.fast_paths
    ]
    said = "Per cent of the requests in one round, from `rivven_request_paths_total`."
    return [said, table(["work", "of", *FAST_PATH_APIS], rows)] if rows else []


def fast_path_cells(each: Comparison, side: str) -> list[str]:
    shares = each.fast_paths.get(side, {})
    return [f"{shares[api]:.0f}" if api in shares else "" for api in FAST_PATH_APIS]


def _pythons(found: Found) -> list[str]:
    rows = [
        [_title(load, figure), _label(side), _figure(load, each, side, figure)]
        + [
            ratio_with_spread(each, side, peer, figure)
            for peer in (SYNCED if side.endswith(SYNCS) else RIVVEN, KAFKA)
        ]
        for load, each in found
        for figure in load.figures
        for side in each.samples
        if side.startswith("Python") and KAFKA in each.samples
    ]
    head = ["work", "Rivven on", "figure", "ratio to the run's Python", "ratio to Kafka without syncs"]
    return [table(head, rows)] if rows else []


def _profiles(report: Report) -> list[str]:
    rows, kinds = [], set()
    wide = {side for side, (few, many) in _widening(report).items() if not WIDE_TO_NARROW.met(many / few)}
    for load, each in _found(report):
        missed = {target.side for target in each.missed(load.targets)} | (
            wide if load.name == WIDE else set()
        )
        for side in (side for side in each.profiles if side in missed):
            rows.append([load.title, _label(side), *profile_cells(each, side)])
            kinds.add("live" if load.traffic else load.title)
    limits = [
        f"- **{kind}:** {text}" for kind, text in LIMITS.items() if any(k.startswith(kind) for k in kinds)
    ]
    said = "Shares of the processor time in per cent, for the work that missed a target."
    parts = [said, table(["work", "of", *SHARES_SHOWN], rows), "\n".join(limits)]
    return [part for part in parts if part] if rows else []


def profile_cells(each: Comparison, side: str) -> list[str]:
    return [_shares(each.profiles[side][kind], count) for kind, count in SHARES_SHOWN.items()]


def _shares(shares: dict[str, float], count: int) -> str:
    return ", ".join(
        f"`{name.partition(' (')[0]}` {share:.0f}" for name, share in list(shares.items())[:count]
    )
