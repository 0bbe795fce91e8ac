"""Runs a fuzz target under atheris, which takes libFuzzer's arguments."""

import subprocess
import sys
from pathlib import Path


def run_fuzzer(target, samples, folder, seconds, seed, *options):
    """Fuzzes the script `target` of this folder from `samples`, and returns its log. A finding fails."""
    corpus = folder / "corpus"
    corpus.mkdir()
    for index, sample in enumerate(samples):
        (corpus / f"sample-{index}").write_bytes(sample)
    command = [
        sys.executable,
        Path(__file__).with_name(target),
        f"-max_total_time={seconds}",
        f"-seed={seed + 1}",  # With 0 the fuzzer would choose one.
        "-max_len=512",
        f"-artifact_prefix={folder}/",
        *options,
        corpus,
    ]
    # libFuzzer limits its peak memory, which a direct child inherits from the tests that ran before in this
    # process. As a child of `timeout`, it counts only its own.
    limited = ["timeout", "--foreground", "--signal=KILL", str(seconds + 100), *command]
    done = subprocess.run(limited, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-4000:]
    return done.stderr
