"""The copy of a key store is sealed in the bucket, so only here can a test see what it holds."""

import pytest

from rivven.keys.key_file import PrivateOsFiles
from rivven.keys.key_store import open_key_store
from rivven.keys.key_store_backup import export_store
from rivven_keys.keyring_file import keyring_at


@pytest.mark.parametrize("place", ["keyring", "secrets/keyring", "topics/keyring", "certificates/ring.json"])
def test_key_store_backup_excludes_a_keyring_wherever_it_lies_in_the_store(tmp_path, place):
    files, path = PrivateOsFiles(), str(tmp_path / "keys")
    store = open_key_store(files, path, "cluster", may_create=True)
    store.write_secret("token-hash", b"sealed")
    store.close()
    keyring_at(f"{path}/{place}").create()
    assert export_store(files, path).keys() == {"state", "secrets/token-hash"}
