"""A real MinIO with a versioned bucket, which goes on listing the folders of deleted objects."""

import shutil
import subprocess
from uuid import UUID

import pytest

from tests.conformance.client import Client
from tests.deployment.programs import program
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    backed_up,
    lose_disks,
    restore,
    wait_for_backup,
)
from tests.features.tiered_storage.seaweed import BUCKET, REGION, Seaweed
from tests.features.tiered_storage.tiered import QUICK, TIERED, consume, segments
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import rivven_as
from tests.shipped.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.interop, pytest.mark.timeout(400)]

VALUES = [b"%d" % number * 6000 for number in range(10)]
EMPTIED, STRANGE = f"{UUID(int=1)}/", f"{UUID(int=2)}/"


class Minio(Seaweed):
    def __enter__(self):
        (self.folder / "data").mkdir(parents=True)
        for name, text in (("secret", self.secret), ("writer", "writer")):
            (self.folder / name).touch(0o600)
            (self.folder / name).write_text(text)
        environment = {"HOME": str(self.folder), "PATH": "/usr/bin:/bin", "MINIO_SITE_REGION": REGION}
        environment |= {"MINIO_ROOT_USER": "writer", "MINIO_ROOT_PASSWORD": self.secret}
        environment |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        ends_with_pytest = [found, "--pdeathsig=KILL"] if (found := shutil.which("setpriv")) else []
        command = [*ends_with_pytest, program("minio"), "server", "data", f"--address=127.0.0.1:{self.port}"]
        with (self.folder / "weed.log").open("w") as log:
            self.process = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=log, stderr=log)
        try:
            until(self._takes_objects, why=(self.folder / "weed.log").read_text)
            self.client.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        except BaseException:
            self.__exit__()
            raise
        return self


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    with Minio(tmp_path_factory.mktemp("minio")) as server:
        yield server


def test_minio_folder_counts_as_an_unknown_topic_only_if_it_holds_objects(minio, tmp_path):
    remote = minio.settings()
    prefix = remote["prefix"]
    for folder in (EMPTIED, STRANGE):
        minio.write(f"{prefix}{folder}0/head", b"x")
        minio.delete(f"{prefix}{folder}0/head")
    minio.write(f"{prefix}{STRANGE}1/head", b"x")
    listed = minio.client.list_objects_v2(Bucket=BUCKET, Prefix=prefix, Delimiter="/")
    assert {"Prefix": prefix + EMPTIED} in listed["CommonPrefixes"], "MinIO has this habit"
    with ShippedBroker(tmp_path, extra={"storage": {"remote": remote}}) as broker:
        broker.until(lambda: STRANGE in broker.logged())
        assert broker.metric('rivven_remote_faults{reason="unknown_topic"}') == 1
        assert EMPTIED not in broker.logged()
        verified = rivven_as(broker, None, "remote", "verify", "-o", "json").stdout
        assert STRANGE in verified and EMPTIED not in verified


def test_tiering_and_restore_work_on_a_versioned_minio_bucket(minio, tmp_path):
    remote = minio.settings(backup=True, backup_interval=0.5)
    with ShippedBroker(tmp_path / "node", settings=QUICK | FEW_PARTITIONS, extra=backed_up(remote)) as node:
        with Client(node.connection()) as client:
            topic_id = client.topic_id(topic := client.create_topic(**TIERED))
            wait_for_backup(node)
            minio.delete(f"{remote['prefix']}fence")  # If-None-Match must pass over the marker of deletion.
            for value in VALUES:
                client.produced(topic, value)
        node.until(lambda: segments(node, topic_id)[0] > 0)
        wait_for_backup(node)
        assert node.stop() == 0 and "RivvenRemoteFault" not in node.logged()
        done = restore(node, "--keyring", lose_disks(node, tmp_path / "kept"))
        assert done.returncode == 0, done.stderr
        node.start()
        assert consume(node.connection(), topic) == {0: list(enumerate(VALUES))}
