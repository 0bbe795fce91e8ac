"""Writes, migrations, masks, expiry and restarts at random. Sinks equal the tables, or are told why."""

import sys
from pathlib import Path
from random import Random

import pytest

from tests.architecture.source import file_imports
from tests.generated.driver import play
from tests.generated.source import model
from tests.generated.source.history import EVERYTHING, THEMES, SourceHistory
from tests.generated.source.site import Site
from tests.seeds import seeds

SEEDS = seeds(12)
SEEDS_OF_CI = (0, 3)
STEPS = 24


def history_of(site, seed):
    random = Random(seed)
    config = {"snapshot": ["initial", "chunked", "initial", "never"][seed % 4]}
    if random.random() < 0.4:
        config["publication"] = EVERYTHING
    if random.random() < 0.2:
        config["topic_prefix"] = "copy"
    themes = THEMES if seed % 5 == 0 else random.sample(THEMES, 4)
    history = SourceHistory(site, config, themes, hurried=seed % 3 == 0)
    history.random.seed(seed)
    return history


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=pytest.mark.slow if seed in SEEDS_OF_CI else pytest.mark.nightly)
        for seed in SEEDS
    ],
)
def test_sinks_equal_the_tables_or_the_source_says_why_not(tmp_path, seed):
    with Site(tmp_path, version_18=seed % 3 == 2) as site:
        history = history_of(site, seed)
        history.begin()
        play(history, seed, STEPS)


def test_model_imports_only_the_standard_library():
    imported = {name.partition(".")[0] for name in file_imports(Path(model.__file__))}
    assert imported and imported <= sys.stdlib_module_names
