"""The findings by which the registry says what it could not check."""

from tests.cli.in_process import QUICK_LOGINS
from tests.health import sample_checks
from tests.health.stage import proves
from tests.shipped.broker import ShippedBroker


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
