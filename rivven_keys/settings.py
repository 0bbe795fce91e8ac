"""The settings of the key providers. They are plain values; nothing is opened here.

The sections `kms`, `vault` and `pkcs11` of the broker's configuration have the same fields and meanings.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Literal
from urllib.parse import urlsplit

from rivven_keys.secret_reference import SecretReference

GCP_KEY: Final = re.compile(
    r"projects/[a-z0-9][a-z0-9.:-]{0,127}/locations/[a-z0-9-]{1,63}"
    r"/keyRings/[A-Za-z0-9_-]{1,63}/cryptoKeys/[A-Za-z0-9_-]{1,63}"
)


def check_url(url: str) -> str:
    """Returns `url` if it is a plain http or https service address. Raises ValueError."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError("the value must be a URL, https://host:port")
    if parts.username is not None or parts.query or parts.fragment:
        raise ValueError("the value must be a URL without user, password, query or fragment")
    return url


def check_secure_url(url: str) -> None:
    """Like `check_url`, but plain HTTP may not leave this machine. Raises ValueError."""
    parts = urlsplit(check_url(url))
    try:
        loopback = parts.hostname == "localhost" or ip_address(parts.hostname or "").is_loopback
    except ValueError:
        loopback = False
    if parts.scheme != "https" and not loopback:
        raise ValueError("the URL must be https, unless it is on loopback")


@dataclass(frozen=True, slots=True)
class KmsSettings:
    """KEKs in AWS KMS."""

    key_id: str
    """Key id, ARN or alias/NAME."""
    region: str | None = None
    endpoint_url: str | None = None
    role_arn: str | None = None
    """A role to assume before every use, with `external_id` if it asks for one."""
    external_id: SecretReference | None = None
    access_key_id: SecretReference | None = None
    """Credentials of a user, with `secret_access_key`; by default the SDK's own chain."""
    secret_access_key: SecretReference | None = None
    timeout_secs: float = 5.0
    deletion_days: int = 7
    ca_path: Path | None = None

    def __post_init__(self) -> None:
        """Raises ValueError for settings that contradict each other."""
        if self.endpoint_url is not None:
            check_url(self.endpoint_url)
        if (self.access_key_id is None) is not (self.secret_access_key is None):
            raise ValueError("access_key_id and secret_access_key go together: give both or neither")


@dataclass(frozen=True, slots=True)
class VaultAuth:
    """The settings for logging in to Vault: by `token`, by `role_id` and `secret_id` (AppRole), or as a
    Kubernetes pod by `role`."""

    method: Literal["token", "approle", "kubernetes"] = "token"
    token: SecretReference | None = None
    role_id: str | None = None
    secret_id: SecretReference | None = None
    role: str | None = None
    jwt_path: Path | None = None
    mount: str | None = None


@dataclass(frozen=True, slots=True)
class VaultSettings:
    """KEKs in the transit engine of Vault or OpenBao."""

    address: str
    """The URL of the Vault or OpenBao server, as https://HOST:PORT."""
    auth: VaultAuth
    key: str = "rivven"
    mount: str = "transit"
    namespace: str | None = None
    ca_path: Path | None = None
    timeout_secs: float = 5.0

    def __post_init__(self) -> None:
        """Raises ValueError if `address` is not a valid URL."""
        check_url(self.address)


@dataclass(frozen=True, slots=True)
class GcpKmsSettings:
    """KEKs in Google Cloud KMS."""

    key_id: str
    """The resource name of a symmetric key."""
    credentials: SecretReference | None = None
    """The JSON key of a service account; Application Default Credentials by default."""
    endpoint_url: str | None = None
    timeout_secs: float = 5.0
    ca_path: Path | None = None

    def __post_init__(self) -> None:
        """Raises ValueError for a malformed `key_id`, or an invalid or insecure `endpoint_url`."""
        if GCP_KEY.fullmatch(self.key_id) is None:
            raise ValueError("key_id: must be projects/PROJECT/locations/PLACE/keyRings/RING/cryptoKeys/KEY")
        if self.endpoint_url is not None:
            try:
                check_secure_url(self.endpoint_url)
            except ValueError as error:
                raise ValueError(f"endpoint_url: {error}") from None


@dataclass(frozen=True, slots=True)
class Pkcs11Settings:
    """KEKs in an HSM or another token that has a PKCS#11 module."""

    module: Path
    """The vendor's shared library."""
    token: str
    """The label of the token."""
    pin: SecretReference
    key: str = "rivven"
    """The label of the key."""
    timeout_secs: float = 5.0

    def __post_init__(self) -> None:
        object.__setattr__(self, "module", Path(self.module))
