"""The checker of the fault tests notices what is planted in a single copy."""

from __future__ import annotations

import pytest

from tests.cluster.workload import Workload, check_copies, three_racks
from tests.durability.ledger import Ledger

SOUND = list(enumerate([b"p:0", b"p:1", b"p:2", b"p:4"]))


@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize(
    ("rows", "complaint"),
    [
        (SOUND[:1], "node {}: 1 records acknowledged are gone"),
        ([*SOUND[:2], (2, b"p:3")], "node {}: 1 records read by a consumer are gone"),
        ([*SOUND, (4, b"p:4")], "node {}: .* twice"),
        ([*SOUND, (4, b"p:3")], "node {}: .* out of order"),
        ([*SOUND, (4, b"q:0")], "node {}: .* nobody sent"),
        ([*SOUND[:3], (4, b"p:4")], "node {}: .* gap"),
        ([*SOUND[:3], (3, b"p:3")], "nodes .*{}.* differ"),
    ],
)
def test_fault_test_checker_detects_a_fault_planted_in_one_replica(node, rows, complaint):
    ledger, copies = Ledger(), {key: {0: SOUND} for key in (1, 2, 3)}
    for number in range(5):
        ledger.sent(0, b"p:%d" % number)
    ledger.acknowledge(0, *SOUND[0])
    ledger.acknowledge(0, *SOUND[1])
    ledger.observe(0, *SOUND[2])
    check_copies(ledger, copies)
    with pytest.raises(AssertionError, match=complaint.format(node)):
        check_copies(ledger, copies | {node: {0: rows}})


@pytest.mark.cluster
@pytest.mark.nightly
def test_fault_test_checker_detects_the_loss_from_an_unclean_election(tmp_path):
    careless = {"min.insync.replicas": 1, "unclean.leader.election.enable": True}
    with three_racks(tmp_path, settings=careless) as cluster, Workload(cluster, replicas=[(2, 3)]) as load:
        cluster[3].kill()
        load.wait_served([2])
        cluster[2].kill()
        cluster.start(3)
        with pytest.raises(AssertionError, match=r"0@0 was promised to .* and to"):
            load.check()
