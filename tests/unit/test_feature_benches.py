"""The benchmark of features: that its rows run, and what its table says."""

import shutil
import subprocess
import sys

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from benches.features import floors, page
from benches.features.__main__ import ROWS, select
from benches.features.rows import Peer, Row, measure
from benches.harness.checkouts import ROOT
from benches.harness.report import machine
from benches.harness.results import RESULTS
from tests.connect.postgres import programs

pytestmark = pytest.mark.medium


def result(name, microseconds, target=None):
    """Our start takes 200 ms, and one turn is disturbed. The peer takes 50 ms, and 2 µs an item."""
    disturbances = iter([5, 0, 0, 5])
    peer = Peer("a peer", lambda _, count: 0.05 + count * 2e-6, large=500_000)

    def work(_, count):
        return 0.2 + count * microseconds * 1e-6 + next(disturbances)

    return measure(Row(name, "command", name, work, peer, 100_000, target=target), None, 1, 2)


def test_feature_ratio_leaves_out_the_start_and_disturbed_turns():
    assert page.cells(result("slow", 9, target=4)) == [
        "**4.5**",
        "4, **missed**",
        "slow",
        "command",
        "a peer",
        "100,000 records",
        "9.0; 2.0",
        "200; 50",
        "`slow`",
    ]


def test_feature_table_has_the_worst_ratio_first_and_replaces_only_itself(tmp_path):
    copy = tmp_path / "RESULTS.md"
    shutil.copy(ROOT / RESULTS, copy)
    around = page.FIGURES.split(copy.read_text())
    page.write(copy, page.section([result("quick", 3), result("slow", 9)], ["broken"], machine()))
    [written] = page.FIGURES.findall(copy.read_text())
    assert page.FIGURES.split(copy.read_text()) == around
    assert written.index("It lacks `broken`") < written.index("`slow`") < written.index("| 1.5 |  | quick")


def test_feature_rows_are_selected_by_whole_words():
    assert len({row.name for row in ROWS}) == len(ROWS)
    assert [row.name for row in select(["cache", "audit-verify"])] == [
        "cache-put",
        "cache-get",
        "audit-verify",
    ]
    with pytest.raises(ValueError, match="no such row: aud;"):
        select(["aud"])


def test_floors_of_logs_verify_each_batch_and_encrypt_it_anew(tmp_path):
    log, copy = tmp_path / "log", tmp_path / "copy"
    first = floors.frame(b"a longer batch")
    log.write_bytes(stored := first + floors.frame(b"another"))
    floors.copy_log(log, copy)
    assert copy.read_bytes() == stored

    floors.reencrypt_log(log, copy)
    floors.check_log(copy)
    last = copy.read_bytes()[len(first) :]
    assert last not in stored
    *_, nonce = floors.HEAD.unpack_from(last)
    assert AESGCM(bytes(32)).decrypt(nonce, last[floors.HEAD.size :], None) == b"another"

    log.write_bytes(stored[:-1] + bytes([stored[-1] ^ 1]))
    for floor in floors.copy_log, floors.reencrypt_log:
        with pytest.raises(SystemExit, match="damaged"):
            floor(log, copy)


def test_feature_table_is_not_written_from_the_uncompiled_engine_of_rules(monkeypatch):
    monkeypatch.setenv("RIVVEN_PURE_PYTHON", "1")
    command = [sys.executable, "-m", "benches.features", "--update"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 2
    assert "run `make compile`" in done.stderr


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
@pytest.mark.skipif(not all(map(shutil.which, ("kcat", "jq"))), reason="kcat or jq is not installed")
def test_every_feature_row_runs_at_a_tiny_scale():
    programs()  # Skips without PostgreSQL.
    command = [sys.executable, "-m", "benches.features", "--scale", "0.01", "--rounds", "1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(f"| `{row.name}` |" in done.stdout for row in ROWS)
