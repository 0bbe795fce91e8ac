"""The runs of `tests/durability/transacting.py` on three nodes, of which one, two or all are killed.

Each seed gives one kill with encryption at rest and one without.
"""

import pytest

from tests.cluster.workload import three_racks
from tests.durability.transacting import RUNS_PER_KILL, SETTINGS, run_together
from tests.seeds import seeds

pytestmark = [pytest.mark.cluster, pytest.mark.durability, pytest.mark.slow]

SEEDS = seeds(1)


@pytest.mark.parametrize("sealed", [True, False], ids=["sealed", "plain"])
@pytest.mark.nightly_variants
@pytest.mark.timeout(180 + 120 * len(SEEDS))
def test_node_kills_in_a_cluster_keep_transactions_exactly_once(tmp_path, sealed):
    with three_racks(tmp_path, settings=SETTINGS, storage={"encryption": {"enabled": sealed}}) as cluster:
        for kill in SEEDS:
            run_together(
                (2 * kill + sealed) * RUNS_PER_KILL, list(cluster.nodes.values()), cluster.create_topic
            )
            cluster.wait_whole()
