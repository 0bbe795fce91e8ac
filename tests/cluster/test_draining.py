"""Drains that meet running moves, and a rejected node, typed at real nodes."""

import re

import pytest

from tests.cluster.machines import JOIN, SERVE, Site, until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(300)]


@pytest.fixture
def site(tmp_path):
    with Site(tmp_path) as site:
        yield site


def replicas(site, topic):
    return [row["replicas"] for row in site.json(f"rivven topic describe {topic}")["partitions"]]


def test_drain_is_undone_and_the_dead_target_of_a_rebalance_is_drained(site):
    site.found()
    site.types(f"{JOIN} # on 4\nrivven cluster status --wait --nodes 4")
    site.types("rivven cluster drain 4\nrivven topic create large --partitions 4")
    site.types("rivven cluster drain 4 --undo")
    for number in range(24):  # At one byte a second, a move copies one of these batches and then waits.
        site.types(f"rivven produce large --partition {number % 4} {'x' * 2000}")
    before = replicas(site, "large")

    for _ in range(2):
        site.types("rivven cluster drain 3 --throttle 1 --no-wait")
        until(lambda: all(4 in each for each in replicas(site, "large")))
        assert "would keep" in site.types("rivven cluster drain 3 --undo --dry-run")
        assert "other moves" not in site.types("rivven cluster drain 3 --undo")
        site.types("rivven cluster status --wait --within 60s")
        assert replicas(site, "large") == before

    site.types("rivven cluster rebalance --yes --throttle 1 --within 3s", code=15)
    assert "still under way" in site.types("rivven cluster rebalance --dry-run")
    site.lose(4)
    site.types("rivven cluster drain 4 --no-wait")
    until(lambda: all(sorted(each) == [1, 2, 3] for each in replicas(site, "large")))
    # A small partition may have reached node 4 before an undo. If the rebalance then gave it another new
    # replica, that copy goes on at the rebalance's rate.
    site.types("rivven cluster drain 4 --throttle 1MiB --within 60s\nrivven cluster remove 4 --yes")
    site.types("rivven cluster status --wait")
    site.check_records()


def test_slow_drain_of_a_dead_node_names_the_throttled_copies(site):
    site.found()
    site.types(f"{JOIN} # on 4\nrivven cluster status --wait --nodes 4")
    site.types("rivven topic create large --partitions 4")
    for number in range(24):
        site.types(f"rivven produce large --partition {number % 4} {'x' * 2000}")
    site.lose(4)
    timed_out = site.types("rivven cluster drain 4 --throttle 1 --within 10s", code=15)
    assert "still being copied" in timed_out and "--throttle" in timed_out
    assert "node 4 is down" not in timed_out
    assert "node 4 is empty" in site.types("rivven cluster drain 4 --throttle 0 --within 60s")
    site.check_records()


def test_rejected_node_ends_and_can_still_be_admitted_by_its_key(site):
    site.configure("enrolment: approve")
    site.types(SERVE)
    key = re.search("[0-9a-f]{64}", site.types(f"{JOIN} # on 2"))[0]
    site.types("rivven cluster remove 2 --yes")
    assert site.processes[2].wait(60) == 17
    assert "has rejected node 2" in site.machines[2].tail()
    assert list(site.nodes("state")) == [1]
    site.types(f"rivven cluster admit 2 --fingerprint {key}\n{JOIN} # on 2")
    site.types("rivven cluster status --wait --nodes 2")
