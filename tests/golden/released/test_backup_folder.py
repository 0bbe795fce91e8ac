"""A backup folder that a release has written can be restored. See `backup_folder.py`."""

import json
import tarfile

import pytest

from tests.features.tiered_storage.backups import ORDERS, restore, wait_for_backup
from tests.features.tiered_storage.tiered import consume, produce
from tests.golden.released.backup_folder import configured
from tests.golden.released.sites import HERE
from tests.shipped.broker import ADMIN, unpack
from tests.shipped.connection import Account
from tests.shipped.earlier import (
    EIGHTH_RELEASE,
    ELEVENTH_RELEASE,
    NINTH_RELEASE,
    RELEASED,
    TENTH_RELEASE,
    TWELFTH_RELEASE,
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "commit",
    [
        RELEASED,
        pytest.param(TWELFTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(ELEVENTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(TENTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(NINTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(EIGHTH_RELEASE, marks=pytest.mark.nightly),
    ],
)
def test_node_is_restored_from_the_backup_folder_of_a_release_and_backs_up_to_it(tmp_path, commit):
    with tarfile.open(HERE / f"{commit}-backup-folder.tar.xz") as archive:
        unpack(archive, tmp_path)
    node = configured(tmp_path)
    node.admin = Account(ADMIN, json.loads((tmp_path / "notes.json").read_text())["password"])
    done = restore(node, "--keyring", tmp_path / "keyring")
    assert done.returncode == 0, done.stderr
    assert done.facts["complete_ms"] and done.facts["only_in_backup"] == []
    has_upload_history = commit != EIGHTH_RELEASE
    assert done.facts["complete_verified"] == has_upload_history
    assert ("0.8.0" in done.stderr) != has_upload_history
    with node.unharmed():
        produce(node.connection(), "orders", [b"new"])
        assert consume(node.connection(), "orders") == {0: list(enumerate([*ORDERS, b"new"]))}
        assert wait_for_backup(node)["faults"] == []
