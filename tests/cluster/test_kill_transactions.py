"""The runs of `tests/durability/transacting.py` on three nodes, of which one, two or all are killed.

`RIVVEN_CLUSTER_ROUNDS` sets the number of kills, half of them with encryption at rest.
"""

import os

import pytest

from tests.cluster.workload import three_racks
from tests.durability.transacting import RUNS_PER_KILL, SETTINGS, run_together

pytestmark = [pytest.mark.cluster, pytest.mark.durability, pytest.mark.slow]

KILLS = int(os.environ.get("RIVVEN_CLUSTER_ROUNDS", "4")) // 2


@pytest.mark.parametrize("sealed", [True, False], ids=["sealed", "plain"])
@pytest.mark.nightly_variants
@pytest.mark.timeout(120 * KILLS)
def test_transactions_under_kills(tmp_path, sealed):
    with three_racks(tmp_path, settings=SETTINGS, storage={"encryption": {"enabled": sealed}}) as cluster:
        for kill in range(KILLS):
            run_together(
                (2 * kill + sealed) * RUNS_PER_KILL, list(cluster.nodes.values()), cluster.create_topic
            )
            cluster.wait_whole()
