"""What `rivven cluster shrink` leaves behind when replicas cannot move."""

from types import SimpleNamespace

import pytest

from rivven_cli.cluster.racks import warn_of_lost_racks
from rivven_cli.cluster.shrink import _take_next_step
from rivven_cli.exits import CommandFailed


def test_refused_cluster_shrink_cancels_only_the_drains_that_it_started():
    nodes = {number: {"id": number, "draining": number == 4, "copies": 1, "stranded": 1} for number in (4, 5)}
    admin = SimpleNamespace(post=lambda path, body: nodes[int(path.split("/")[-2])].update(body))
    step = (
        SimpleNamespace(admin=admin),
        {"stranded": {"count": 1, "names": ["a-0"]}},
        [*nodes.values()],
        set(),
    )
    _take_next_step(*step)
    assert [node["draining"] for node in nodes.values()] == [True, True]
    with pytest.raises(CommandFailed, match="no node to go to"):
        _take_next_step(*step)
    assert [node["draining"] for node in nodes.values()] == [True, False]


@pytest.mark.parametrize(("racks", "warns"), [("aabc", True), ("abcc", False), ("abcd", False), ("", False)])
def test_drain_of_the_last_node_of_a_rack_warns_if_too_few_racks_remain(capsys, racks, warns):
    nodes = [
        {"id": number, "version": "1", "draining": False, "rack": rack}
        for number, rack in enumerate(racks or [None] * 4, 1)
    ]
    warn_of_lost_racks({"nodes": nodes}, {4})
    assert ("no node stays in rack c" in capsys.readouterr().err) is warns
