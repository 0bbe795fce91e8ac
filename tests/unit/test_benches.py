"""What the benchmarks conclude from their figures."""

from __future__ import annotations

import os
import platform
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from benches.__main__ import NAMES, image_python, run_apart
from benches.compare import ROWS
from benches.harness import measures, results, sustained_run
from benches.harness.checkouts import ROOT
from benches.harness.cloud_volume import CloudVolume
from benches.harness.comparisons import (
    KAFKA,
    KAFKA_SYNCED,
    RIVVEN,
    SYNCED,
    SYNCS,
    Comparison,
    Sample,
    Target,
    verdict,
)
from benches.harness.kafka_tools import Consumed, Produced, parse
from benches.harness.loads import (
    APPLICATIONS,
    BEFORE_PACING,
    DEFAULT_LOADS,
    LAP_TURNS,
    LOADS,
    NARROW,
    Turn,
    select,
)
from benches.harness.profiles import LOOP, busiest
from benches.harness.report import Report, run_of
from benches.harness.sides import Side
from benches.harness.sustained_loads import BY_NAME, START
from benches.harness.sustained_pages import FIGURES, details
from benches.scenarios import cloud, endurance, kafka, sustained
from tests.architecture.wording import avoided
from tools.site_links import anchors

pytestmark = pytest.mark.medium

PAGES = (results.README, results.RESULTS, results.SIZING)
BESIDE = "0123abcde"


def test_benchmark_calls_a_change_slower_or_faster_only_if_nine_of_ten_pairs_agree() -> None:
    assert verdict([1.1] * 9 + [0.5]) == "slower"
    assert verdict([0.9] * 9 + [2.0]) == "faster"
    assert verdict([1.1] * 8 + [0.9] * 2) == verdict([1.01] * 10) == "within the spread"


@pytest.mark.slow
def test_cases_of_the_codec_and_the_authorizers_still_run() -> None:
    """Each runs once, and is not timed."""
    command = [sys.executable, "-m", "pytest", "benches", "-q", "-p", "no:xdist", "-p", "no:cacheprovider"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_benchmark_rows_are_selected_by_whole_words() -> None:
    assert [load.name for load in select(["connections-50"])] == ["connections-50"]
    with pytest.raises(ValueError, match="parked-1000"):
        select(["fetch", "park"])


def test_quick_benchmark_covers_each_kind_of_load_and_the_applications() -> None:
    quick = select(ROWS)
    kinds = [{load.title.split(",")[0] for load in loads if not load.traffic} for loads in (quick, LOADS)]
    assert kinds[0] == kinds[1]
    assert all(load in quick for load in select(["live-1000x5000", "live-1000x200"]))
    assert all(load in quick for load in APPLICATIONS)


def test_default_benchmark_run_has_the_offset_commits_and_no_load_of_the_cloud_volume_twice() -> None:
    assert "commits-8" in {load.name for load in DEFAULT_LOADS}
    assert not any(load in DEFAULT_LOADS for load in cloud.ROWS)


def test_benchmark_target_is_met_by_a_lower_cost_or_a_higher_rate() -> None:
    cost, rate = (Target(figure, 0.5, SYNCED, KAFKA) for figure in ("cost", "rate"))
    assert cost.met(0.25) and not cost.met(0.75)
    assert rate.met(0.75) and not rate.met(0.25)


def test_benchmark_profile_summary_attributes_samples_to_functions_with_and_without_callees() -> None:
    loop = ("main", "Runner.run (runners.py)")
    stacks = Counter({(*loop, "serve", "append", "write"): 2, (*loop, "serve", "append"): 4, loop: 4})
    with_callees, alone = busiest(stacks)
    assert with_callees == {"append": 60, "write": 20}
    assert +alone == {"append": 40, "write": 20, LOOP: 40}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for page in PAGES:
        (tmp_path / page).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / page, tmp_path / page)
    return tmp_path


def written(report: Report, root: Path) -> str:
    """The generated part of the results. The handwritten part must stay as it is."""
    results.write(report, root)
    generated, kept = (root / results.RESULTS).read_text().split(results.KEPT)
    assert kept == (ROOT / results.RESULTS).read_text().split(results.KEPT)[1]
    return generated


def first_screen(root: Path) -> str:
    return (root / results.RESULTS).read_text().partition("\n## ")[0]


def assert_pages_show_the_results(root: Path) -> None:
    measured = set((root / "benches/RESULTS.md").read_text().splitlines())
    [figures] = results.FIGURES.findall((root / results.README).read_text())
    from_the_table_on = figures[figures.index("\n| ") :]
    assert set(from_the_table_on.splitlines()) <= measured


def test_benchmark_pages_show_only_what_was_measured() -> None:
    assert_pages_show_the_results(ROOT)
    assert all(
        f"`{name}`" in (ROOT / "docs/internals/benchmarks.md").read_text()
        for name in (*NAMES, *sustained.ROWS)
    )


def whole_run() -> Report:
    """Without syncs Rivven takes half of Kafka's time, and with them twice that time."""
    report = Report("make bench")
    report.machine |= {"kafka": "Kafka 4", "tls engine": "rustls"}
    for load in LOADS:
        times = {side: {KAFKA: 2, RIVVEN: 1, KAFKA_SYNCED: 16}.get(side, 4) for side in load.sides}
        samples = {
            side: [Sample(wall=1, broker=time, work=1e4, rate=400 / time, p50=1e3 * time, p99=3e3 * time)] * 3
            for side, time in times.items()
        }
        report.compared(Comparison(load.name, samples))
    report.add("start", "Rivven", "to the first accepted produce", 0.4, "s")
    report.add("start", "Rivven", "idle memory", 81, "MB")
    report.add("start", "Kafka", "idle memory", 324, "MB")
    return report


def test_benchmark_summary_compares_with_kafka_without_fsync_and_highlights_worse_results(root: Path) -> None:
    page = written(whole_run(), root)
    screen = first_screen(root)
    assert (
        "5,000 records/s: latency, ms p50 | lower | 2.00 | 1.00 (0.50; 0.50 to 0.50) | 4.00 (**2.00**; "
        in screen
    )
    assert (
        "| produce, Java: throughput, MB/s | higher | 200 | 400 (2.00; 2.00 to 2.00) | 100 (**0.50**; "
        in screen
    )
    assert "throughput, commits/s | higher | 200 |  | 100 (**0.50**; 0.50 to 0.50) | 3 |" in screen
    assert f"Rivven on Python {platform.python_version()}." in screen
    assert "Kafka, synced" not in screen and "| idle memory | Rivven | 81.00 |" in page
    synced = page.partition("## Beside a Kafka that syncs")[2].partition("##")[0]
    assert "| produce, Java: throughput, MB/s | higher | 25.00 | 100 | 4.00 (" in synced
    assert "incomplete" not in page and not avoided(page)


def test_benchmark_ratio_is_the_quotient_of_the_figures_in_its_row(root: Path) -> None:
    report = whole_run()
    samples = report.comparisons["replicas-produce"].samples
    for side, rates in {KAFKA: (40, 64, 90), RIVVEN: (80, 130, 96)}.items():
        samples[side] = [Sample(wall=1, broker=1, work=1, rate=rate) for rate in rates]
    page = written(report, root)
    assert "| higher | 64.00 | 96.00 (1.50; 1.07 to 2.03) |" in page


def test_benchmark_fast_path_share_counts_only_the_requests_of_the_turn(root: Path) -> None:
    counts = {"fast": 100, "general": 100}

    def metrics() -> str:
        name = "rivven_request_paths_total"
        return "\n".join(f'{name}{{api="FETCH",path="{path}"}} {count}' for path, count in counts.items())

    def turn() -> Sample:
        counts.update(fast=190, general=110)
        return Sample()

    report = whole_run()
    side = Side(RIVVEN, [], {}, metrics=(metrics,))
    kafka.counting_paths(turn, side, report.comparisons["live-100x5000"], SYNCED)
    assert "| 100 partitions, 5,000 records/s | Rivven, synced |  | 90 |" in written(report, root)


def test_benchmark_page_repeats_only_the_figures_that_stand_beside_both_kafkas(root: Path) -> None:
    report, figures = whole_run(), count(100_003, 7)
    for each in report.comparisons.values():
        for side in each.samples:
            each.samples[side] = [Sample(wall=1, broker=1, work=1, rate=next(figures), p50=1e3, p99=1e3)]
    page = written(report, root)
    cells = Counter(re.findall(r"\| (10\d,\d{3}) ", page))
    rates = sum(len(report.comparisons[load.name].samples) for load in LOADS if "rate" in load.figures)
    beside_both = [
        load
        for load in LOADS
        if "rate" in load.figures and {KAFKA, KAFKA_SYNCED} <= set(report.comparisons[load.name].samples)
    ]
    assert len(cells) == rates and cells.total() == rates + len(beside_both)
    assert set(re.findall(r"\]\(#([^)]+)\)", page)) <= anchors(root / results.RESULTS)


def test_benchmark_page_opens_with_one_screen_and_one_summary(root: Path) -> None:
    sustained_results().save(root)
    page = written(whole_run(), root)
    assert len(first_screen(root).splitlines()) <= 40
    assert page.count("times the throughput") == first_screen(root).count("times the throughput") == 2


def test_benchmark_page_says_where_kafka_was_not_warm(root: Path) -> None:
    report = whole_run()
    assert "flatters" not in written(report, root)
    report.comparisons["commits-8"].samples[KAFKA][0].compiler = 0.2
    page = written(report, root)
    assert "flatters" in page and "| commits, 8 consumers that wait | 0.00 |  | 0.00 | **0.20** |" in page


def test_benchmark_gives_all_sides_equal_turns_and_keeps_no_row_whose_check_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stretches: list[int] = []

    def turn(stretch: int = 1) -> Sample:
        stretches.append(stretch)
        return Sample(wall=1, broker=1, work=1, rate=1, p50=1, p99=1)

    @contextmanager
    def losing_records(*_: object) -> Iterator[Turn]:
        yield turn
        raise RuntimeError("the broker has fewer records")

    for name in ("rivven_side", "kafka_side"):
        monkeypatch.setattr(kafka, name, lambda *_: nullcontext(Side("a broker", [], {}, ("ssl",))))
    monkeypatch.setattr(kafka, "WARMING", {1: []})
    [live] = select(["live-100x5000"])
    sound = replace(live, prepared=lambda *_: nullcontext(turn))
    failing = replace(sound, name="failing", stretch=1, prepared=losing_records)
    kafka.Turns(report := Report("make bench"), tmp_path).measure([failing, sound])
    assert stretches.count(LAP_TURNS) == live.rounds * len(live.sides) and set(stretches) == {1, LAP_TURNS}
    assert list(report.comparisons) == [live.name] and report.incomplete == ["failing"]


def test_benchmark_manual_names_the_python_of_the_image() -> None:
    assert f"make bench PYTHON=python{image_python()} " in (ROOT / "docs/internals/benchmarks.md").read_text()


def test_benchmark_page_leaves_out_other_commits_whose_ratios_a_run_prints(root: Path) -> None:
    report, run = whole_run(), sustained_results()
    report.comparisons["web-20"].samples[BEFORE_PACING + SYNCS] = [
        Sample(wall=1, broker=8, work=1, rate=1)
    ] * 3
    run.save(root)
    page = written(report, root)
    assert BEFORE_PACING not in page and BESIDE not in page
    printed = "".join(details(run, with_commits=True))
    assert f"| Rivven / {BESIDE} |" in printed and "| 1.50 | **0.75** | 1.00 |" in printed


def test_benchmark_page_says_what_partitions_without_news_cost(root: Path) -> None:
    report = whole_run()
    for sample in report.comparisons[NARROW].samples[RIVVEN]:
        sample.broker = 0.5
    page = written(report, root)
    assert "2.00 times the processor time of 10 partitions without syncs, and 1.00 times with them" in page


def test_benchmark_results_for_cloud_disks_are_marked_as_modelled(
    root: Path,
) -> None:
    report = whole_run()
    for load in cloud.ROWS:
        turns = [cloud.CloudTurn(5, 10, 9, 1), cloud.CloudTurn(6, 30, 800, 2.5), cloud.CloudTurn(7, 9, 9, 1)]
        cloud.add_rows(report, load.title, [turns], [RIVVEN, "abc123"])
    page = written(report, root)
    assert "## On a model of a cloud volume" in page
    assert "| 1,000 partitions, 5,000 records/s: delay, p50 | Rivven, no sync | 5.00 | ms p50 |" in page
    assert "|  | Rivven, synced on the model | 6.00 | ms p50 |" in page
    assert "records/s: writes | Rivven, synced on the model | 800 | device writes/s |" in page
    assert "| their ratio | 1.20 | times |" in page and "| their ratio | 3.00 | times |" in page
    assert "|  | abc123, synced on the model | 7.00 | ms p50 |" in page
    assert not avoided(page)


def test_cloud_disk_benchmark_is_skipped_without_disk_io_counters(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(cloud, "counters_of", lambda directory: directory / "none")
    cloud.measure(report := Report("make bench"), tmp_path, LOADS, 1, 1)
    assert not report.rows and "no counters" in report.notes[0]


def test_all_benchmark_writes_share_the_budget_of_the_modelled_volume() -> None:
    now, writes, waits = [0.0], [], []
    volume = CloudVolume(lambda: sum(writes), lambda: now[0], waits.append)
    sync, start = volume.waiting(writes.append), volume.starting(writes.append)
    sync(30)
    sync(3)  # The first still waits, as on another thread.
    now[0] = 60  # Idle time earns nothing.
    start(300)
    sync(0)
    assert waits == pytest.approx([0.011, 0.012, 0.101])


def test_saved_benchmark_results_regenerate_the_same_pages_and_can_be_updated_with_a_new_figure(
    root: Path,
) -> None:
    page = written(whole_run(), root)
    saved = results.read(root)
    assert written(saved, root) == page
    saved.add("start", "Rivven", "idle memory", 79, "MB")
    page = written(saved, root)
    assert "81.00" not in page and "| Rivven | 79.00 | MB |" in page


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_failing_or_hanging_benchmark_scenario_is_marked_and_loses_no_results(root: Path) -> None:
    def scenario(name: str) -> None:
        if name == "hangs":
            signal.pause()
        report.add(name, "Rivven", "found", 1, "s")
        if name == "dies":
            os.kill(os.getpid(), signal.SIGKILL)

    report = Report("make bench")
    report.incomplete = ["dies", "hangs", "ends", "never"]
    for name, seconds in ("dies", None), ("hangs", 0), ("ends", None):
        run_apart(name, lambda name=name: scenario(name), report, seconds)
    assert [row.group for row in report.rows] == ["dies", "ends"]
    assert "`dies hangs never`" in written(report, root)


def test_benchmark_table_names_the_runs_of_its_own_rows(root: Path) -> None:
    written(whole_run(), root)
    for run in ("a replaced run", "another run"):
        saved = results.read(root)
        saved.run = run
        saved.compared(saved.comparisons["web-20"])
        saved.add("start", "Rivven", "idle memory", 79, "MB")
        saved.add("start", "Kafka", "idle memory", 320, "MB")
        saved.section("growth", "a table")
        page = written(saved, root)
    sections = dict(part.split("\n", 1) for part in page.split("\n## "))
    first, usual = sections["# Measurements"], f"Measured by {run_of(saved.command, saved.machine)}"
    assert "a replaced run" not in page
    assert usual in first and "producers that wait*: another run." in first
    assert usual in sections["Start"] and "- *idle memory*: another run." in sections["Start"]
    assert f"{usual}." in sections["With encryption at rest"]
    assert "Measured by another run." in sections["Growth"]
    assert all("Measured by" in text for text in sections.values() if "\n| " in text)


def test_benchmark_report_shows_only_the_latest_run_with_one_figure_per_cell(root: Path) -> None:
    for group in ("earlier", "start"):
        report = Report("make bench")
        report.add(group, "Rivven", "idle", 70, "MB", "< 80")
        report.add(group, "Kafka", "idle", 370, "MB")
        report.add(group, "Rivven", "speed", 0.5, "times", ">= 1")
        text = written(report, root)
    assert "Earlier" not in text and text.splitlines()[-5:-2] == [
        "| idle | Rivven | 70.00 | MB | < 80 |",
        "|  | Kafka | 370 | MB |  |",
        "| speed | Rivven | 0.50 | times | >= 1, **missed** |",
    ]


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_benchmark_counts_child_processes_toward_their_parent() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in measures.family(os.getpid())


def sustained_results() -> sustained_run.Run:
    """Every figure is 2 for Kafka, 4 for a Kafka that syncs, and 3 for the others."""
    facts = {"commit": "abc123def", "kafka": "Kafka 4", "engine": "optimized"}
    run = sustained_run.Run(Report("").machine | facts)
    for name in sustained.ROWS:
        run.loads[name] = sustained_run.Measured(60, 3, {})
        sides = (KAFKA, RIVVEN) if name == START else (*BY_NAME[name].sides, BESIDE)
        figures = (
            ("start", "idle_memory") if name == START else set(FIGURES) - {"kept_up", "start", "idle_memory"}
        )
        for side in sides:
            value = {KAFKA: 2, KAFKA_SYNCED: 4}.get(side, 3)
            run.loads[name].turns[side] = [sustained_run.Turn(dict.fromkeys(figures, value))] * 3
    return run


def readme_of(run: sustained_run.Run, root: Path) -> str:
    run.save(root)
    page = written(whole_run(), root)
    assert_pages_show_the_results(root)
    assert set(re.findall(r"\]\(#([^)]+)\)", page)) <= anchors(root / results.RESULTS)
    assert not avoided(page)
    return results.FIGURES.findall((root / results.README).read_text())[0]


def test_short_turns_do_not_change_the_readme(root: Path) -> None:
    written(whole_run(), root)
    assert (root / results.README).read_text() == (ROOT / results.README).read_text()


def test_readme_shows_one_sustained_run_beside_both_kafkas(root: Path) -> None:
    readme = readme_of(sustained_results(), root)
    assert "retention: CPU time, µs/record | lower | 3.00 | 2.00 (**1.50**) | 4.00 (0.75) |" in readme
    rows = [line for line in readme.splitlines() if line.startswith("| ")][2:]
    assert rows[0].endswith(
        "producer: throughput, records/s | higher | 3.00 | 2.00 (1.50) | 4.00 (**0.75**) |"
    )
    assert len(rows) <= 11 and all(": throughput" in row for row in rows[:6])
    assert rows[2].startswith("| full speed, one partition: throughput")
    assert "| start-up: time to the first record, s | lower | 3.00 | 2.00 (**1.50**) |  |" in rows
    assert re.findall(r"(\S+) times", readme) == ["1.5", "1.5", "1.5", "1.5", "0.8"]
    assert "`rivven-raft`" in readme and "shorter" not in first_screen(root)
    assert "commit abc123def" in readme and "3 x 60 s" in readme and "incomplete" not in readme
    assert "## Limits" in (root / results.README).read_text()
    # Three records a second, at 3 µs each, need no core to speak of.
    assert "with retention | 2 | 3.00 | 0.00 | 3.00 | 3 |" in (root / results.SIZING).read_text()
    assert "| `linger.ms=20` | 3.00 | 1.00 | 3.00 |" in (root / results.SIZING).read_text()


def test_readme_counts_a_load_with_a_busy_jit_and_the_results_name_it(root: Path) -> None:
    run = sustained_results()
    run.loads["many"].turns[KAFKA][0].figures.update(jit=20, cost=0.5)
    readme = readme_of(run, root)
    assert "1.5 to 6.0 times the CPU time" in readme
    assert "flatters Rivven, in: *50 producers and 50 consumers*." in first_screen(root)
    assert "JIT" not in readme


def test_readme_ranges_cover_also_the_loads_that_its_table_does_not_show(root: Path) -> None:
    run = sustained_results()
    run.loads["latency"].turns[KAFKA][0].figures.update(rate=6, p99=1, memory=25)
    run.loads["many"].turns[KAFKA][0].figures["rate"] = 30  # The clients limit this rate.
    run.loads["flat_one"].turns[KAFKA_SYNCED][0].figures["rate"] = 1
    ranges = re.findall(r"(\S+ to \S+) times", readme_of(run, root))
    assert ranges == ["0.5 to 1.5", "0.12 to 1.5", "1.5 to 3.0", "0.8 to 3.0"]


def test_readme_says_what_a_sustained_run_lacks(root: Path) -> None:
    run = sustained_results()
    del run.loads["replicas"]
    run.loads["many"].turns[RIVVEN] = []
    run.loads["backlog"].seconds = 30
    run.loads["steady"].turns[KAFKA_SYNCED][0].figures["p99"] = 0
    run.machine["engine"] = "unoptimized"
    readme = readme_of(run, root)
    assert "a part of `many replicas`" in readme and "3 x 30 s for `backlog`" in readme
    assert "shorter than that of `make bench`, which has 3 x 60 s" in first_screen(root)
    assert "shorter" not in readme
    assert "without optimization" in readme and "| 3 | 2 (**1.50**) | < 1 |" in readme


def test_results_name_the_loads_that_were_added_to_a_run(root: Path) -> None:
    run = sustained_results()
    run.added = ["many"]
    assert "later" not in readme_of(run, root)
    assert "only their ratios fit the others: *50 producers and 50 consumers*." in first_screen(root)


def test_readme_names_a_side_that_did_not_keep_up(root: Path) -> None:
    run = sustained_results()
    for side, share in {RIVVEN: 99, KAFKA_SYNCED: 60}.items():
        run.loads["steady"].turns[side][0].figures["kept_up"] = share
    [row] = [line for line in readme_of(run, root).splitlines() if "fell behind" in line]
    assert row.endswith(
        "retention: p99 latency, ms | lower | 3 | 2 (**1.50**) | fell behind the offered rate |"
    )


def test_turn_with_much_steal_time_is_repeated(root: Path) -> None:
    steals, run = iter([9, 5, 9, 9, 8]), sustained_run.Run({})
    turns = {RIVVEN: lambda _: sustained_run.Turn({"steal": next(steals)})}
    sustained.Rounds(run, root, lambda: None, rounds=2).take_rounds("flat", [RIVVEN], turns, print)
    assert run.loads["flat"].values(RIVVEN, "steal") == [5, 8]


def test_sustained_run_is_continued_only_at_its_commit(root: Path) -> None:
    run = sustained_results()
    run.save(root)
    assert sustained_run.continued(root, run.machine | {"date": "later"}) == run
    with pytest.raises(ValueError, match="abc123def"):
        sustained_run.continued(root, run.machine | {"commit": "another"})


def test_sustained_rounds_alternate_and_a_failed_turn_loses_no_other(root: Path) -> None:
    taken, recovered, run = [], [], sustained_run.Run({})

    def turn(side: str) -> sustained_run.Turn:
        taken.append(side)
        if len(taken) == 3:
            raise TimeoutError
        return sustained_run.Turn({"rate": len(taken)})

    turns = {KAFKA: lambda _: turn(KAFKA), RIVVEN: lambda _: turn(RIVVEN)}
    sustained.Rounds(run, root, lambda: run.save(root)).take_rounds(
        "many", list(turns), turns, recovered.append
    )
    saved = sustained_run.read(root)
    assert [saved.loads["many"].values(side, "rate") for side in turns] == [[1, 4, 5], [2, 6]]
    assert recovered == [RIVVEN] and saved.lacking(["many"]) == ["many"]


def test_kafka_tool_output_gives_its_last_summary_unless_a_send_failed() -> None:
    line = "9 records sent, {0}.5 records/sec (1 MB/sec), {0} ms 50th, 8 ms 95th, 9 ms 99th, 10 ms 99.9th.\n"
    output = "ok\n" + line.format(7) + line.format(3)
    assert parse(Produced, output) == (3.5, 3, 9)
    assert parse(Consumed, "ok\nstart, end, 1.0, 2.0, 500, 4.0, 30, 250, 5.0, 6.0") == (500, 250)
    for failed in (output + "TimeoutException", output.replace("ok", "failed"), "ok"):
        with pytest.raises(RuntimeError):
            parse(Produced, failed)


@pytest.mark.parametrize("stream", endurance.STREAMS, ids=lambda stream: stream.name)
def test_endurance_finds_lost_stale_and_corrupt_records(stream: endurance.Stream) -> None:
    ledger, older, newer = endurance.Ledger(stream), 1, 1 + endurance.KEYS
    for number in (older, newer):
        ledger.note_delivery(number, None)
    for number, missing in ((older, 1), (newer, 0)):
        ledger.note_read(b"%d" % stream.key(number), stream.value(number))
        assert ledger.missing() == missing and not ledger.errors
    ledger.note_read(b"%d" % stream.key(newer), stream.value(newer)[:-1])
    assert ledger.errors


def test_endurance_tells_steady_growth_from_a_level_sawtooth() -> None:
    assert endurance.growth(range(100, 200)) > endurance.GROWTH_MAX
    assert endurance.growth([*range(40), *[40, 50, 60, 70] * 10]) == 1
