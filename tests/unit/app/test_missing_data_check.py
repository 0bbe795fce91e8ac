"""Which data directories count as empty beside a key store."""

import pytest

from rivven.app.missing_data_check import require_data
from rivven.app.storage import SEALED_MARK
from rivven.config.load import validate
from rivven.core.start_failures import StartFailed

LEFT_BY_A_REFUSED_START = "identity.json lock log-checkpoint disk-reserve partitions/"


def config_with(directory, names, store=SEALED_MARK):
    for name in (f"data-keys/{store}", *(f"data/{name}" for name in names.split())):
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).mkdir() if name.endswith("/") else (directory / name).touch()
    listener = {"name": "one", "bind": "127.0.0.1:0", "protocol": "plaintext"}
    return validate({"insecure": True, "data_dir": str(directory / "data"), "listeners": [listener]}, "test")


@pytest.mark.parametrize(
    "names", ["", "lost+found/", "encryption.key", "dev/ audit/", LEFT_BY_A_REFUSED_START]
)
def test_empty_data_directory_beside_a_used_key_store_is_refused_even_with_encryption_off(tmp_path, names):
    with pytest.raises(StartFailed, match="may not be mounted") as caught:
        require_data(config_with(tmp_path, names))
    assert ("holds no data" if names else "does not exist") in caught.value.reason


def test_data_directory_symlink_to_a_missing_volume_is_refused(tmp_path):
    (tmp_path / "data").symlink_to(tmp_path / "volume/data")
    with pytest.raises(StartFailed, match="does not exist"):
        require_data(config_with(tmp_path, ""))


@pytest.mark.parametrize(
    "names",
    [
        "identity.json metadata.journal",
        "identity.json quorum.journal",
        "restoring",
        "partitions/a-0/",
        "identity.json encryption.key",
    ],
)
def test_check_for_an_unmounted_volume_accepts_a_data_directory_that_has_data(tmp_path, names):
    assert require_data(config_with(tmp_path, names)) is None


def test_empty_data_directory_is_accepted_if_the_key_store_holds_only_a_keyring(tmp_path):
    assert require_data(config_with(tmp_path, "", store="keyring")) is None
