"""A disk whose syncs limit the node."""

from rivven_client.admin import rest
from tests.cli.in_process import QUICK_LOGINS
from tests.conformance.client import Client
from tests.health.stage import proves
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import api_of

# No sync reaches the host's disk, which may be slow itself.
SLOW_WHILE_THE_FILE_EXISTS = """
import os, time
from rivven.log.files import OsFiles

def sync(*arguments):
    if os.path.exists("slow"):
        time.sleep(0.25)
    return True

os.fsync = os.fdatasync = OsFiles.sync_all = sync
"""


@proves("DISK_IS_LIMIT", "DISK_KEEPS_UP")
def disk_that_limits_the_node(stage):
    broker = PlainLoginBroker(stage.directory, extra=QUICK_LOGINS).patch(SLOW_WHILE_THE_FILE_EXISTS)

    def is_limit_after_a_write():
        client.produced(topic, b"record")
        return rest.cluster_status(api)["syncs"]["disk_is_limit"]

    with broker.unharmed(), Client(broker.connection()) as client:
        topic, api = client.create_topic(), api_of(broker)
        (stage.directory / "slow").touch()
        broker.until(is_limit_after_a_write)
        [finding] = stage.see(broker, "DISK_IS_LIMIT")
        assert finding.subject == "syncs of node 1" and not finding.unhealthy
        (stage.directory / "slow").unlink()
        broker.until(lambda: not is_limit_after_a_write())
        stage.see_gone(broker, "DISK_IS_LIMIT")
        stage.see(broker, "DISK_KEEPS_UP")
