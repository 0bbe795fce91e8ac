"""The findings by which the registry says what it could not check."""

from tests.cli.in_process import QUICK_LOGINS
from tests.health import sample_checks
from tests.health.stage import findings_of, proves
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.earlier import SEVENTH_RELEASE, program_of


@proves("CHECK_FAILED")
def failing_check(stage):
    """No check of the broker is known to fail, so this broker gets one more."""
    broker = ShippedBroker(stage.directory, extra=QUICK_LOGINS).patch(sample_checks.PATCH)
    with broker.unharmed():
        (stage.directory / "broken").touch()
        [finding] = stage.see(broker)
        assert finding.unhealthy
        (stage.directory / "broken").unlink()
        stage.see_gone(broker)


@proves("NODE_NOT_CHECKED", cluster=True)
def node_without_own_checks(stage):
    cluster = stage.cluster
    stopped = max(cluster.nodes.keys() - {cluster.quorum().leader_id})
    assert cluster[stopped].stop() == 0
    [finding] = stage.see(cluster)
    assert (finding.nodes, finding.unhealthy) == ((stopped,), True)
    cluster.start(stopped)
    cluster.wait_whole()
    stage.see_gone(cluster)


@proves("NODE_TOO_OLD", cluster=True)
def node_of_0_7_0(stage):
    cluster = ShippedCluster(stage.directory, 2, extra=QUICK_LOGINS)
    cluster[2].program = program_of(SEVENTH_RELEASE, stage.directory)
    with cluster:
        [finding] = stage.see(cluster[1])
        assert (finding.nodes, finding.unhealthy) == ((2,), False)
        cluster.until(lambda: not any(each.unhealthy for each in findings_of(cluster[1])), "health")
        assert cluster[2].stop() == 0
        cluster[2].program = RIVVEN
        cluster.start(2)
        cluster.wait_whole()
        stage.see_gone(cluster[1])
