"""One node's clock leaps about under librdkafka, aiokafka and a consumer group. A seed chooses how."""

import random

import pytest

from tests.cluster.workload import Workload, three_racks
from tests.seeds import seeds
from tests.shipped.clocks import DAY, HOUR, OFTEN, WallClock

pytestmark = [pytest.mark.cluster, pytest.mark.durability, pytest.mark.nightly]

SEEDS = seeds(1)
OFFSETS = (-400 * DAY, -8 * DAY, -2 * HOUR, -45, 0, 45, 2 * HOUR, 8 * DAY, 400 * DAY)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_cluster_loses_no_record_while_one_clock_jumps_at_random(tmp_path, seed):
    chance = random.Random(seed)
    cluster = three_racks(tmp_path, settings=OFTEN)
    clocks = {node_id: WallClock(node) for node_id, node in cluster.nodes.items()}
    with cluster, Workload(cluster, seed=seed) as load:
        wrong = chance.choice(list(cluster.nodes))
        for offset in chance.sample(OFFSETS, 6):
            print(f"node {wrong} is {offset} s ahead after {load.ledger.acknowledged} records")
            load.burst()
            clocks[wrong].set(offset)
            cluster.until(
                lambda offset=offset: abs(cluster[wrong].metric("rivven_clock_skew_seconds") - offset) < 20,
                "the skew",
            )
            load.wait_for_producers()
            if chance.random() < 0.4:  # For a moment only one right clock is left.
                other = chance.choice([node for node in cluster.nodes if node != wrong])
                cluster[other].kill()
                load.wait_for_producers()
                cluster.start()
            load.check()
