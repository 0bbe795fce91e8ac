"""A folder of tiered records or of a backup that is missing or full."""

import os

from rivven_cli.exits import Exit
from tests.cli.in_process import QUICK_LOGINS, Terminal, run_command
from tests.conformance.client import Client
from tests.features.tiered_storage.backups import FEW_PARTITIONS, ORDERS, backed_up, wait_for_backup
from tests.features.tiered_storage.tiered import QUICK, TIERED, consume, produce, segments
from tests.health.stage import proves
from tests.shipped.plain_logins import PlainLoginBroker

FULL_AT_WILL = """
import os
from rivven.remote import probe
from rivven.remote.folder.files import OsFolderFiles, Space
from rivven_shared import backup_findings
OsFolderFiles.space = lambda files: Space(0 if os.path.exists("full") else 1 << 40, 1 << 40)
probe.AGAIN_SECONDS = 0.5
backup_findings.LATE_SECONDS = 3
"""
"""Only small objects fit into the folder while the broker's directory has the file `full`."""


def broker_with_folder(stage, **remote):
    folder = stage.directory / "folder"
    run_command(["remote", "init-folder", str(folder), "--same-disk"])
    extra = QUICK_LOGINS | backed_up({"folder": str(folder), **remote})
    return PlainLoginBroker(stage.directory / "node", settings=FEW_PARTITIONS | QUICK, extra=extra)


@proves("REMOTE_FAULT")
def tiered_records_in_a_missing_folder(stage):
    with broker_with_folder(stage, backup=False) as node:
        with Client(node.connection()) as client:
            topic_id = str(client.topic_id(client.create_topic("orders", **TIERED)))
        produce(node.connection(), "orders", ORDERS)
        node.until(lambda: segments(node, topic_id)[0] > 0)
        assert node.stop() == 0
        unmounted = (stage.directory / "folder").rename(stage.directory / "unmounted")
        node.start()
        [finding] = stage.see(node)
        assert "no_folder" in finding.text and finding.remedy.startswith("mount")
        Terminal(node)("doctor", Exit.STORAGE)
        assert not Terminal(node).json("cluster status --wait")["healthy"]

        unmounted.rename(stage.directory / "folder")
        stage.see_gone(node)
        assert consume(node.connection(), "orders") == {0: list(enumerate(ORDERS))}


@proves("REMOTE_FAULT", "BACKUP_OVERDUE")
def full_folder_that_still_takes_heartbeats_and_probes(stage):
    with broker_with_folder(stage, backup=True, backup_interval=0.5).patch(FULL_AT_WILL) as node:
        with Client(node.connection()) as client:
            client.create_topic("orders")
        wait_for_backup(node)
        (full := node.directory / "full").touch()
        produce(node.connection(), "orders", [os.urandom(50_000)])
        assert "folder_full" in str(stage.see(node))
        assert "folder_full has ended" not in node.logged()
        full.unlink()
        stage.see_gone(node)
        assert node.logs("folder_full has ended")
