"""What an operator does with a backup folder, and what happens to its volume, without the extra `aws`."""

import json
import os
import shutil
import subprocess
import sys
import time

import pytest

from rivven_cli.exits import Exit
from rivven_client.admin.http import path
from tests.cluster.processes import Machine
from tests.features.erasure.restoring import certificate_after
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    ORDERS,
    Site,
    backed_up,
    flipped,
    key_store,
    lose_disks,
    offline,
    refused,
    restore,
    status,
    topic_id,
    wait_for_backup,
)
from tests.features.tiered_storage.rehearsals import Rehearsal
from tests.features.tiered_storage.tiered import consume, produce
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute
from tests.shipped.erasures import NO_WAIT, let_erase
from tests.shipped.tenants import admin_of, api_of, rivven_as
from tests.shipped.volume import private_volume

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

ANN = b"ann-the-customer"


@pytest.fixture(autouse=True)
def without_boto3(tmp_path_factory, monkeypatch):
    """It holds for every process that the test starts, and for their workers."""
    directory = tmp_path_factory.mktemp("without-boto3")
    (directory / "sitecustomize.py").write_text("import sys\nsys.modules.update(boto3=None, botocore=None)")
    monkeypatch.setenv("PYTHONPATH", str(directory), prepend=os.pathsep)
    assert subprocess.run([sys.executable, "-c", "import boto3"], capture_output=True, check=False).returncode


@pytest.fixture
def folder(tmp_path):
    execute([RIVVEN, "remote", "init-folder", tmp_path / "folder", "--same-disk"], check=True)
    return tmp_path / "folder"


@pytest.fixture
def volume(tmp_path):
    with private_volume(tmp_path / "volume") as mounted:
        assert execute([RIVVEN, "remote", "init-folder", mounted.path]).returncode
        assert not any(mounted.beneath.iterdir())
        mounted.run_inside(RIVVEN, "remote", "init-folder", mounted.beneath)
        yield mounted


def into(folder, **more):
    return backed_up({"folder": str(folder), "backup": True, "backup_interval": 1, **more})


def broker_with(folder, directory, settings=None, **more):
    settings = FEW_PARTITIONS | (settings or {})
    return ShippedBroker(directory / "node", settings=settings, extra=into(folder, **more))


def create(node, name, values, key=None, **settings):
    with admin_of(node) as admin:
        dotted = {setting.replace("_", "."): value for setting, value in settings.items()}
        admin.create_topic(name, partitions=1, settings=dotted)
    produce(node.connection(), name, values, key=key)


def values_of(node, topic):
    return [value for _, value in consume(node.connection(), topic)[0]]


def files_in(folder):
    """All files, also those that are no objects."""
    return {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def restore_after_loss(node, *options):
    assert node.stop() == 0
    done = restore(node, "--keyring", lose_disks(node, node.directory / "saved-keyring"), *options)
    assert done.returncode == 0, done.stderr
    node.start()


def test_backup_is_watched_verified_rehearsed_and_restored(folder, tmp_path):
    with broker_with(folder, tmp_path).unharmed() as node:
        site = Site(node)
        wait_for_backup(node)
        assert json.loads(rivven_as(node, None, "remote", "status", "-o", "json").stdout)["complete_ms"]
        assert rivven_as(node, None, "remote", "verify").returncode == 0
        [piece, *_] = sorted(folder.glob(f"{topic_id(node, 'orders')}/0/0*"))
        assert not any(ORDERS[0] in content for content in files_in(folder).values())

        rehearsal = Rehearsal(node, tmp_path / "rehearsal")
        assert rehearsal.make()["complete_ms"]
        assert node.stop() == 0
        before = files_in(folder)
        with rehearsal.unharmed():
            produce(rehearsal.connection(), "orders", [b"a test"])
            assert values_of(rehearsal, "orders") == [*ORDERS, b"a test"]
            with admin_of(rehearsal) as admin:
                admin.delete_topic("orders")
        assert files_in(folder) == before

        node.start()
        restore_after_loss(node, "--no-download")
        site.assert_restored()

        # No disk has these records any more, so nothing repairs the piece.
        piece.write_bytes(flipped(before[piece], len(before[piece]) // 2))
        verified = rivven_as(node, None, "remote", "verify")
        assert verified.returncode == Exit.STORAGE
        assert piece.name in verified.stdout + verified.stderr


def test_erasure_and_shredding_leave_nothing_readable(folder, tmp_path):
    with broker_with(folder, tmp_path, NO_WAIT).unharmed() as node, admin_of(node) as admin:
        let_erase(api_of(node), node.admin.user)
        # Only without encryption can the test see a record in the folder.
        create(node, "members", [b"tea"], ANN, erasure_enable="true", encryption_enabled="false")
        produce(node.connection(), "members", [b"coffee"], key=b"bob")
        create(node, "patients", ORDERS)
        patients = topic_id(node, "patients")
        wait_for_backup(node)
        assert any(ANN in content for content in files_in(folder).values())
        assert node.stop() == 0
        older = shutil.copytree(folder, tmp_path / "older-copy")
        node.start()

        erased = rivven_as(node, None, "erase", "members", "--key", ANN.decode(), "--yes", "-o", "json")
        [order] = json.loads(erased.stdout)["orders"]
        assert json.loads(certificate_after(admin, order))["bucket"] == "checked"
        assert api_of(node).post(path("keys", "shred"), {"topic": "patients"})["state"] == "complete"
        node.until(lambda: not (folder / patients).exists())
        wait_for_backup(node)
        assert node.stop() == 0
        assert not any(ANN in content for content in files_in(folder).values())

        keyring = lose_disks(node, tmp_path / "keyring")
        node.change(**into(older))
        assert "KEKs are missing" in refused(restore(node, "--keyring", keyring, "--dry-run"), Exit.KEYS)
        node.change(**into(folder))
        assert restore(node, "--keyring", keyring).facts["restored"]
        node.start()
        assert "patients" not in {topic.name for topic in admin.topics()}
        assert values_of(node, "members") == [b"coffee"]


def test_deletion_is_undone_after_a_restore_and_a_purge_empties_the_folder(folder, tmp_path):
    node = broker_with(folder, tmp_path, {"delete.topic.grace.ms": 86_400_000})
    with node.unharmed():
        for name in ("orders", "drafts"):
            create(node, name, ORDERS)
        drafts = folder / topic_id(node, "drafts")
        wait_for_backup(node)
        with admin_of(node) as admin:
            admin.delete_topic("orders")
            admin.delete_topic("drafts")
        wait_for_backup(node)
        restore_after_loss(node)
        assert drafts.exists()
        with admin_of(node) as admin:
            admin.restore_topic("orders")
            admin.purge_topic("drafts")
        assert values_of(node, "orders") == ORDERS
        node.until(lambda: not drafts.exists())


@pytest.mark.parametrize(
    ("trouble", "reason"), [("unmounted", "no_folder"), ("full", "folder_full"), ("hung", "unreachable")]
)
def test_broker_outlasts_trouble_with_the_volume_and_the_backup_catches_up(volume, tmp_path, trouble, reason):
    def names_the_fault():
        return node.metric(f'rivven_remote_faults{{reason="{reason}"') > 0

    with broker_with(volume.path, tmp_path, timeout_secs=1).unharmed() as node:
        create(node, "orders", ORDERS)
        wait_for_backup(node)
        with getattr(volume, trouble)():
            began_ms = time.time() * 1000
            produce(node.connection(), "orders", ORDERS)
            node.until(names_the_fault)
            node.restart()
            produce(node.connection(), "orders", ORDERS)
            assert values_of(node, "orders") == ORDERS * 3
            node.until(names_the_fault)
            assert (status(node)["complete_ms"] or 0) < began_ms
            findings = json.loads(rivven_as(node, None, "doctor", "-o", "json").stdout)
            [finding] = [each for each in findings if each["code"] == "BACKUP_NOT_CURRENT"]
            assert (reason if trouble == "full" else str(volume.path)) in finding["found"]
            if trouble != "full":
                refused(offline(node, "remote", "status"), Exit.STORAGE)
        wait_for_backup(node)
        node.until(lambda: not status(node)["faults"])
        restore_after_loss(node)
        assert values_of(node, "orders") == ORDERS * 3
    assert os.listdir(volume.beneath) == []


@pytest.mark.cluster
def test_two_processes_share_the_folder_and_are_restored_from_it(folder, tmp_path):
    node = broker_with(folder, tmp_path)
    with Machine(node).with_count(2).unharmed():
        with admin_of(node) as admin:
            admin.create_topic("orders", partitions=2)
            assert len({row.leader for row in admin.topic("orders").partitions}) == 2
        for index in (0, 1):
            produce(node.connection(), "orders", ORDERS, index)
        assert len(wait_for_backup(node)["key_stores"]) == 2
        assert node.stop() == 0
        saved = key_store(node).rename(tmp_path / "saved-keys")
        shutil.rmtree(node.data)
        done = restore(node, *(word for file in saved.rglob("keyring") for word in ("--keyring", file)))
        assert done.returncode == 0, done.stderr
        assert done.facts["changed_defaults"] == [], "the configuration is the same"
        node.start()
        rows = list(enumerate(ORDERS))
        assert consume(node.connection(), "orders", (0, 1)) == {0: rows, 1: rows}
        assert wait_for_backup(node)["faults"] == []


def test_rehearsal_refuses_keyrings_from_before_a_rotation_and_blames_only_a_faulty_file(folder, tmp_path):
    node = broker_with(folder, tmp_path)

    def save(name):
        return shutil.copytree(key_store(node), tmp_path / name)

    def rehearse(saved):
        wait_for_backup(node)
        words = "cluster", "restore", "--rehearse", "--dry-run", "--saved-keyrings", saved
        return Rehearsal(node, tmp_path / "trial").offline(*words)

    with Machine(node).with_count(2).unharmed():
        create(node, "orders", ORDERS)
        before = save("before")
        assert rehearse(before).returncode == 0
        assert rivven_as(node, None, "keys", "rotate").returncode == 0
        said = refused(rehearse(before), Exit.KEYS)
        assert "new topics will need k2-" in said
        assert all(f"{file} of node" in said for file in key_store(node).rglob("keyring"))

        after = save("after")
        assert rehearse(after).returncode == 0
        (after / "keyring").chmod(0o644)
        said = refused(rehearse(after), Exit.KEYS)
        assert f"chmod 600 {after}/keyring" in said
