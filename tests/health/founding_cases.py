"""The finding of a node that has lost its disk, and has founded a second cluster."""

import shutil

from rivven_cli.exits import Exit
from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.health.stage import proves
from tests.shipped.cluster import ShippedCluster


@proves("CALLED_BY_OTHER_CLUSTER", cluster=True)
def second_cluster(stage):
    with ShippedCluster(stage.directory, extra=QUICK_LOGINS) as cluster:
        first, admin, cluster_id = cluster[1], cluster[1].admin, cluster[1].ready["cluster_id"]
        first.kill()
        shutil.rmtree(first.data)
        record = stage.directory / "cluster-id"  # The whole machine is new, so there is none yet.
        first.change(node={"cluster_id_file": str(record)})
        first.init()
        first.start()
        [finding] = stage.see(first)
        assert cluster_id in finding.text and finding.nodes == (1,)
        assert not Terminal(first).json("cluster status")["healthy"]
        Terminal(first)("doctor", Exit.CLUSTER)

        first.kill()
        first.data.rename(stage.directory / "second-cluster")
        assert "node.cluster_id_file" in finding.remedy
        record.unlink()
        first.admin = admin
        cluster.change(1, join=[cluster.sections[key]["listener"]["bind"] for key in (2, 3)])
        cluster.until(lambda: 1 not in {each.node_id for each in cluster.metadata(2).brokers})
        Terminal(cluster[2])("cluster replace 1 --yes")
        cluster.start(1)
        assert first.ready["cluster_id"] == cluster_id
        stage.see_gone(first)
