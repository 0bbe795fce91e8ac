"""A copy of a broker's disks is rehearsed beside that broker, with its very configuration."""

import shutil
from contextlib import closing

import pytest

from rivven_cli.exits import Exit
from tests.architecture.source import ROOT
from tests.dev.runbook import Operator, blocks
from tests.features.bridges import sites
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    ORDERS,
    backed_up,
    key_store,
    offline,
    refused,
    status,
    wait_for_backup,
)
from tests.features.tiered_storage.rehearsals import ReadOnlyProxy, Rehearsal
from tests.features.tiered_storage.tiered import consume, produce
from tests.generated.backup.bucket import Bucket
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.kms import MotoServer
from tests.shipped.ports import free_port
from tests.shipped.tenants import admin_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PREPARE = "cluster", "restore", "--rehearse", "--disk-copy"


def follow_the_manual(heading, production, rehearsal, directory):
    [(_, script)] = blocks(ROOT / "docs/operate/backup.md", heading)
    places = {
        "/var/lib/rivven/data": production.data,
        "/var/lib/rivven-keys": key_store(production),
        "/etc/rivven/rivven.yaml": production.config_path,
        "/var/tmp/trial": rehearsal.data,
        "/mnt": directory,
    }
    for written, here in places.items():
        script = script.replace(written, str(here))
    Operator(directory / heading.split()[0]).types(script)


def test_copy_serves_its_own_records_and_reaches_nothing_of_production(tmp_path):
    for name in ("data-backup", "key-backup", "keyring-backup"):
        (tmp_path / name).mkdir()
    with (
        MotoServer(tmp_path) as moto,
        closing(moto.client("s3")) as s3,
        ReadOnlyProxy(moto.url) as proxy,
        ShippedBroker(tmp_path / "far", settings=FEW_PARTITIONS) as other,
    ):
        remote = Bucket(s3, "logs").write_settings(tmp_path) | {"backup": True, "backup_interval": 1}
        address = f"127.0.0.1:{free_port()}"
        listener = {"name": "sasl_ssl", "protocol": "sasl_ssl", "bind": address, "advertised": address}
        extra = backed_up(remote) | {"listeners": [listener]}
        production = ShippedBroker(tmp_path / "production", settings=FEW_PARTITIONS, extra=extra)
        rehearsal = Rehearsal(production, tmp_path / "rehearsal", proxy.url)
        with production.unharmed():
            far, near = sites.Site(other), sites.Site(production)
            far.create("far")
            assert not far.produce("far", "a")
            near.bridge("west", far, ["far"])
            assert near.read("far", 1) == [(0, "a")]
            near.create("orders")
            produce(production.connection(), "orders", ORDERS)
            wait_for_backup(production)
        follow_the_manual("Copy an encrypted broker's disks", production, rehearsal, tmp_path)

        with production.unharmed():
            produce(production.connection(), "orders", [b"later in production"])
            follow_the_manual("Rehearse a copy of the disks", production, rehearsal, tmp_path)
            with rehearsal.unharmed():
                assert rehearsal.ready["rehearsal"] is True
                assert not far.produce("far", "b")
                assert near.read("far", 2) == [(0, "a"), (1, "b")]
                produce(rehearsal.connection(), "orders", [b"a test"])
                assert consume(rehearsal.connection(), "orders") == {0: list(enumerate([*ORDERS, b"a test"]))}
                assert consume(rehearsal.connection(), "far") == {0: [(0, b"a")]}
                assert status(rehearsal)["faults"] == []
            assert consume(production.connection(), "orders")[0][200:] == [(200, b"later in production")]
            assert wait_for_backup(production)["faults"] == []
    assert proxy.refused == []


def test_productions_directory_is_never_marked_and_a_link_into_it_is_refused(tmp_path):
    production = ShippedBroker(tmp_path / "production", settings=FEW_PARTITIONS)
    with production.unharmed():
        with admin_of(production) as admin:
            admin.create_topic("orders", partitions=1)
        produce(production.connection(), "orders", ORDERS)
    refused(offline(production, *PREPARE), Exit.DATA_DIRECTORY)
    refused(offline(production, "cluster", "restore", "--disk-copy"), Exit.USAGE)
    assert not (production.data / "rehearsal.json").exists()

    rehearsal = Rehearsal(production, tmp_path / "rehearsal")
    assert rehearsal.offline(*PREPARE, "--dry-run").returncode == 0
    assert not rehearsal.data.exists()
    assert rehearsal.offline(*PREPARE).returncode == 0
    shutil.copytree(production.data, rehearsal.data, dirs_exist_ok=True)
    assert "not empty" in refused(rehearsal.offline(*PREPARE), Exit.DATA_DIRECTORY)
    with rehearsal.unharmed():
        assert consume(rehearsal.connection(), "orders") == {0: list(enumerate(ORDERS))}

    shutil.rmtree(rehearsal.data / "partitions")
    (rehearsal.data / "partitions").symlink_to(production.data / "partitions")
    assert "is a link" in refused(rehearsal.offline("server"), Exit.DATA_DIRECTORY)


@pytest.mark.cluster
def test_copy_of_a_clusters_node_is_refused_with_any_configuration(tmp_path):
    with ShippedCluster(tmp_path / "cluster", 1, settings=FEW_PARTITIONS) as cluster:
        member = cluster[1]
    refused(Rehearsal(member, tmp_path / "with-its-file").offline(*PREPARE), Exit.CLUSTER)

    rehearsal = Rehearsal(ShippedBroker(tmp_path / "single"), tmp_path / "with-another-file")
    assert rehearsal.offline(*PREPARE).returncode == 0
    shutil.copytree(member.data, rehearsal.data, dirs_exist_ok=True)
    assert "cannot be rehearsed" in refused(rehearsal.offline("server"), Exit.CLUSTER)
