"""Access changes at random on three nodes, with a directory that locks accounts and has mixed-case names."""

import sys
from pathlib import Path

import pytest

from tests.architecture.source import file_imports
from tests.generated.access import cluster_model
from tests.generated.access.cluster_scenario import cluster_scenario
from tests.generated.driver import play_until_complete
from tests.seeds import seeds

SEEDS = seeds(1)
STEPS = 30


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.timeout(840)
@pytest.mark.parametrize("seed", SEEDS)
def test_logins_binds_and_rights_on_three_nodes_agree_with_the_model(tmp_path, seed):
    with cluster_scenario(tmp_path) as scenario:
        play_until_complete(scenario, seed, STEPS)


def test_model_imports_only_the_standard_library():
    imported = {name.partition(".")[0] for name in file_imports(Path(cluster_model.__file__))}
    assert imported and imported <= sys.stdlib_module_names
