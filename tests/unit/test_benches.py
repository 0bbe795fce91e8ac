"""What the benchmarks conclude from their figures."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from benches.__main__ import NAMES, run_apart
from benches.compare import ROWS
from benches.harness import measures, results
from benches.harness.checkouts import ROOT
from benches.harness.comparisons import DEFAULTS, EARLIER, KAFKA, RIVVEN, Comparison, Sample, verdict
from benches.harness.loads import LOADS, select
from benches.harness.plot import Ratio, plot
from benches.harness.report import Report
from tests.architecture.test_wording import avoided, long_sentences

PAGES = (results.README, results.RESULTS)


def test_a_verdict_needs_nine_of_ten_pairs() -> None:
    assert verdict([1.1] * 9 + [0.5]) == "slower"
    assert verdict([0.9] * 9 + [2.0]) == "faster"
    assert verdict([1.1] * 8 + [0.9] * 2) == verdict([1.01] * 10) == "within the spread"


def test_rows_are_selected_by_whole_words() -> None:
    assert [load.name for load in select(["connections-50"])] == ["connections-50"]
    assert {load.title.split(",")[0] for load in select(ROWS)} == {load.title.split(",")[0] for load in LOADS}
    with pytest.raises(ValueError, match="parked-1000"):
        select(["fetch", "park"])


def test_less_time_and_more_speed_are_better() -> None:
    drawn = plot("Kafka", [Ratio("time", [0.25], 0.5, False), Ratio("speed", [0.25], 0.5, True)])
    assert ">4.00<" in drawn and ">0.25 missed<" in drawn


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "benches").mkdir()
    for page in PAGES:
        shutil.copy(ROOT / page, tmp_path / page)
    return tmp_path


def written(report: Report, root: Path) -> str:
    """The generated part of the results. The handwritten part must stay as it is."""
    results.write(report, root)
    generated, kept = (root / results.RESULTS).read_text().split(results.KEPT)
    assert kept == (ROOT / results.RESULTS).read_text().split(results.KEPT)[1]
    return generated


def assert_pages_show_the_results(root: Path) -> None:
    measured = set((root / "benches/RESULTS.md").read_text().splitlines())
    [figures] = results.FIGURES.findall((root / results.README).read_text())
    assert figures.strip() and set(figures.splitlines()) <= measured


def test_the_pages_show_only_what_was_measured() -> None:
    assert_pages_show_the_results(ROOT)
    assert all(f"`{name}`" in (ROOT / "docs/operate/speed.md").read_text() for name in NAMES)


def test_a_run_writes_the_headline_and_its_verdicts_into_the_pages(root: Path) -> None:
    report = Report("make bench")
    names = {RIVVEN: "Rivven", KAFKA: "Kafka 4", DEFAULTS: "Kafka's defaults", EARLIER: "abc"}
    for load in LOADS:
        rates = {RIVVEN: 200, KAFKA: 100, EARLIER: 400 if load.name == "java-default-fetch" else 200}
        samples = {
            side: [Sample(wall=1, broker=1, work=rate, rate=rate, p50=1, p99=2)] * 5
            for side, rate in (rates | ({DEFAULTS: 800} if load.kafkas_defaults else {})).items()
        }
        targets = {KAFKA: load.to_kafka, EARLIER: load.to_baseline}
        facts = (load.name, load.title, load.unit, load.figures, names, samples, targets, load.headline)
        report.compared(Comparison(*facts, ["rustls"], ["1"] * 7))
    report.add("start", "Rivven", "to the first accepted produce", 0.4, "s")
    report.add("start", "Rivven", "idle memory", 81, "MB", "<= 80")
    text = written(report, root)
    assert_pages_show_the_results(root)
    readme, page = (root / results.README).read_text(), text
    speed, processor_time = readme.split("| processor time (less is better) |")
    assert "| three replicas, encrypted |" + " 2.00 |" * 4 in speed
    assert "| three replicas, encrypted |" + " 0.50 |" * 4 in processor_time
    assert "`rustls`" in readme and "0.25 to 0.25 times" in readme and "## Limits" in readme
    assert "| produce, librdkafka, one node: speed | Kafka 4 | 2.00 | >= 1.7 |" in page
    assert "| produce, Java, three replicas: processor time | abc | 1.00 | <= 0.7, **missed** |" in page
    assert "idles at 81 MB" in readme and "| 81.00 | <= 80, **missed** |" in page
    assert "spread: 2 of" in page and "- fetch, Java, one node: speed" in page
    assert text.count("| worse |") == 2 and "incomplete" not in text
    assert not avoided(readme + page) and not long_sentences(page)
    assert len(json.loads((root / "benches/results.json").read_text())["comparisons"]) == len(LOADS)


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_a_scenario_that_fails_or_hangs_loses_nothing_and_is_marked(root: Path) -> None:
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
    assert_pages_show_the_results(root)


def test_results_show_the_worst_of_a_long_list(root: Path) -> None:
    report = Report("make bench")
    for value in range(9):
        report.add("turns", "Rivven", f"case {value}", value, "ms", "<= 5")
    text = written(report, root)
    assert "case 8" in text and "case 5" not in text and "of which 3 missed" in text


def test_results_are_of_one_run_with_one_figure_in_a_cell(root: Path) -> None:
    for group in ("earlier", "start"):
        report = Report("make bench")
        report.add(group, "Rivven", "idle", 70, "MB", "< 80")
        report.add(group, "Kafka", "idle", 370, "MB")
        report.add(group, "Rivven", "speed", 0.5, "times", ">= 1")
        text = written(report, root)
    assert "Earlier" not in text and text.splitlines()[-3:] == [
        "| idle | Rivven | 70.00 | MB | < 80 |",
        "|  | Kafka | 370 | MB |  |",
        "| speed | Rivven | 0.50 | times | >= 1, **missed** |",
    ]


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_child_processes_count_for_their_parent() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in measures.family(os.getpid())
