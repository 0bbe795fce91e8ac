"""The Markdown of a run of the sustained loads: the README's table, all figures, and the sizing table."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

from benches.harness.comparisons import KAFKA, KAFKA_SYNCED, RIVVEN
from benches.harness.report import marked, number, table
from benches.harness.sustained_loads import BY_NAME, START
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
    "start": "time to the first record, s",
    "idle_memory": "idle memory, MB",
}
COMPARED = ("rate", "p50", "p99", "cost", "memory", "start", "idle_memory")
TITLES = {**{name: load.title for name, load in BY_NAME.items()}, START: "start-up"}
WITHOUT_WARM_UP = (("steady", "memory"), (START, "start"), (START, "idle_memory"))
"""The README has these figures whatever the JIT did."""
KEPT_UP_PERCENT = 95
NOT_WARM = "not warm"
BASELINE = "1cd84a0e6"
"""0.8.0."""
TARGETS = (
    ("compacted", "cost", BASELINE, 0.55),
    ("compacted", "disk_growth", None, 1.1),
    ("backlog", "read", None, 1.3),
    ("backlog", "cost", BASELINE, 0.6),
)
"""The load, the figure, the side that it is divided by, and the upper bound."""
SETTING = (
    "Rivven runs as `rivven setup` configures it: with TLS, SCRAM, encryption at rest, and a sync before each"
    " acknowledgement. Kafka has TLS and SCRAM, and runs with its default of no syncs, and with"
    " `flush.messages=1`. The clients are Kafka's own performance tools, on the same machine."
)


def headlines(run: Run) -> list[str]:
    cold = [name for name, measured in _loads(run) if measured.is_cold(KAFKA)]
    shown = [(name, figure) for name, load in BY_NAME.items() if name not in cold for figure in load.headline]
    rows = [
        _headline(name, run.loads[name], figure)
        for name, figure in (*shown, *WITHOUT_WARM_UP)
        if name in run.loads and run.loads[name].values(KAFKA, figure)
    ]
    legend = ["In brackets is Rivven's figure divided by that Kafka's. It is bold where Rivven is worse."]
    if any(NOT_WARM in row for row in rows):
        legend.append("*Not warm* means that Kafka's JIT compiler was still at work, so it has no figure.")
    if cold:
        titles = "; ".join(f"*{TITLES[name]}*" for name in cold)
        legend.append(f"These loads are left out, because Kafka's JIT compiler was still at work: {titles}.")
    legend += [*_fallen_behind(run), *_worst_loss(run), *_provenance(run)]
    return [SETTING, table(["load", "better is", RIVVEN, KAFKA, KAFKA_SYNCED], rows), "\n".join(legend)]


def details(run: Run) -> list[str]:
    parts = [
        "A figure is the median of its rounds, with the least and the greatest in brackets."
        f" Kafka counts as warm where its JIT's share is below {WARM_JIT_PERCENT} %."
        " [Benchmarks](../docs/internals/benchmarks.md#sustained-loads) has the method,"
        " and [sustained.json](sustained.json) every turn."
    ]
    if targets := list(_targets(run)):
        parts.append(table(["figure", "measured", "target"], targets))
    for name, measured in _loads(run):
        parts += [f"### `{name}`: {TITLES[name]}", _all_figures(measured), *_disk_use(measured)]
    return parts


def sizing(run: Run) -> list[str]:
    figures = ("rate", "cores", "memory", "p99")
    rows = [
        [TITLES[name], processes, *(_shown(measured.median(side, figure), figure) for figure in figures)]
        for name, measured in _loads(run)
        for side, processes in ((RIVVEN, "1"), (TWO_PROCESSES, "2"))
        if measured.values(side, "rate")
    ]
    said = (
        "These loads ran with the configuration of `rivven setup`, on {processor} with Python {python}."
        " [RESULTS.md](../../benches/RESULTS.md) has the commit and the method of that run."
        " Cores and memory are the sums of all nodes and their workers, without the page cache."
        " The clients shared those cores, so a second process shows its cost more than its gain."
    )
    head = ["load", "`--processes`", *(FIGURES[figure] for figure in figures)]
    return [said.format_map(run.machine), table(head, rows)]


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


def _headline(name: str, measured: Measured, figure: str) -> list[str]:
    def cell(peer: str) -> str:
        if measured.is_cold(peer) and (name, figure) not in WITHOUT_WARM_UP:
            return NOT_WARM
        value, ratio = _shown(measured.median(peer, figure), figure), _ratio(measured, peer, figure)
        return f"{value} ({ratio})" if ratio else value

    better = "higher" if figure == "rate" else "lower"
    ours = _shown(measured.median(RIVVEN, figure), figure)
    return [f"{TITLES[name]}: {FIGURES[figure]}", better, ours, cell(KAFKA), cell(KAFKA_SYNCED)]


def _fallen_behind(run: Run) -> Iterator[str]:
    for name, measured in _loads(run):
        for side in (RIVVEN, KAFKA, KAFKA_SYNCED):
            share = measured.median(side, "kept_up")
            if share is not None and share < KEPT_UP_PERCENT:
                yield (
                    f"*{side}* reached only {share:.0f} % of the rate in *{TITLES[name]}*,"
                    " so its latency there is mostly queueing in the producer."
                )


def _worst_loss(run: Run) -> Iterator[str]:
    """Of all loads: a warmer Kafka would only be further ahead."""
    losses = [
        (1 / ratio if figure == "rate" else ratio, name, peer, figure)
        for name, measured in _loads(run)
        for peer in (KAFKA, KAFKA_SYNCED)
        for figure in COMPARED
        if (ratio := measured.ratio(RIVVEN, peer, figure))
    ]
    if losses and max(losses)[0] > 1:
        factor, name, peer, figure = max(losses)
        ours, theirs = (_shown(run.loads[name].median(side, figure), figure) for side in (RIVVEN, peer))
        yield (
            f"Rivven's worst result against Kafka is a factor of {factor:.2f}, in"
            f" *{TITLES[name]}: {FIGURES[figure]}*. There, Rivven has {ours}, and *{peer}* has {theirs}."
        )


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
        yield f"A full run has {ROUNDS} x {SECONDS} s."
    if lacking := run.lacking(TITLES):
        yield f"**This run is incomplete.** It lacks all or a part of `{' '.join(lacking)}`."


def _targets(run: Run) -> Iterator[list[str]]:
    for name, figure, peer, bound in TARGETS:
        if name not in run.loads:
            continue
        measured, title = run.loads[name], f"`{name}`: {FIGURES[figure]}"
        if peer:
            value, title = measured.ratio(RIVVEN, peer, figure), f"{title}, as a multiple of {peer}"
        else:
            value = measured.median(RIVVEN, figure)
        if value is not None:
            yield [title, number(value), f"<= {bound}" + ("" if value <= bound else ", **missed**")]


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
