"""The backup folder of a single node, with the keyring that opens it.

`python -m tests.golden.released.backup_folder COMMIT` writes the archive with the code of that commit.
The password and the keyring were made for these tests alone.
"""

import json
import sys
import tempfile
from pathlib import Path

from tests.conformance.client import Client
from tests.features.tiered_storage import backups
from tests.features.tiered_storage.tiered import produce
from tests.golden.released.sites import initialise, write_archive
from tests.shipped.broker import ADMIN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.connection import Account
from tests.shipped.earlier import program_of


def configured(directory: Path) -> ShippedBroker:
    remote = {"folder": str(directory / "backup"), "backup": True, "backup_interval": 1}
    return ShippedBroker(directory / "node", settings=backups.FEW_PARTITIONS, extra=backups.backed_up(remote))


def write(commit: str, program: Path, directory: Path) -> None:
    node = configured(directory)
    execute([program, "remote", "init-folder", directory / "backup", "--same-disk"], check=True)
    node.program, node.admin = program, Account(ADMIN, initialise(node, program))
    with node.unharmed(), Client(node.connection()) as client:
        client.create_topic("orders", 1, retention_ms="-1")
        produce(node.connection(), "orders", backups.ORDERS)
        assert backups.wait_for_backup(node)["faults"] == []
    keyring = backups.lose_disks(node, directory / "keyring")
    (directory / "notes.json").write_text(json.dumps({"password": node.admin.password}))
    write_archive(
        f"{commit}-backup-folder", directory, (directory / "backup", keyring, directory / "notes.json")
    )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        write(sys.argv[1], program_of(sys.argv[1], Path(place)), Path(place))
