"""A real broker that backs up to a folder, is restored from it, and moves to a bucket."""

from __future__ import annotations

import os
import stat
import subprocess
import sys

import pytest
import yaml

from rivven_cli.exits import Exit
from tests.architecture.source import ROOT
from tests.cli.in_process import run_command
from tests.cluster.processes import PARTITIONS, Machine
from tests.dev.runbook import blocks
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
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, rivven_as

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(tmp_path):
    run_command(["remote", "init-folder", str(tmp_path / "volume"), "--same-disk"])
    return tmp_path / "volume"


def into(folder):
    """The keys that the manual shows."""
    *_, (_, text) = blocks(ROOT / "docs/operate/backup.md", "Back up to a folder")
    keys = yaml.safe_load(text)
    keys["storage"]["remote"] |= {"folder": str(folder), "backup_interval": 1}
    return keys


def test_neither_implementation_is_imported_before_it_is_opened_and_a_folder_needs_no_boto3():
    def imported_with(*modules):
        code = f"import sys, {', '.join(modules)}; print(*sys.modules)"
        return set(subprocess.check_output([sys.executable, "-c", code], text=True).split())

    users = ("rivven.features.tiered_storage.runtime", "rivven.features.tiered_storage.backup.restore")
    assert not {"rivven.remote.folder", "rivven.remote.s3"} & imported_with(*users)
    own = imported_with("rivven.remote.folder.bucket", "rivven.remote.folder.worker")
    assert not {"rivven.remote.s3", "boto3", "botocore"} & own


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
        # After this restore, the records are only in the folder.
        assert restore(node, "--no-download", "--keyring", lose_disks(node, tmp_path / "keyring")).facts[
            "restored"
        ]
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


@pytest.mark.cluster
@pytest.mark.skipif(sys.platform != "linux", reason="looks at processes in /proc")
def test_processes_of_one_machine_share_a_folder(tmp_path, folder):
    node = ShippedBroker(tmp_path / "node", settings=FEW_PARTITIONS, extra=into(folder))
    machine = Machine(node)
    with machine.with_count(2):
        machine.create()
        node.until(lambda: {row.leader for row in machine.rows()} == {1, 1001})
        for index in range(PARTITIONS):
            produce(node.connection(), "orders", ORDERS, index)
        found = wait_for_backup(node)
        assert {store["node"] for store in found["key_stores"]} == {1, 1001}
        assert (found["faults"], found["backup_folder"]) == ([], str(folder))
        assert rivven_as(node, None, "remote", "verify").returncode == 0


@pytest.mark.cluster
@pytest.mark.parametrize("with_folder", [1, 2])
def test_second_machine_is_refused_at_its_join(tmp_path, folder, with_folder):
    def storage(node_id):
        return {"storage": {"remote": {"folder": str(folder)}}} if node_id == with_folder else {}

    with ShippedCluster(tmp_path / "cluster", 1, extra=storage) as cluster:
        second = cluster.add(2)
        second.spawn()
        assert second.wait(60) == Exit.CLUSTER
        assert f"node {with_folder} has storage.remote.folder" in second.logged()
        assert "use storage.remote.bucket" in second.logged()
        cluster[1].restart()
        assert cluster.create_topic(factor=1)


def test_folder_lies_in_no_region_until_the_configuration_names_one(tmp_path, folder):
    residency = {"region": "eu-central-1", "data_residency": {}}
    node = ShippedBroker(tmp_path / "node", extra=into(folder) | {"cluster": residency})
    node.make_first_credential()
    node.spawn()
    assert node.wait(60) == Exit.CONFIG
    assert "the folder lies in no known region" in node.logged()
    node.change(storage={"remote": {"folder": str(folder), "region": "eu-central-1"}})
    with node:
        assert status(node)["backup_folder"] == str(folder)
