"""A node whose restore has left records in the backup, as every restore of 0.8.0 did."""

from tests.cli.in_process import QUICK_LOGINS, run_command
from tests.conformance.client import Client
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    backed_up,
    lose_disks,
    restore,
    wait_for_backup,
)
from tests.health.stage import findings_of, proves
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.registry import user_with


@proves("RECORDS_ONLY_IN_BACKUP")
def restore_without_download(stage):
    stage.directory.mkdir(exist_ok=True)
    folder = str(stage.directory / "volume")
    run_command(["remote", "init-folder", folder, "--same-disk"])
    extra = QUICK_LOGINS | backed_up({"folder": folder, "backup": True, "backup_interval": 0.5})

    def restore_with(*options):
        wait_for_backup(node)
        assert node.stop() == 0
        done = restore(node, "--keyring", lose_disks(node, stage.directory / "keyring"), *options)
        assert done.returncode == 0, done.stderr
        node.start()

    with PlainLoginBroker(stage.directory / "node", settings=FEW_PARTITIONS, extra=extra) as node:
        with Client(node.connection()) as client:
            client.produced(client.create_topic("orders"), b"order")
        restore_with("--no-download")
        [finding] = stage.see(node)
        assert "orders" in finding.text and not finding.unhealthy
        texts = {
            each.code: each.text for each in findings_of(node, user_with(node, {"cluster": ["describe"]}))
        }
        assert "orders" not in texts["RECORDS_ONLY_IN_BACKUP"]
        restore_with()
        stage.see_gone(node)
