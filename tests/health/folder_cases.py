"""A folder of tiered records or of a backup that is missing or full."""

import os
import shutil

from rivven_cli.exits import Exit
from tests.cli.in_process import QUICK_LOGINS, Terminal, run_command
from tests.conformance.client import Client
from tests.features.tiered_storage.backups import FEW_PARTITIONS, ORDERS, backed_up, wait_for_backup
from tests.features.tiered_storage.tiered import QUICK, TIERED, consume, produce, segments
from tests.health.stage import proves
from tests.shipped.command import RIVVEN
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.volume import private_volume

IMPATIENT = """
from rivven.features.tiered_storage import fault_health_checks
from rivven.remote import probe
probe.AGAIN_SECONDS = 0.5
fault_health_checks.LATE_SECONDS = 10
"""


def broker_with_folder(stage, folder, **remote):
    extra = QUICK_LOGINS | backed_up({"folder": str(folder), **remote})
    return PlainLoginBroker(stage.directory / "node", settings=FEW_PARTITIONS | QUICK, extra=extra)


@proves("REMOTE_FAULT")
def tiered_records_in_a_missing_folder(stage):
    folder = stage.directory / "folder"
    run_command(["remote", "init-folder", str(folder), "--same-disk"])
    with broker_with_folder(stage, folder, backup=False) as node:
        with Client(node.connection()) as client:
            topic_id = str(client.topic_id(client.create_topic("orders", **TIERED)))
        produce(node.connection(), "orders", ORDERS)
        node.until(lambda: segments(node, topic_id)[0] > 0)
        assert node.stop() == 0
        unmounted = folder.rename(stage.directory / "unmounted")
        node.start()
        [finding] = stage.see(node)
        assert "no_folder" in finding.text and finding.remedy.startswith("mount")
        Terminal(node)("doctor", Exit.STORAGE)
        assert not Terminal(node).json("cluster status --wait")["healthy"]

        unmounted.rename(folder)
        stage.see_gone(node)
        assert consume(node.connection(), "orders") == {0: list(enumerate(ORDERS))}


@proves("REMOTE_FAULT", "BACKUP_OVERDUE")
def full_folder_that_still_takes_heartbeats_and_probes(stage):
    with private_volume(stage.directory / "volume") as volume:
        volume.run_inside(RIVVEN, "remote", "init-folder", volume.beneath)
        node = broker_with_folder(stage, volume.path, backup=True, backup_interval=0.5)
        with node.patch(IMPATIENT, after_imports=True):
            with Client(node.connection()) as client:
                client.create_topic("orders")
            wait_for_backup(node)
            # The last MiB lies within the reserve, which uploads of records leave free.
            ballast = volume.content / ".ballast"
            ballast.write_bytes(bytes(shutil.disk_usage(volume.content).free - (1 << 20)))
            produce(node.connection(), "orders", [os.urandom(50_000)])
            assert "folder_full" in str(stage.see(node))
            assert "folder_full has ended" not in node.logged()
            ballast.unlink()
            stage.see_gone(node)
            assert node.logs("folder_full has ended")
