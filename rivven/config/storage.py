"""The section `storage`: whether data is encrypted on disk, who keeps the keys, and the bucket.

This module only validates values. It opens nothing.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Annotated, Literal

from pydantic import Field, field_validator, model_validator

from rivven.config.secrets import SecretReference
from rivven.config.value_types import FilePath, PluginValue, Seconds, Strict
from rivven_keys.settings import GcpKmsSettings, check_secure_url, check_url

TEXT_MAX = 2_048  # characters of a key id or URL: the longest ARN
"""Limit (Configuration): each key id or URL of a key provider, in characters. Refusal: exit code 3; the error
names file and key. Setting: storage.encryption.kms.key_id."""

OPTIONS_MAX = 64  # settings of an installed provider
"""Limit (Configuration): settings of a key provider plugin. Refusal: exit code 3; the error names file and
key. Setting: storage.encryption.options."""

Text = Annotated[str, Field(min_length=1, max_length=TEXT_MAX)]

BUILT_IN_SOURCES = ("file", "kms", "vault", "pkcs11")


def _absolute(path: Path) -> Path:
    return Path(os.path.abspath(path))


def _default_key_store_path(data_dir: Path) -> Path:
    """Returns the default key store path for a data directory that is written as `.` or `..`."""
    absolute = _absolute(data_dir)
    return absolute.parent / f"{absolute.name}-keys"


class KeyringConfig(Strict):
    """Keeps the key-encryption keys (KEKs) in a file on this machine."""

    path: FilePath | None = Field(
        default=None, description="The keyring file, mode 0600; key_directory/keyring by default."
    )
    passphrase: SecretReference | None = Field(
        default=None,
        description="Passphrase that encrypts the keyring (Argon2id), as file:PATH or env:NAME.",
    )


_AWS_FIELDS = ("region", "role_arn", "external_id", "access_key_id", "secret_access_key", "deletion_days")


class KmsConfig(Strict):
    """Keeps the key-encryption keys (KEKs) in a key management service."""

    provider: Literal["aws", "gcp"] = Field(default="aws", description="The KMS vendor.")
    key_id: Text | None = Field(
        default=None,
        description="For aws: key id, ARN or alias/NAME. For gcp: the key's resource name, projects/...",
    )
    credentials: SecretReference | None = Field(
        default=None,
        description=(
            "For gcp: a service account's JSON key, as file:PATH or env:NAME; "
            "Application Default Credentials by default."
        ),
    )
    region: Text | None = Field(
        default=None, description="For aws: the region; the environment's by default."
    )
    endpoint_url: Text | None = Field(default=None, description="A custom KMS endpoint, such as VPC or FIPS.")
    role_arn: Text | None = Field(default=None, description="For aws: a role to assume before every use.")
    external_id: SecretReference | None = Field(
        default=None, description="The external id that the role asks for, as file:PATH or env:NAME."
    )
    access_key_id: SecretReference | None = Field(
        default=None,
        description="For aws: an access key id; the SDK's credential chain by default.",
    )
    secret_access_key: SecretReference | None = Field(default=None, description="The access key's secret.")
    timeout_secs: Seconds = Field(default=5.0, description="Timeout of a KMS call.")
    deletion_days: int = Field(
        default=7, ge=7, le=30, description="For aws: days that KMS waits before destroying a key."
    )
    ca_path: FilePath | None = Field(
        default=None,
        description="CAs trusted for KMS; the AWS SDK's or the system's by default.",
    )

    @field_validator("endpoint_url")
    @classmethod
    def _is_url(cls, url: str | None) -> str | None:
        return url if url is None else check_url(url)

    @model_validator(mode="after")
    def _check_consistency(self) -> KmsConfig:
        for name in _AWS_FIELDS if self.provider == "gcp" else ("credentials",):
            if getattr(self, name) != KmsConfig.model_fields[name].default:
                raise ValueError(f"{name}: the setting does not apply to the KMS provider {self.provider}")
        if self.provider == "gcp" and self.key_id is not None:
            GcpKmsSettings(self.key_id, endpoint_url=self.endpoint_url)
        _check_credentials(self)
        return self


def _check_credentials(config: KmsConfig | RemoteConfig) -> None:
    if (config.access_key_id is None) is not (config.secret_access_key is None):
        raise ValueError("access_key_id and secret_access_key must be given together")
    if config.external_id is not None and config.role_arn is None:
        raise ValueError("external_id has no meaning without role_arn")


_AUTH_FIELDS: dict[str, frozenset[str]] = {
    "token": frozenset({"token"}),
    "approle": frozenset({"role_id", "secret_id", "mount"}),
    "kubernetes": frozenset({"role", "jwt_path", "mount"}),
}
"""The keys that each Vault authentication method accepts besides `method`."""
_GIVEN = frozenset[str]().union(*_AUTH_FIELDS.values())


class VaultAuthConfig(Strict):
    """How the broker logs in to Vault or OpenBao."""

    method: Literal["token", "approle", "kubernetes"] = Field(
        default="token", description="How to authenticate to Vault."
    )
    token: SecretReference | None = Field(default=None, description="A token, as file:PATH or env:NAME.")
    role_id: Text | None = Field(default=None, description="For approle, the role's id.")
    secret_id: SecretReference | None = Field(
        default=None, description="The AppRole secret id, as file:PATH or env:NAME."
    )
    role: Text | None = Field(default=None, description="For kubernetes, the role's name.")
    jwt_path: FilePath | None = Field(
        default=None,
        description="For kubernetes, the service account's token file; the pod's own by default.",
    )
    mount: Text | None = Field(
        default=None, description="Mount path for approle or kubernetes; the method's name by default."
    )

    @model_validator(mode="after")
    def _check_fields_for_method(self) -> VaultAuthConfig:
        for name in sorted(_GIVEN - _AUTH_FIELDS[self.method]):
            if getattr(self, name) is None:
                continue
            raise ValueError(f"{name}: the setting does not apply to the Vault login method {self.method}")
        if self.method == "approle" and (self.role_id is None or self.secret_id is None):
            raise ValueError("the Vault login method approle needs role_id and secret_id")
        if self.method == "kubernetes" and self.role is None:
            raise ValueError("the Vault login method kubernetes needs role")
        return self


class VaultConfig(Strict):
    """Keeps the key-encryption keys (KEKs) in the transit engine of Vault or OpenBao."""

    address: Text | None = Field(default=None, description="The server, as https://vault.example.com:8200.")
    mount: Text = Field(default="transit", description="Where the transit engine is mounted.")
    key: Text = Field(default="rivven", description="The transit key's name.")
    namespace: Text | None = Field(default=None, description="The Vault namespace, if any.")
    ca_path: FilePath | None = Field(
        default=None, description="CAs trusted for Vault; the system's by default."
    )
    timeout_secs: Seconds = Field(default=5.0, description="Timeout of a Vault call.")
    auth: VaultAuthConfig = Field(default=VaultAuthConfig(), description="How to authenticate to Vault.")

    @field_validator("address")
    @classmethod
    def _is_url(cls, url: str | None) -> str | None:
        return url if url is None else check_url(url)


class Pkcs11Config(Strict):
    """Keeps the key-encryption keys (KEKs) in an HSM or another token that has a PKCS#11 module."""

    module: FilePath | None = Field(default=None, description="The vendor's shared library.")
    token: Text | None = Field(default=None, description="The label of the token.")
    pin: SecretReference | None = Field(default=None, description="The user's PIN, as file:PATH or env:NAME.")
    key: Text = Field(default="rivven", description="The label of the token's AES key.")
    timeout_secs: Seconds = Field(default=5.0, description="Timeout of a PKCS#11 call.")


_SOURCES = {
    "file": KeyringConfig(),
    "kms": KmsConfig(),
    "vault": VaultConfig(),
    "pkcs11": Pkcs11Config(),
    "options": dict[str, str](),
}
"""The sections that belong to a single key source, with their defaults."""


def _check_provider(config: EncryptionConfig | PreviousProviderConfig) -> None:
    own = config.key_source if config.key_source in BUILT_IN_SOURCES else "options"
    for name, default in _SOURCES.items():
        if name != own and getattr(config, name) != default:
            raise ValueError(f"{name}: the setting does not apply to key_source {config.key_source}")
    token = config.pkcs11
    if config.key_source == "kms" and config.kms.key_id is None:
        raise ValueError("key_source kms needs kms.key_id")
    if config.key_source == "pkcs11" and None in (token.module, token.token, token.pin):
        raise ValueError("key_source pkcs11 needs pkcs11.module, pkcs11.token and pkcs11.pin")
    if config.key_source == "vault":
        if config.vault.address is None:
            raise ValueError("key_source vault needs vault.address")
        if config.vault.auth.method == "token" and config.vault.auth.token is None:
            raise ValueError("vault.auth: the login method token needs the setting `token`")


def provider_location(config: EncryptionConfig | PreviousProviderConfig) -> str:
    """Says where a provider keeps its keys. It holds no secret, and is the same for other credentials.

    The key store records this text to recognise a former provider, so its wording must not change.
    """
    match config.key_source:
        case "file":
            return f"the keyring {config.file.path or 'in the key store'}"
        case "vault":
            vault = config.vault
            path = "/".join(part.strip("/") for part in (vault.namespace, vault.mount, vault.key) if part)
            return f"the Vault key {path} at {vault.address}"
        case "kms":
            kms = config.kms
            where = ", ".join(filter(None, (kms.region, kms.role_arn, kms.endpoint_url)))
            return f"the KMS key {kms.key_id} ({where})" if where else f"the KMS key {kms.key_id}"
        case "pkcs11":
            return f"the key {config.pkcs11.key} in the token {config.pkcs11.token}"
    return f"the key provider {config.key_source}"


def service_of(location: str) -> str:
    """A `provider_location` without the key's name, in which the nodes of a cluster differ."""
    return re.sub(r"^(the (?:Vault |KMS )?key) (?!provider )\S+", r"\1", location)


class PreviousProviderConfig(Strict):
    """The key provider that the broker moves away from. It wraps no new key."""

    key_source: Text = Field(description="The previous value of storage.encryption.key_source.")
    file: KeyringConfig = Field(default=KeyringConfig(), description="For key_source: file.")
    kms: KmsConfig = Field(default=KmsConfig(), description="For key_source: kms.")
    vault: VaultConfig = Field(default=VaultConfig(), description="For key_source: vault.")
    pkcs11: Pkcs11Config = Field(default=Pkcs11Config(), description="For key_source: pkcs11.")
    options: dict[str, PluginValue] = Field(
        default={}, repr=False, max_length=OPTIONS_MAX, description="Settings of an installed key provider."
    )

    @model_validator(mode="after")
    def _check_consistency(self) -> PreviousProviderConfig:
        _check_provider(self)
        return self


class EncryptionConfig(Strict):
    """Encryption of everything in the data directory."""

    enabled: bool = Field(
        default=False, description="Whether new data is encrypted; topics can override this."
    )
    algorithm: Literal["aes-256-gcm", "chacha20-poly1305"] = Field(
        default="aes-256-gcm", description="The cipher for new segments."
    )
    key_source: Text = Field(
        default="file",
        description="The provider of key encryption keys (KEKs): file, kms, vault, pkcs11, or an installed "
        "provider's name.",
    )
    key_rotation_days: int = Field(
        default=0, ge=0, le=3_650, description="Age at which the key encryption key rotates; 0 for never."
    )
    key_directory: FilePath | None = Field(
        default=None,
        description="The key store's directory; data_dir plus -keys by default. Keep it outside the data "
        "directory and its backups.",
    )
    provider_timeout_secs: Seconds = Field(
        default=60.0, description="How long startup waits for an unreachable key provider."
    )
    data_keys_max: int = Field(
        default=4_096, ge=16, le=1_000_000, description="Data keys of closed segments cached in memory."
    )
    data_key_lifetime_secs: Seconds = Field(
        default=3_600.0, description="How long an unused data key stays cached."
    )
    hot_tail_bytes: int = Field(
        default=67_108_864,
        ge=0,
        le=1 << 40,
        description="Memory for the newest batches of all topics, unencrypted. It is part of "
        "limits.response_memory_bytes, and at most a quarter of that.",
    )
    """Pool (Connections and requests): memory for the newest batches, shared by topics, in bytes.
    Refusal: consumers read from the disk. Setting: storage.encryption.hot_tail_bytes. Share: nine tenths.
    Kept in: log.tail_cache."""
    reencrypt_bytes_per_second: int = Field(
        default=50_000_000, ge=65_536, le=1 << 40, description="Speed of re-encryption in the background."
    )
    file: KeyringConfig = Field(default=KeyringConfig(), description="For key_source: file.")
    kms: KmsConfig = Field(default=KmsConfig(), description="For key_source: kms.")
    vault: VaultConfig = Field(default=VaultConfig(), description="For key_source: vault.")
    pkcs11: Pkcs11Config = Field(default=Pkcs11Config(), description="For key_source: pkcs11.")
    options: dict[str, PluginValue] = Field(
        default={}, repr=False, max_length=OPTIONS_MAX, description="Settings of an installed key provider."
    )
    key_names: dict[Text, Text] = Field(
        default={},
        description="Maps the key names of topics and tenants to the provider's key names, where they "
        "differ.",
    )
    previous: PreviousProviderConfig | None = Field(
        default=None,
        description="The provider that still decrypts older keys, until `rivven keys move` is done.",
    )

    def with_previous_provider(self) -> EncryptionConfig | None:
        """This section as it was before the move to another provider; None without `previous`."""
        if self.previous is None:
            return None
        return self.model_copy(update={**dict(self.previous), "previous": None, "key_names": {}})

    def key_directory_of(self, data_dir: Path) -> Path:
        """Where the key store is."""
        if self.key_directory is not None:
            return self.key_directory
        return (
            data_dir.with_name(f"{data_dir.name}-keys")
            if data_dir.name.strip(".")
            else _default_key_store_path(data_dir)
        )

    @model_validator(mode="after")
    def _check_consistency(self) -> EncryptionConfig:
        _check_provider(self)
        if self.previous is not None and provider_location(self.previous) == provider_location(self):
            raise ValueError(f"previous: {provider_location(self)} is the present provider too")
        if len(set(self.key_names.values())) < len(self.key_names):
            raise ValueError("key_names: two names stand for the same key")
        return self


_S3_FIELDS = (
    "prefix",
    "endpoint_url",
    "allow_http",
    "role_arn",
    "external_id",
    "access_key_id",
    "secret_access_key",
    "ca_path",
)


class RemoteConfig(Strict):
    """A bucket of S3 or of a server that speaks its protocol, or a folder that serves as one."""

    bucket: str | None = Field(default=None, description="The bucket's name. It must exist.")
    folder: FilePath | None = Field(
        default=None,
        description="Instead of bucket, on one machine: a directory that `rivven remote init-folder` has "
        "prepared.",
    )
    prefix: str = Field(
        default="", max_length=512, description="The folder of this cluster in the bucket, such as prod/."
    )
    region: Text | None = Field(
        default=None, description="The bucket's region, by default the environment's; or the folder's."
    )
    endpoint_url: Text | None = Field(
        default=None, description="A custom S3 endpoint: a VPC endpoint, or your own server."
    )
    allow_http: bool = Field(
        default=False, description="Whether endpoint_url may be plain HTTP although it is not on loopback."
    )
    role_arn: Text | None = Field(default=None, description="A role to assume before every use.")
    external_id: SecretReference | None = Field(
        default=None, description="The external id that the role asks for, as file:PATH or env:NAME."
    )
    access_key_id: SecretReference | None = Field(
        default=None,
        description="An access key id, as file:PATH or env:NAME; the SDK's credential chain by default.",
    )
    secret_access_key: SecretReference | None = Field(default=None, description="The access key's secret.")
    ca_path: FilePath | None = Field(
        default=None, description="CAs trusted for the S3 endpoint; the AWS SDK's by default."
    )
    timeout_secs: Seconds = Field(default=10.0, description="Timeout of a stalled bucket request.")
    cache_bytes: int = Field(
        default=268_435_456, ge=16_777_216, le=1 << 40, description="Memory for caching bucket reads."
    )
    backup: bool = Field(
        default=False, description="Whether the cluster is backed up to the bucket. Needs encryption."
    )
    backup_interval: Seconds = Field(
        default=600.0, description="With backup, how long a record waits for its upload: seconds, or as 10m."
    )

    @field_validator("bucket")
    @classmethod
    def _is_bucket(cls, name: str | None) -> str | None:
        if name is not None and re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{1,253}[A-Za-z0-9]", name) is None:
            raise ValueError("the value must be the name of a bucket, without s3:// and without a path")
        return name

    @field_validator("folder")
    @classmethod
    def _is_absolute(cls, folder: Path | None) -> Path | None:
        if folder is not None and (not folder.is_absolute() or ".." in folder.parts):
            raise ValueError("the value must be an absolute path without .., such as /mnt/backup")
        return folder

    @field_validator("prefix")
    @classmethod
    def _is_folder(cls, prefix: str) -> str:
        """Normalize the bucket prefix to end with a slash, or else `prod` would contain `prod2`."""
        if prefix and re.fullmatch(r"(?:[\w=-][\w.=-]*/)+", prefix.removesuffix("/") + "/", re.ASCII) is None:
            raise ValueError("the prefix must be a path such as prod/, of letters, digits and . _ - =")
        return prefix and prefix.removesuffix("/") + "/"

    @model_validator(mode="after")
    def _check_consistency(self) -> RemoteConfig:
        if (self.bucket is None) is (self.folder is None):
            raise ValueError("exactly one of bucket and folder must be given")
        for name in _S3_FIELDS if self.folder is not None else ():
            if getattr(self, name) != RemoteConfig.model_fields[name].default:
                raise ValueError(f"{name}: the setting applies to a bucket, and not to a folder")
        _check_credentials(self)
        if self.endpoint_url is not None:
            try:
                (check_url if self.allow_http else check_secure_url)(self.endpoint_url)
            except ValueError as error:
                hint = " or allow_http is true" if "loopback" in str(error) else ""
                raise ValueError(f"endpoint_url: {error}{hint}") from None
        return self

    @property
    def kind(self) -> str:
        """What messages call it."""
        return "bucket" if self.folder is None else "folder"

    @property
    def location(self) -> str:
        return f"s3://{self.bucket}/{self.prefix}" if self.folder is None else str(self.folder)


class StorageConfig(Strict):
    """The section `storage`: how data is stored on the disk and in the object storage bucket."""

    encryption: EncryptionConfig = Field(
        default=EncryptionConfig(), description="Encryption at rest and the keys for it."
    )
    remote: RemoteConfig | None = Field(
        default=None, description="The bucket or folder for tiered storage and backups."
    )
    erasure_bytes_per_second: int = Field(
        default=50_000_000,
        ge=65_536,
        le=1 << 40,
        description="Speed at which an erasure reads and rewrites segments, and objects in the bucket.",
    )
    check_bytes_per_second: int = Field(
        default=4_194_304,
        ge=0,
        le=1 << 40,
        description=(
            "Speed at which all logs are read again in the background and compared with their checksums; "
            "0 for never."
        ),
    )
    check_interval_secs: float = Field(
        default=604_800.0,
        gt=0,
        le=31_536_000,
        description="Time between the starts of background checksum passes; a week by default.",
    )

    def own_paths(self, data_dir: Path) -> dict[str, Path]:
        """Returns where the data and the keys are, by what they are. A backup folder is apart from all."""
        paths = {
            "data_dir": data_dir,
            "the key store": self.encryption.key_directory_of(data_dir),
            "the keyring": self.encryption.file.path,
        }
        return {name: _absolute(path) for name, path in paths.items() if path is not None}

    def problem(self, data_dir: Path) -> str | None:
        """Returns why this section is invalid for a data directory, as ``key: reason``, or None."""
        if self.remote is not None and self.remote.backup and not self.encryption.enabled:
            return "remote.backup: needs storage.encryption.enabled, because a backup holds users and secrets"
        if self.remote is not None and (folder := self.remote.folder) is not None:
            for name, path in self.own_paths(data_dir).items():
                if folder.is_relative_to(path) or path.is_relative_to(folder):
                    return f"remote.folder: must be apart from {name}, {path}; neither may lie in the other"
        if "encryption" not in self.model_fields_set:
            return None
        key_store = _absolute(self.encryption.key_directory_of(data_dir))
        data = _absolute(data_dir)
        if key_store == data or data in key_store.parents:
            return "encryption.key_directory: lies in data_dir; whoever copies the data must not get its keys"
        keyring = self.encryption.file.path
        if keyring is not None and data in _absolute(keyring).parents:
            return "encryption.file.path: lies in data_dir; whoever copies the data must not get its keys"
        return None
