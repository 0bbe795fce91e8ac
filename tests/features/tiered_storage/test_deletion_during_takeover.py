"""A topic is deleted while a broker that has just started is still reading its manifest."""

import pytest

from tests.features.tiered_storage.backups import FEW_PARTITIONS, backed_up, status, topic_id, wait_for_backup
from tests.features.tiered_storage.tiered import produce
from tests.generated.backup.folder import Folder
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.slow

HOLD_READ = """
import asyncio, pathlib
from rivven.remote.folder.bucket import FolderBucket

get, held = FolderBucket.get, pathlib.Path("held")

async def get_late(bucket, key, *span):
    got = await get(bucket, key, *span)
    if key == {key!r}:
        held.touch()
        while held.exists():
            await asyncio.sleep(0.05)
        pathlib.Path("answered").touch()
    return got

FolderBucket.get = get_late
"""


def test_topic_that_is_deleted_while_its_manifest_is_read_leaves_no_fault(tmp_path):
    remote = Folder(tmp_path).write_settings(tmp_path) | {"backup": True, "backup_interval": 1}
    with ShippedBroker(tmp_path / "node", settings=FEW_PARTITIONS, extra=backed_up(remote)) as node:
        with admin_of(node) as admin:
            admin.create_topic("orders", partitions=1)
        produce(node.connection(), "orders", [b"first"])
        wait_for_backup(node)
        folder = topic_id(node, "orders")
        node.patch(HOLD_READ.format(key=f"{folder}/0/head"), after_imports=True)
        node.restart()
        node.until((node.directory / "held").exists, 120)

        with admin_of(node) as admin:
            admin.delete_topic("orders")
        wait_for_backup(node)
        (node.directory / "held").unlink()
        node.until((node.directory / "answered").exists)
        assert [fault for fault in status(node)["faults"] if folder in fault["subject"]] == []
