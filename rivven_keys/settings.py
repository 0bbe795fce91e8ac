"""The settings of the KMS and Vault providers. They are plain values; nothing is opened here.

The sections `kms` and `vault` of the broker's configuration have the same fields, with the same meaning.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

from rivven_keys.secret_reference import SecretReference


def check_url(url: str) -> str:
    """The address of a service, as it is given. Raises ValueError."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError("must be a URL, https://host:port")
    if parts.username is not None or parts.query or parts.fragment:
        raise ValueError("must be a URL without user, password, query or fragment")
    return url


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
            raise ValueError("access_key_id and secret_access_key go together")


@dataclass(frozen=True, slots=True)
class VaultAuth:
    """How to log in: by `token`, by `role_id` and `secret_id`, or as a pod by `role`."""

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
    """https://HOST:PORT"""
    auth: VaultAuth
    key: str = "rivven"
    mount: str = "transit"
    namespace: str | None = None
    ca_path: Path | None = None
    timeout_secs: float = 5.0

    def __post_init__(self) -> None:
        """Raises ValueError."""
        check_url(self.address)
