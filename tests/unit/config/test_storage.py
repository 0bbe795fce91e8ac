"""The section `storage`: a typical example is taken, contradictions are refused by name."""

from __future__ import annotations

from pathlib import Path

import pytest

from rivven.config.load import ConfigError, parse_yaml, validate
from rivven.config.storage import EncryptionConfig

LISTENER = {"name": "main", "bind": "127.0.0.1:9092", "protocol": "sasl_plaintext"}

GCP = {"provider": "gcp", "key_id": "projects/p/locations/l/keyRings/r/cryptoKeys/k"}
DOCUMENT = b"""
storage:
  encryption:
    enabled: true
    algorithm: aes-256-gcm
    key_rotation_days: 90
    key_source: kms
    kms:
      provider: aws
      key_id: alias/rivven-data-key
      region: us-east-1
"""


def encryption(section: object, data_dir: str = "data") -> EncryptionConfig:
    content = {"listeners": [LISTENER], "data_dir": data_dir, "storage": {"encryption": section}}
    return validate(content, "f").storage.encryption


def test_storage_example_of_the_security_document_is_valid_configuration() -> None:
    found = validate({"listeners": [LISTENER], **parse_yaml(DOCUMENT, "f")}, "f").storage.encryption
    assert found.enabled and found.key_rotation_days == 90
    assert (found.kms.key_id, found.kms.region) == ("alias/rivven-data-key", "us-east-1")


def test_encryption_defaults_to_off_with_keys_in_a_file() -> None:
    found = validate({"listeners": [LISTENER]}, "f").storage.encryption
    assert not found.enabled and found.key_source == "file"


@pytest.mark.parametrize(
    ("data_dir", "keys"),
    [("data", "data-keys"), ("/var/lib/rivven", "/var/lib/rivven-keys"), ("a/b/", "a/b-keys")],
)
def test_key_store_defaults_to_a_directory_beside_the_data(data_dir: str, keys: str) -> None:
    assert encryption({}).key_directory_of(Path(data_dir)) == Path(keys)


def test_key_store_is_beside_the_working_directory_if_that_holds_the_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")
    assert encryption({"enabled": True}, ".").key_directory_of(Path(".")) == tmp_path / "here-keys"


@pytest.mark.parametrize(
    ("section", "reason"),
    [
        ({"key_directory": "data/keys"}, "key_directory: lies in data_dir"),
        ({"key_directory": "elsewhere/../data"}, "key_directory: lies in data_dir"),
        ({"file": {"path": "data/keyring"}}, "file.path: lies in data_dir"),
        ({"key_source": "kms"}, "needs kms.key_id"),
        ({"key_source": "pkcs11", "pkcs11": {"token": "t"}}, "needs pkcs11.module"),
        ({"key_source": "pkcs11", "pkcs11": {"pin": "1234"}}, "must be a reference"),
        ({"pkcs11": {"token": "t"}}, "pkcs11: the setting does not apply to key_source file"),
        (
            {"key_source": "kms", "kms": {"key_id": "x", "credentials": "env:A"}},
            "does not apply to the KMS provider aws",
        ),
        ({"key_source": "kms", "kms": GCP | {"deletion_days": 9}}, "does not apply to the KMS provider gcp"),
        ({"key_source": "kms", "kms": GCP | {"key_id": "alias/x"}}, "must be projects/"),
        ({"key_source": "kms", "kms": GCP | {"endpoint_url": "http://kms.example"}}, "must be https"),
        ({"key_source": "vault"}, "needs vault.address"),
        (
            {"key_source": "vault", "vault": {"address": "https://v:8200"}},
            "method token needs the setting `token`",
        ),
        ({"kms": {"key_id": "x"}}, "kms: the setting does not apply to key_source file"),
        ({"key_source": "hsm", "file": {"path": "k"}}, "file: the setting does not apply to key_source hsm"),
        ({"options": {"a": "b"}}, "options: the setting does not apply to key_source file"),
        ({"key_source": "kms", "kms": {"key_id": "x", "access_key_id": "env:A"}}, "must be given together"),
        ({"key_source": "kms", "kms": {"key_id": "x", "external_id": "env:A"}}, "without role_arn"),
        ({"key_source": "kms", "kms": {"key_id": "x", "endpoint_url": "kms"}}, "must be a URL"),
        ({"key_source": "vault", "vault": {"address": "https://u:p@v"}}, "without user, password"),
        (
            {"key_source": "vault", "vault": {"auth": {"role": "r"}}},
            "role: the setting does not apply to the Vault login method token",
        ),
        ({"key_source": "vault", "vault": {"auth": {"method": "approle"}}}, "needs role_id and secret_id"),
        ({"key_source": "vault", "vault": {"auth": {"method": "kubernetes"}}}, "needs role"),
        ({"file": {"passphrase": "hunter2"}}, "must be a reference"),
        ({"algorithm": "des"}, "algorithm"),
    ],
)
def test_contradictory_storage_settings_are_refused_by_name(section: dict[str, object], reason: str) -> None:
    with pytest.raises(ConfigError) as refused:
        encryption(section)
    text = str(refused.value)
    assert "storage.encryption" in text and reason in text
    assert "hunter2" not in text and "u:p" not in text


def test_custom_key_provider_accepts_options() -> None:
    found = encryption({"key_source": "hsm", "options": {"slot": "1"}})
    assert found.options == {"slot": "1"}


def remote(**section):
    storage = {"remote": {"bucket": "logs"} | section}
    return validate({"listeners": [LISTENER], "storage": storage}, "f").storage.remote


def test_bucket_settings_accept_common_spellings_of_prefix_interval_and_size():
    assert [remote(prefix=text).prefix for text in ("", "prod", "a/b.1/")] == ["", "prod/", "a/b.1/"]
    assert [remote(backup_interval=each).backup_interval for each in (5, "10m", "500ms")] == [5, 600, 0.5]
    assert remote(cache_bytes="1GiB").cache_bytes == 1 << 30
    assert remote(endpoint_url="http://127.0.0.1:8333") and remote(endpoint_url="http://s3", allow_http=True)


@pytest.mark.parametrize(
    ("section", "reason"),
    [
        ({"bucket": "s3://logs"}, "without s3://"),
        ({"prefix": "/prod"}, "must be a path such as prod/"),
        ({"prefix": "a/../b"}, "must be a path such as prod/"),
        ({"endpoint_url": "http://s3.example.com"}, "must be https, unless it is on loopback or allow_http"),
        ({"endpoint_url": "https://me:hunter2@s3.example.com"}, "without user, password"),
        ({"access_key_id": "env:ID"}, "must be given together"),
        ({"access_key_id": "env:ID", "secret_access_key": "hunter2"}, "not the secret itself"),
        ({"backup": True}, "needs storage.encryption.enabled"),
        ({"backup_interval": "soon"}, "backup_interval"),
        ({"buckets": "logs"}, "buckets"),
    ],
)
def test_invalid_bucket_settings_are_refused_without_quoting_a_secret(section, reason):
    with pytest.raises(ConfigError, match=reason) as failed:
        remote(**section)
    assert "hunter2" not in str(failed.value)


def with_folder(section=None, **keys):
    storage = {"remote": {"folder": "/mnt/backup"} | (section or {})}
    return validate({"listeners": [LISTENER], "data_dir": "/srv/rivven/data", "storage": storage} | keys, "f")


@pytest.mark.parametrize(
    ("section", "reason"),
    [
        ({"bucket": "logs"}, "exactly one of bucket and folder"),
        ({"folder": None}, "exactly one of bucket and folder"),
        ({"folder": "backup"}, "absolute path"),
        ({"folder": "/mnt/../srv/rivven/data"}, "absolute path"),
        ({"prefix": "prod/"}, "prefix: the setting applies to a bucket"),
        ({"endpoint_url": "https://s3.example.com"}, "endpoint_url: the setting applies to a bucket"),
        ({"access_key_id": "env:A", "secret_access_key": "env:B"}, "access_key_id: the setting applies"),
        ({"folder": "/srv/rivven/data/backup"}, "apart from data_dir"),
        ({"folder": "/srv"}, "apart from data_dir"),
        ({"folder": "/srv/rivven/data-keys/backup"}, "apart from the key store"),
    ],
)
def test_invalid_folder_settings_are_refused(section, reason):
    with pytest.raises(ConfigError, match=reason):
        with_folder(section)


def test_folder_is_refused_on_a_node_that_joins_another_machine():
    listener = {"bind": "0.0.0.0:9393", "advertised": "one.example.com:9393"}
    assert with_folder(cluster={"listener": listener, "join": ["one.example.com:9403"]}).storage.remote.folder
    with pytest.raises(ConfigError, match=r"two\.example\.com:9393.*storage\.remote\.bucket"):
        with_folder(cluster={"listener": listener, "join": ["one.example.com:9393", "two.example.com:9393"]})
