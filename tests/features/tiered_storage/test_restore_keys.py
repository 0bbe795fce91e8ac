"""A restore finds out before it fences whether its node can wrap keys, and admits a fence when it fails."""

from contextlib import closing

import pytest

from rivven_cli.exits import Exit
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    ORDERS,
    backed_up,
    lose_disks,
    refused,
    restore,
    topic_id,
    wait_for_backup,
)
from tests.features.tiered_storage.tiered import consume, delete_records, produce
from tests.generated.backup.bucket import WRITING, Bucket
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.kms import MotoServer
from tests.shipped.tenants import admin_of
from tests.shipped.transit import ROOT_TOKEN, Key, TransitServer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def bucket(tmp_path):
    with MotoServer(tmp_path) as moto, closing(moto.client("s3")) as client:
        yield Bucket(client, "logs")


@pytest.fixture
def remote(bucket, tmp_path):
    return bucket.write_settings(tmp_path) | {"backup": True, "backup_interval": 1}


def fill(node, settings=None):
    with admin_of(node) as admin:
        admin.create_topic("orders", partitions=1, settings=settings or {})
    produce(node.connection(), "orders", ORDERS)
    wait_for_backup(node)


@pytest.mark.cluster
def test_single_node_restores_a_clusters_key_names_and_tries_them_first(bucket, remote, tmp_path):
    (tmp_path / "token").write_text(ROOT_TOKEN)
    with TransitServer() as vault:
        vault.keys["shop-1"] = Key()
        login = {"address": vault.url, "auth": {"token": f"file:{tmp_path / 'token'}"}}
        storage = {"encryption": {"enabled": True, "key_source": "vault", "vault": login}, "remote": remote}
        with ShippedCluster(tmp_path / "old", 1, settings=FEW_PARTITIONS, extra={"storage": storage}) as old:
            fill(old[1], {"encryption.key": "shop-{node}"})
            assert old[1].stop() == 0
        node = ShippedBroker(tmp_path / "new", extra={"storage": storage, "node": {"id": 7}})
        node.admin, owner = old[1].admin, bucket.read("owner")

        for options in (["--dry-run"], []):
            assert "shop-7" in refused(restore(node, *options), Exit.KEYS)
        assert bucket.read("owner") == owner
        assert not node.data.exists()

        vault.keys["shop-7"] = Key()
        done = restore(node)
        assert done.returncode == 0, done.stderr
        with node.unharmed():
            assert consume(node.connection(), "orders") == {0: list(enumerate(ORDERS))}


def test_failure_after_the_fence_says_so_and_restored_records_prevent_compaction(bucket, remote, tmp_path):
    with ShippedBroker(
        tmp_path / "node", settings=FEW_PARTITIONS, extra=backed_up(remote)
    ).unharmed() as node:
        fill(node)
        folder = topic_id(node, "orders")
    keyring, owner = lose_disks(node, tmp_path / "keyring"), bucket.read("owner")

    bucket.deny(WRITING, folder)
    assert "take over the prefix" in refused(restore(node, "--keyring", keyring), Exit.STORAGE)
    assert bucket.read("owner") != owner
    bucket.allow_all()
    done = restore(node, "--keyring", keyring, "--no-download")
    assert done.returncode == 0, done.stderr

    with node.unharmed(), admin_of(node) as admin, Client(node.connection()) as client:
        with pytest.raises(ClientFailed, match=r"cleanup\.policy") as failure:
            admin.alter_topic("orders", settings={"cleanup.policy": "compact"})
        assert failure.value.code == "INVALID_CONFIG"
        assert consume(node.connection(), "orders") == {0: list(enumerate(ORDERS))}
        assert delete_records(client, "orders", len(ORDERS)).low_watermark == len(ORDERS)
        admin.alter_topic("orders", settings={"cleanup.policy": "compact"})
