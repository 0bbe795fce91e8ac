"""The fuzz target on its seeds and their neighbours always, under the fuzzer where it can be installed."""

from __future__ import annotations

import importlib.util
import os
import random
from pathlib import Path

import pytest

from rivven.protocol import messages as m
from tests.fuzz.fuzz_protocol import exercise, same
from tests.fuzz.fuzz_protocol import seeds as samples
from tests.fuzz.libfuzzer import run_fuzzer
from tests.seeds import seeds

SEEDS = seeds(1)
NIGHTLY_SECONDS = os.environ.get("RIVVEN_FUZZ_SECONDS")
FUZZ_SECONDS = int(NIGHTLY_SECONDS or 5)
FUZZ_RUNS = -1 if NIGHTLY_SECONDS else 20_000  # -1: until the time is up
"""A short run to prove the target works; `make soak` gives it longer."""


@pytest.mark.medium
def test_protocol_fuzz_target_passes_on_every_seed() -> None:
    for seed in samples():
        exercise(seed)


def test_fuzzers_round_trip_comparison_treats_only_nan_as_equal_despite_differing() -> None:
    def quota(value):
        request = m.AlterClientQuotasRequest
        return request(entries=[request.EntryData(ops=[request.OpData(value=float(value))])])

    assert same(quota("nan"), quota("nan"))
    assert not same(quota("nan"), quota(1))
    assert not same(m.SaslAuthenticateRequest(auth_bytes=b"a"), m.SaslAuthenticateRequest(auth_bytes=b"b"))


def test_protocol_fuzz_target_passes_on_mutations_of_the_seeds() -> None:
    rng = random.Random(20_240 + SEEDS.start)
    for seed in samples():
        for _ in range(10):
            changed = bytearray(seed)
            for _ in range(rng.randint(1, 4)):
                changed[rng.randrange(1, len(changed))] = rng.choice([0, 1, 2, 0x7F, 0x80, 0xFF])
            exercise(bytes(changed))


@pytest.mark.skipif(
    importlib.util.find_spec("atheris") is None,
    reason="atheris (coverage-guided fuzzer) has no wheel here or is not installed",
)
@pytest.mark.nightly
def test_protocol_fuzzer_finds_no_failure(tmp_path: Path) -> None:
    run_fuzzer("fuzz_protocol.py", samples(), tmp_path, FUZZ_SECONDS, SEEDS.start, f"-runs={FUZZ_RUNS}")
