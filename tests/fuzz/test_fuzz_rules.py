"""The fuzz target of the engine on its samples and their neighbours, and under the fuzzer."""

import importlib.util
import os
import random

import pytest

from tests.fuzz.fuzz_rules import SAMPLES, exercise
from tests.fuzz.libfuzzer import run_fuzzer
from tests.seeds import seeds
from tests.unit.rules.harness import mutated

SEEDS = seeds(1)
SECONDS = int(os.environ.get("RIVVEN_FUZZ_SECONDS") or 5)


@pytest.mark.medium
def test_rule_engine_fuzz_target_passes_on_mutations_of_the_samples():
    rng = random.Random(SEEDS.start)
    for sample in SAMPLES:
        exercise(sample)
        for _ in range(300):
            exercise(mutated(rng, sample))


@pytest.mark.skipif(
    importlib.util.find_spec("atheris") is None,
    reason="atheris (coverage-guided fuzzer) has no wheel here or is not installed",
)
@pytest.mark.nightly
def test_rule_engine_fuzzer_finds_no_failure(tmp_path):
    run_fuzzer("fuzz_rules.py", SAMPLES, tmp_path, SECONDS, SEEDS.start)
