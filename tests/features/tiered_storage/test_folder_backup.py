"""A real broker that backs up to a folder, is restored from it, and moves to a bucket."""

from __future__ import annotations

import os
import stat

import pytest

from rivven_cli.exits import Exit
from tests.cli.in_process import run_command
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    ORDERS,
    Site,
    backed_up,
    lose_disks,
    offline,
    refused,
    restore,
    status,
    wait_for_backup,
)
from tests.features.tiered_storage.tiered import consume, produce
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(tmp_path):
    run_command(["remote", "init-folder", str(tmp_path / "volume"), "--same-disk"])
    return tmp_path / "volume"


def into(folder):
    return backed_up({"folder": str(folder), "backup": True, "backup_interval": 1})


def test_lost_broker_is_restored_from_its_folder(tmp_path, folder):
    with ShippedBroker(tmp_path / "node", settings=FEW_PARTITIONS, extra=into(folder)) as node:
        site = Site(node)
        assert wait_for_backup(node)["faults"] == []
        assert "still being written" in refused(restore(node, "--data-dir", tmp_path / "second"), 17)
        assert node.stop() == 0
        keyring = lose_disks(node, tmp_path / "keyring")

        assert offline(node, "remote", "status").facts["complete_ms"]
        assert restore(node, "--keyring", keyring).facts["restored"]
        node.start()
        site.assert_restored()
        assert wait_for_backup(node)["faults"] == []
    modes = {stat.S_IMODE(path.lstat().st_mode) for path in (folder, *folder.rglob("*"))}
    assert modes == {0o600, 0o700}


@pytest.mark.interop
def test_broker_goes_on_in_the_bucket_after_an_import(tmp_path, folder, seaweed):
    remote = seaweed.settings(backup=True, backup_interval=1)
    with ShippedBroker(tmp_path / "node", settings=FEW_PARTITIONS, extra=into(folder)) as node:
        with admin_of(node) as admin:
            admin.create_topic("orders", partitions=1)
        produce(node.connection(), "orders", ORDERS)
        wait_for_backup(node)
        assert node.stop() == 0
        # After a restore, the records are only in the folder.
        assert restore(node, "--keyring", lose_disks(node, tmp_path / "keyring")).facts["restored"]
        node.start()
        wait_for_backup(node)

        assert "names no bucket" in refused(offline(node, "remote", "import-folder", folder), Exit.CONFIG)
        node.change(**backed_up(remote))
        assert "stop the broker" in refused(offline(node, "remote", "import-folder", folder), Exit.CLUSTER)
        assert node.stop() == 0
        done = offline(node, "remote", "import-folder", folder)
        assert done.facts and done.facts["objects"] and "later erasures do not reach" in done.stderr
        assert offline(node, "remote", "import-folder", folder).facts == done.facts

        node.start()
        produce(node.connection(), "orders", [b"in the bucket"])
        assert wait_for_backup(node)["faults"] == []
        assert offline(node, "remote", "import-folder", folder).facts["in_use"]
        os.rename(folder, tmp_path / "deleted")
        everything = {0: list(enumerate([*ORDERS, b"in the bucket"]))}
        assert consume(node.connection(), "orders") == everything

        assert node.stop() == 0
        assert restore(node, "--keyring", lose_disks(node, tmp_path / "keyring")).facts["restored"]
        node.start()
        assert consume(node.connection(), "orders") == everything
        assert status(node)["generation"] == 2
