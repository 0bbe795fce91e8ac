"""Schemas and rules change at random. No masked reader sees a canary, and the owner loses no other field."""

import sys
from pathlib import Path

import pytest

from tests.architecture.source import file_imports
from tests.cli.in_process import QUICK_LOGINS
from tests.generated.canaries import model
from tests.generated.canaries.scenario import CanaryHistory
from tests.generated.canaries.site import Site
from tests.generated.driver import play_until_complete
from tests.seeds import seeds
from tests.shipped.broker import ShippedBroker

SEEDS = seeds(1)
STEPS = 80


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("canaries"), extra=QUICK_LOGINS).unharmed() as started:
        yield started


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seed", SEEDS)
def test_masks_hide_what_they_name_and_nothing_else_is_lost(broker, tmp_path, seed):
    with Site(broker, tmp_path) as site:
        history = CanaryHistory(site)
        history.begin(seed)
        play_until_complete(history, seed, STEPS)


def test_model_imports_only_the_standard_library():
    imported = {name.partition(".")[0] for name in file_imports(Path(model.__file__))}
    assert imported and imported <= sys.stdlib_module_names
