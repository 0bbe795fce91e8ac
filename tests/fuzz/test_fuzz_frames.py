"""Fuzzes the compiled decryption of frames under AddressSanitizer, with Rust's checks for overflows."""

import importlib.util
import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.fuzz.libfuzzer import run_fuzzer
from tests.seeds import seeds

SEEDS = seeds(1)
SECONDS = int(os.environ.get("RIVVEN_FUZZ_SECONDS") or 5)

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(1200)]

COVERAGE = ("level=4", "inline-8bit-counters", "pc-table", "trace-compares")


def build_with_sanitizer(folder):
    """Puts the package into the folder. Its ciphers are in assembly, which no sanitizer sees into."""
    target, built = f"{platform.machine()}-unknown-linux-gnu", ROOT / "native/target/sanitized"
    command = ["cargo", "rustc", "--locked", "--quiet", "--target", target, "--target-dir", built, "--"]
    command += ["-Zsanitizer=address", "-Zexternal-clangrt", "-Cdebug-assertions", "-Coverflow-checks"]
    command += ["-Cpasses=sancov-module", *(f"-Cllvm-args=-sanitizer-coverage-{each}" for each in COVERAGE)]
    # A stable compiler has the sanitizer too, but accepts its option only with this variable.
    variables = {"RUSTC_BOOTSTRAP": "1", "PYO3_PYTHON": sys.executable}
    subprocess.run(command, cwd=ROOT / "native", env=os.environ | variables, check=True)
    shutil.copy(built / target / "debug/librivven_raft.so", folder / "rivven_raft.abi3.so")


@pytest.mark.skipif(
    importlib.util.find_spec("atheris") is None,
    reason="atheris (coverage-guided fuzzer) has no wheel here or is not installed",
)
def test_frame_fuzzer_finds_no_failure_under_the_sanitizer(tmp_path, monkeypatch):
    from tests.fuzz.fuzz_frames import SAMPLES

    build_with_sanitizer(tmp_path)
    runtime = Path(importlib.util.find_spec("atheris").origin).parents[1] / "asan_with_fuzzer.so"
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("LD_PRELOAD", str(runtime))
    monkeypatch.setenv("PYTHONMALLOC", "malloc")  # Python's own pools would hide an overrun.
    monkeypatch.setenv("ASAN_OPTIONS", "detect_leaks=0")
    said = run_fuzzer("fuzz_frames.py", SAMPLES, tmp_path, SECONDS, SEEDS.start, "-max_len=1024")
    assert "inline 8-bit counters" in said, "the fuzzer has loaded another build of the package"
