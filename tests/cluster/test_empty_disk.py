"""A service manager starts a node on a new disk, before the operator has told it where to join."""

import pytest

from rivven.core.start_failures import ExitCode
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_refused_start_on_an_empty_disk_leaves_no_files_and_the_node_can_still_join(tmp_path):
    cluster = ShippedCluster(tmp_path, 2)
    node, join = cluster[2], cluster.sections[2]["join"]
    cluster.change(2, join=[])
    node.change(processes={"port_step": 10})
    for options in ([], ["--processes", "2"]):
        node.data.mkdir(mode=0o700, exist_ok=True)
        done = execute([RIVVEN, "server", "--config", node.config_path, *options])
        assert done.returncode == ExitCode.NO_CREDENTIALS, done.stderr
        assert done.stderr.index("rivven cluster join") < done.stderr.index("rivven server init")
        assert not list(node.data.iterdir())
    cluster.change(2, join=join)
    with cluster:
        assert node.ready["cluster_id"] == cluster[1].ready["cluster_id"]
