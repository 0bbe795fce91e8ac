"""Compaction that does not keep up."""

from tests.cli.in_process import QUICK_LOGINS
from tests.conformance.client import Client
from tests.health.stage import proves
from tests.shipped.plain_logins import PlainLoginBroker

SLOW_WHILE_THE_FILE_EXISTS = """
import asyncio, os
from rivven.app import compaction_health_checks
from rivven.log.compaction.compactor import Compactor

async def slowly(*arguments, map_keys=Compactor._map_keys):
    while os.path.exists("slow"):
        await asyncio.sleep(0.05)
    return await map_keys(*arguments)

Compactor._map_keys = slowly
compaction_health_checks.BEHIND_SECONDS = 0.1
"""


@proves("COMPACTION_BEHIND")
def writers_that_outrun_compaction(stage):
    broker = PlainLoginBroker(stage.directory, settings={"log.cleaner.backoff.ms": 50}, extra=QUICK_LOGINS)
    with broker.patch(SLOW_WHILE_THE_FILE_EXISTS).unharmed(), Client(broker.connection()) as client:
        (stage.directory / "slow").touch()
        topic = client.create_topic(cleanup_policy="compact", segment_bytes=str(1 << 20))
        for _ in range(2):
            client.produced(topic, bytes(600_000))
        [finding] = stage.see(broker)
        assert finding.subject == "compaction of node 1" and not finding.unhealthy
        client.produced(topic, bytes(600_000))
        broker.until(lambda: broker.metric("rivven_uncompacted_bytes") > 1_200_000)
        (stage.directory / "slow").unlink()
        stage.see_gone(broker)
        broker.until(lambda: broker.metric("rivven_uncompacted_bytes") == 0)
