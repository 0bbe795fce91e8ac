"""What `rivven cluster shrink` leaves behind when replicas cannot move."""

from types import SimpleNamespace

import pytest

from rivven_cli.cluster.shrink import _go_on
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
    _go_on(*step)
    assert [node["draining"] for node in nodes.values()] == [True, True]
    with pytest.raises(CommandFailed, match="no node to go to"):
        _go_on(*step)
    assert [node["draining"] for node in nodes.values()] == [True, False]
