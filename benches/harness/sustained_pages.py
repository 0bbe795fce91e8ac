"""The Markdown of a run of the sustained loads: the README's table, all figures, and the sizing table."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from statistics import median

from benches.harness.comparisons import KAFKA, KAFKA_SYNCED, RIVVEN, is_worse
from benches.harness.report import marked, number, run_of, table
from benches.harness.sustained_loads import BY_NAME, LARGE_BATCHES, LONG_LINGER, START
from benches.harness.sustained_run import ROUNDS, SECONDS, TWO_PROCESSES, WARM_JIT_PERCENT, Measured, Run

FIGURES = {
    "rate": "throughput, records/s",
    "kept_up": "share of the offered rate, %",
    "p50": "p50 latency, ms",
    "p99": "p99 latency, ms",
    "cost": "CPU time, µs/record",
    "cores": "busy cores",
    "memory": "peak memory, MB",
    "read": "bytes read for each one delivered",
    "disk": "peak disk use, MB",
    "disk_growth": "disk use, last third / middle third",
    "catch_up": "compaction after the last write, s",
    "disk_left": "disk use after that, MB",
    "jit": "JIT's share of the broker's CPU time, %",
    "client_jit": "JIT's share of the clients' CPU time, %",
    "client_cores": "cores that the clients keep busy",
    "steal": "CPU time that the hypervisor took, %",
    "start": "time to the first record, s",
    "idle_memory": "idle memory, MB",
}
SIDES = (RIVVEN, KAFKA, KAFKA_SYNCED, TWO_PROCESSES)
TITLES = {**{name: load.title for name, load in BY_NAME.items()}, START: "start-up"}
HEADLINES = (
    ("flat", "rate"),
    ("flat_large", "rate"),
    ("flat_replicas", "rate"),
    ("drain", "rate"),
    ("backlog", "rate"),
    ("steady", "p99"),
    ("compacted", "p99"),
    ("steady", "cost"),
    ("steady", "memory"),
    (START, "start"),
)
"""The README's rows, by load and figure. Rivven's worst result is added to them."""
KINDS = {
    "throughput": ("rate",),
    "latency": ("p50", "p99"),
    "CPU time": ("cost",),
    "memory": ("memory", "idle_memory"),
    "start-up time": ("start",),
}
"""What the README's sentences judge, and by which figures."""
COMPARED = [figure for figures in KINDS.values() for figure in figures]
PEERS = {
    KAFKA: "Kafka with its default of no syncs",
    KAFKA_SYNCED: "a Kafka that also syncs before each acknowledgement",
}
AHEAD, LEVEL, BEHIND = "ahead", "level", "behind"
JUDGED = (
    "These sentences judge all sustained loads, and the table shows some of them."
    " Throughput counts only where no rate limit is set, and latency counts as behind if p50 or p99 is."
)
KEPT_UP_PERCENT, QUEUED_MS = 95, 1000
"""A broker has fallen behind if it took less of the offered rate, or if records waited that long."""
FELL_BEHIND = "fell behind the offered rate"
TUNING = {
    ("flat", RIVVEN): "the defaults: `batch.size=16384`, `linger.ms=5`",
    ("flat_linger", RIVVEN): f"`{LONG_LINGER}`",
    ("flat_batch", RIVVEN): f"`{LARGE_BATCHES}`",
    ("flat_large", RIVVEN): "both",
    ("flat", TWO_PROCESSES): "the defaults, and `--processes 2` at the broker",
}
"""The rows of the tuning guide, by load and side."""
SETTING = (
    "Rivven runs as `rivven setup` configures it: with TLS, SCRAM, encryption at rest, and a sync before each"
    " acknowledgement. It uses the compiled package, `rivven-raft`. Kafka has TLS and SCRAM, and its synced"
    " side has `flush.messages=1`. The clients are Kafka's own performance tools, on the same machine."
)


def headlines(run: Run) -> list[str]:
    shown = [row for row in HEADLINES if _lead(run, KAFKA, *row)]
    worst = _worst_result(run, KAFKA)
    if worst is not None and worst not in shown:
        if worst[0] == "backlog":  # One row is enough for so rare a load.
            shown = [row for row in shown if row[0] != "backlog"]
        shown.append(worst)
    rows = [_headline(name, run.loads[name], figure) for name, figure in shown]
    legend = [SETTING]
    if cold := [name for name, measured in _loads(run) if any(map(measured.is_cold, PEERS))]:
        titles = "; ".join(f"*{TITLES[name]}*" for name in cold)
        legend.append(f"Kafka's JIT compiler was still at work, which flatters Rivven, in: {titles}.")
    return [
        *filter(None, (" ".join(_summary(run, peer)) for peer in PEERS)),
        JUDGED,
        "In brackets is Rivven's figure divided by that Kafka's. It is bold where Rivven is worse.",
        table(["load", "better is", RIVVEN, KAFKA, KAFKA_SYNCED], rows),
        "\n".join([*legend, *_provenance(run)]),
    ]


def details(run: Run, *, with_commits: bool = False) -> list[str]:
    """Another commit that was measured appears only `with_commits`."""
    parts = [
        f"Measured by {run_of('python -m benches.sustained', run.machine)}.",
        "A figure is the median of its rounds, with the least and the greatest in brackets."
        f" Kafka counts as warm where its JIT's share is below {WARM_JIT_PERCENT} %."
        " [Benchmarks](../docs/internals/benchmarks.md#sustained-loads) has the method,"
        " and [sustained.json](sustained.json) every turn.",
    ]
    for name, measured in _loads(run):
        turns = {side: each for side, each in measured.turns.items() if with_commits or side in SIDES}
        shown = replace(measured, turns=turns)
        parts += [f"### `{name}`: {TITLES[name]}", _all_figures(shown), *_disk_use(shown)]
    return parts


def sizing(run: Run) -> list[str]:
    figures = ("rate", "cores", "memory", "p99")
    rows = [
        [TITLES[name], processes, *(_shown(_needed(measured, side, figure), figure) for figure in figures)]
        for name, measured in _loads(run)
        for side, processes in ((RIVVEN, "1"), (TWO_PROCESSES, "2"))
        if measured.values(side, "p99")
    ]
    said = (
        "These loads ran with the configuration of `rivven setup`, on {processor} with Python {python}."
        " [RESULTS.md](../../benches/RESULTS.md) has the commit and the method of that run."
        " Cores and memory are the sums of all nodes and their workers, without the page cache."
        " The clients shared those cores, so a second process shows its cost more than its gain."
        " The latency of the backlog is that of a producer beside its readers."
    )
    head = ["load", "`--processes`", *(FIGURES[figure] for figure in figures)]
    return [said.format_map(run.machine), table(head, rows), *_tuning(run)]


def _needed(measured: Measured, side: str, figure: str) -> float | None:
    """The cores are those that the shown rate takes. A turn's mean would include its pauses."""
    rate, cost = measured.median(side, "rate"), measured.median(side, "cost")
    return rate * cost / 1e6 if figure == "cores" and rate and cost else measured.median(side, figure)


def _tuning(run: Run) -> Iterator[str]:
    if "flat" not in run.loads or not (default := run.loads["flat"].median(RIVVEN, "rate")):
        return
    rows = []
    for (name, side), settings in TUNING.items():
        if name in run.loads and (rate := run.loads[name].median(side, "rate")):
            cost = _shown(run.loads[name].median(side, "cost"), "cost")
            rows.append([settings, number(rate), f"{rate / default:.2f}", cost])
    yield "One Java producer that sends keyed records of 1 KiB to 16 partitions at full speed got this:"
    yield table(["settings", FIGURES["rate"], "times the default's", f"the broker's {FIGURES['cost']}"], rows)


def _loads(run: Run) -> list[tuple[str, Measured]]:
    return [(name, run.loads[name]) for name in TITLES if name in run.loads]


def _shown(value: float | None, figure: str) -> str:
    if value is None:
        return ""
    if figure in ("p50", "p99"):  # The tools count whole milliseconds.
        return f"{value:,g}" if value else "< 1"
    return number(value)


def _ratio(measured: Measured, peer: str, figure: str) -> str:
    ratio = measured.ratio(RIVVEN, peer, figure)
    return marked(ratio, figure) if ratio and figure in COMPARED else ""


def _fell_behind(measured: Measured, side: str, figure: str) -> bool:
    """Whether this figure is a latency that shows only the queue in the producer."""
    share = measured.median(side, "kept_up")
    if figure not in ("p50", "p99") or share is None:
        return False
    return share < KEPT_UP_PERCENT or measured.median(side, "p99") >= QUEUED_MS


def _headline(name: str, measured: Measured, figure: str) -> list[str]:
    def cell(side: str) -> str:
        if _fell_behind(measured, side, figure):
            return FELL_BEHIND
        value = _shown(measured.median(side, figure), figure)
        if side == RIVVEN or _fell_behind(measured, RIVVEN, figure):
            return value
        ratio = _ratio(measured, side, figure)
        return f"{value} ({ratio})" if ratio else value

    better = "higher" if figure == "rate" else "lower"
    return [f"{TITLES[name]}: {FIGURES[figure]}", better, *map(cell, (RIVVEN, KAFKA, KAFKA_SYNCED))]


def _lead(run: Run, peer: str, name: str, figure: str) -> float | None:
    """By what factor Rivven is better than a peer: below 1 if it is worse, and None without both figures."""
    ratio = run.loads[name].ratio(RIVVEN, peer, figure) if name in run.loads else None
    return ratio if figure == "rate" or ratio is None else 1 / ratio


def _worst_result(run: Run, peer: str) -> tuple[str, str] | None:
    """Of all loads, also those with a busy JIT: a warmer Kafka would only be further ahead."""
    leads = [
        (lead, name, figure)
        for name, _ in _loads(run)
        for figure in COMPARED
        if (lead := _lead(run, peer, name, figure)) and _standing(run.loads[name], peer, figure) == BEHIND
    ]
    return min(leads)[1:] if leads else None


def _standing(measured: Measured, peer: str, figure: str) -> str | None:
    """It agrees with the ratio as it is shown. A latency below a millisecond has no ratio, but counts."""
    ours, theirs = measured.median(RIVVEN, figure), measured.median(peer, figure)
    if ours is None or theirs is None:
        return None
    if ours == theirs:
        return LEVEL
    ratio = round(ours / theirs, 2) if theirs else math.inf
    return LEVEL if ratio == 1 else BEHIND if is_worse(figure, ratio) else AHEAD


def _standings(run: Run, peer: str, figures: Sequence[str]) -> Counter[str]:
    """The number of loads in which Rivven is ahead, level and behind."""
    counts: Counter[str] = Counter()
    for name, measured in _loads(run):
        if "rate" in figures and name in BY_NAME and BY_NAME[name].limited:
            continue
        found = {_standing(measured, peer, figure) for figure in figures}
        if standing := next((each for each in (BEHIND, AHEAD, LEVEL) if each in found), None):
            counts[standing] += 1
    return counts


def _summary(run: Run, peer: str) -> Iterator[str]:
    """Where Rivven is ahead of a peer and where it is behind, under all loads."""
    kinds = {kind: counts for kind, figures in KINDS.items() if (counts := _standings(run, peer, figures))}
    if not kinds:
        return
    clauses = []
    for standing in (AHEAD, LEVEL, BEHIND):
        if always := [kind for kind, counts in kinds.items() if set(counts) == {standing}]:
            clauses.append(f"{standing} in {_listed(always)}")
    said = f"Against {PEERS[peer]}, "
    yield said + (f"Rivven is {', but '.join(clauses)}." if clauses else "Rivven has mixed results.")
    for kind, counts in kinds.items():
        if len(counts) > 1:
            (usual, most), *others = counts.most_common()
            parts = [f"{usual} in {most} of {counts.total()} loads"]
            parts += [f"{standing} in {count}" for standing, count in others]
            yield f"In {kind}, it is {_listed(parts)}."
    if worst := _worst_result(run, peer):
        name, figure = worst
        ratio, what = run.loads[name].ratio(RIVVEN, peer, figure), FIGURES[figure].partition(",")[0]
        yield f"Its worst result is {ratio:.2f} times that Kafka's {what}, in *{TITLES[name]}*."


def _listed(words: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(words[:-1]), words[-1])))


def _provenance(run: Run) -> Iterator[str]:
    yield (
        "All figures are from one run at commit {commit} ({date}), with Python {python} and {kafka},"
        " on {processor}."
    ).format_map(run.machine)
    if run.machine["engine"] != "optimized":
        yield "Rivven's Rust engine, which serves TLS, was built without optimization."
    lengths: dict[str, list[str]] = {}
    for name, measured in _loads(run):
        if name != START:
            lengths.setdefault(f"{measured.rounds} x {measured.seconds:g} s", []).append(name)
    if len(lengths) == 1:
        yield f"They are medians of {next(iter(lengths))} for each broker, with the brokers run alternately."
    elif lengths:
        each = "; ".join(f"{length} for `{' '.join(names)}`" for length, names in lengths.items())
        yield f"They are medians, with the brokers run alternately: {each}."
    if any(each.rounds < ROUNDS or each.seconds < SECONDS for name, each in _loads(run) if name != START):
        yield f"This run was shorter than that of `make bench`, which has {ROUNDS} x {SECONDS} s."
    if lacking := run.lacking(TITLES):
        yield f"**This run is incomplete.** It lacks all or a part of `{' '.join(lacking)}`."


def _all_figures(measured: Measured) -> str:
    def cell(side: str, figure: str) -> str:
        values = measured.values(side, figure)
        if not values:
            return ""
        middle, least, greatest = (_shown(pick(values), figure) for pick in (median, min, max))
        return f"{middle} ({least} to {greatest})" if len(values) > 1 else middle

    peers = [side for side in measured.turns if side != RIVVEN]
    sides = [RIVVEN, *peers]
    rows = [
        [title, *(cell(side, figure) for side in sides), *(_ratio(measured, peer, figure) for peer in peers)]
        for figure, title in FIGURES.items()
        if any(measured.values(side, figure) for side in sides)
    ]
    rows.append(["turns", *(str(len(measured.turns[side])) for side in sides), *("" for _ in peers)])
    return table(["figure", *sides, *(f"Rivven / {peer}" for peer in peers)], rows)


def _disk_use(measured: Measured) -> Iterator[str]:
    rows = [
        [side, *(f"{median(tenth):,.0f}" for tenth in zip(*(turn.disk for turn in turns), strict=True))]
        for side, turns in measured.turns.items()
        if turns and turns[0].disk
    ]
    if rows:
        yield table(["peak disk use in each tenth of a turn, MB", *map(str, range(1, 11))], rows)
