"""The Markdown of a run of the sustained loads: the README's table, all figures, and the sizing table."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from statistics import median

from benches.harness.comparisons import KAFKA, KAFKA_SYNCED, RIVVEN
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
    ("flat_one", "rate"),
    ("flat_replicas", "rate"),
    ("drain", "rate"),
    ("backlog", "rate"),
    ("steady", "p99"),
    ("compacted", "p99"),
    ("steady", "cost"),
    ("steady", "memory"),
    (START, "start"),
)
"""The README's rows, by load and figure."""
COMPARED = ("rate", "p50", "p99", "cost", "memory", "idle_memory", "start")
"""The figures that get a ratio."""
PEERS = (KAFKA, KAFKA_SYNCED)
SUMMARY = (
    (KAFKA, "rate", "Beside a default Kafka, which does not sync, Rivven has {} times the throughput."),
    (KAFKA, "cost", "It takes {} times the CPU time."),
    (KAFKA, "memory", "Its peak memory is {} times Kafka's."),
    (KAFKA, "p99", "Its p99 latency is {} times Kafka's."),
    (KAFKA_SYNCED, "rate", "Beside a Kafka that syncs too, it has {} times the throughput."),
)
"""The README's sentences. Each gets the range of a figure's ratios to a peer."""
JUDGED = (
    "These ranges cover all sustained loads, and the table shows some of them."
    " Throughput counts only where no rate limit is set."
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


def headlines(run: Run, *, with_remarks: bool = False) -> list[str]:
    """What was unusual about this one run appears only `with_remarks`."""
    rows = [
        _headline(name, run.loads[name], figure)
        for name, figure in HEADLINES
        if name in run.loads and run.loads[name].ratio(RIVVEN, KAFKA, figure)
    ]
    return [
        " ".join(_summary(run)),
        JUDGED,
        "In brackets is Rivven's figure divided by that Kafka's. It is bold where Rivven is worse.",
        table(["load", "better is", RIVVEN, KAFKA, KAFKA_SYNCED], rows),
        "\n".join([SETTING, *_provenance(run), *(_remarks(run) if with_remarks else ())]),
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
    titles = FIGURES | {"cores": "cores needed at this rate"}
    head = ["load", "`--processes`", *(titles[figure] for figure in figures)]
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


def _summary(run: Run) -> Iterator[str]:
    """It covers all loads, also those with a busy JIT: a warmer Kafka would only be further ahead."""
    for peer, figure, sentence in SUMMARY:
        ratios = [
            ratio
            for name, measured in _loads(run)
            if name != START and not (figure == "rate" and BY_NAME[name].limited)
            if (ratio := measured.ratio(RIVVEN, peer, figure))
        ]
        if ratios:
            least, greatest = _rounded(min(ratios)), _rounded(max(ratios))
            yield sentence.format(least if least == greatest else f"{least} to {greatest}")


def _rounded(ratio: float) -> str:
    """One decimal would say too little of a small ratio."""
    return f"{ratio:.2f}" if ratio < 0.25 else f"{ratio:.1f}"


def _provenance(run: Run) -> Iterator[str]:
    yield (
        "All figures are of commit {commit} ({date}), with Python {python} and {kafka}, on {processor}."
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
    if lacking := run.lacking(TITLES):
        yield f"**This run is incomplete.** It lacks all or a part of `{' '.join(lacking)}`."


def _remarks(run: Run) -> Iterator[str]:
    if any(each.rounds < ROUNDS or each.seconds < SECONDS for name, each in _loads(run) if name != START):
        yield f"This run was shorter than that of `make bench`, which has {ROUNDS} x {SECONDS} s."
    if cold := [name for name, measured in _loads(run) if any(map(measured.is_cold, PEERS))]:
        titles = "; ".join(f"*{TITLES[name]}*" for name in cold)
        yield f"Kafka's JIT compiler was still at work, which flatters Rivven, in: {titles}."
    if run.added:
        titles = "; ".join(f"*{TITLES[name]}*" for name in run.added)
        yield f"Measured later, perhaps on another host, so that only their ratios fit the others: {titles}."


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
