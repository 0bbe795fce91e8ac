"""The sections about TLS: certificates, keys, and who may show which certificate. Values only.

The files themselves are read by the broker, at its start and whenever their content changes.
"""

from __future__ import annotations

import re
from typing import Literal

from pydantic import Field, field_validator, model_validator

from rivven.config.secrets import SecretReference
from rivven.config.value_types import FilePath, Strict

PAIRS_MAX = 4
"""The most certificates of one listener. It needs one for each kind of key that its clients support: ECDSA
and RSA, and seldom Ed25519.

Limit (Configuration): certificates of a listener. Refusal: exit code 3; the error names file and key.
Setting: server.tls.certificates.
"""

NAMES_MAX = 64
"""Most SNI names of a listener. Each has a certificate that is read, watched and given its own context.

Limit (Configuration): host names with certificates of their own. Refusal: exit code 3; the error names file
and key. Setting: server.tls.sni.
"""

CIPHERS_TLS_1_2 = (
    "ECDHE-ECDSA-AES256-GCM-SHA384",
    "ECDHE-RSA-AES256-GCM-SHA384",
    "ECDHE-ECDSA-AES128-GCM-SHA256",
    "ECDHE-RSA-AES128-GCM-SHA256",
    "ECDHE-ECDSA-CHACHA20-POLY1305",
    "ECDHE-RSA-CHACHA20-POLY1305",
)
"""Every forward-secret AEAD suite of TLS 1.2 in OpenSSL's names; those of TLS 1.3 are all acceptable."""

_NAME = re.compile(r"(\*\.)?[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")


class CertificatePair(Strict):
    """A certificate and its key (PEM files)."""

    cert_path: FilePath = Field(description="The certificate followed by its intermediates, PEM.")
    key_path: FilePath = Field(description="The private key of the certificate, PEM.")
    key_password: SecretReference | None = Field(
        default=None, description="Reference to the password of an encrypted key: file:PATH or env:NAME."
    )


class TlsConfig(CertificatePair):
    """Certificate and key of a TLS listener (PEM files)."""

    certificates: list[CertificatePair] = Field(
        default=[],
        max_length=PAIRS_MAX - 1,
        description="Extra certificates with other key types, such as RSA beside ECDSA; clients choose.",
    )
    sni: dict[str, CertificatePair] = Field(
        default={},
        max_length=NAMES_MAX,
        description="Other certificates by the host name a client asks for; *.example.com covers one label.",
    )
    ca_path: FilePath | None = Field(
        default=None, description="The CAs that may issue client certificates, PEM."
    )
    client_auth: Literal["none", "optional", "required"] = Field(
        default="none", description="Whether clients must present a certificate issued by ca_path."
    )
    crl_path: FilePath | None = Field(
        default=None,
        description="Certificate revocation lists (CRLs), PEM; a CA without one is not checked.",
    )
    crl_expired: Literal["reject", "allow"] = Field(
        default="reject",
        description="Whether a CA's certificates are accepted once its CRL has expired.",
    )
    min_version: Literal["1.2", "1.3"] = Field(
        default="1.2", description="The oldest TLS version accepted; 1.3 is always preferred."
    )
    ciphers: list[str] = Field(
        default=[],
        max_length=len(CIPHERS_TLS_1_2),
        description="The suites offered for TLS 1.2, all forward-secret AEAD ones by default.",
    )

    @field_validator("sni")
    @classmethod
    def _check_host_names(cls, pairs: dict[str, CertificatePair]) -> dict[str, CertificatePair]:
        for name in pairs:
            if not _NAME.fullmatch(name):
                raise ValueError(f"{name!r} is not a host name in lower case, with or without a leading *.")
        return pairs

    @field_validator("ciphers")
    @classmethod
    def _check_ciphers(cls, names: list[str]) -> list[str]:
        for name in names:
            if name not in CIPHERS_TLS_1_2:
                raise ValueError(
                    f"{name!r} is not an allowed TLS 1.2 cipher; choose from {', '.join(CIPHERS_TLS_1_2)}"
                )
        return names

    @model_validator(mode="after")
    def _check_consistency(self) -> TlsConfig:
        if (self.client_auth == "none") != (self.ca_path is None):
            raise ValueError("ca_path must be set if client_auth is optional or required, and only then")
        if self.crl_path is not None and self.ca_path is None:
            raise ValueError("crl_path has no meaning without ca_path and client_auth")
        if self.crl_path is None and self.crl_expired != "reject":
            raise ValueError("crl_expired has no meaning without crl_path")
        if self.ciphers and self.min_version == "1.3":
            raise ValueError("ciphers applies only to TLS 1.2, which min_version refuses")
        return self
