"""The sections about client certificates: which name in one is the principal, and which are refused.

This module only validates values. The broker reads the deny-list file, and reloads it on changes.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field, model_validator

from rivven.config.value_types import FilePath, Strict

RULES_MAX = 64  # each is tried at each login until one matches
"""Limit (Configuration): rules for names in certificates. Refusal: exit code 3; the error names file and key.
Setting: auth.mtls_mapping.rules."""

DENIED_MAX = 1_000  # Longer lists belong in denied_file.
"""Limit (Configuration): refused certificates. Refusal: exit code 3; the error names file and key.
Setting: auth.mtls.denied."""

TEXT_MAX = 1_024  # characters of a rule or an entry
"""Limit (Configuration): one certificate mapping rule or deny-list entry, in characters. Refusal: exit code
3; the error names file and key."""


class MtlsMapping(Strict):
    """How a client certificate names the principal."""

    type: Literal["distinguished_name", "common_name", "san_dns", "san_uri", "rules"] = Field(
        default="distinguished_name",
        description="Which certificate name becomes the principal; rules applies Kafka's "
        "ssl.principal.mapping.rules to the subject.",
    )
    rules: list[Annotated[str, Field(min_length=1, max_length=TEXT_MAX)]] = Field(
        default=[],
        max_length=RULES_MAX,
        description="RULE:pattern/replacement/ with optional L or U, or DEFAULT; the first match wins.",
    )
    prefix: str = Field(
        default="",
        max_length=64,
        description="Principal name prefix; required with several identity sources (OIDC issuers, mTLS).",
    )

    @model_validator(mode="after")
    def _check_consistency(self) -> MtlsMapping:
        if (self.type == "rules") != bool(self.rules):
            raise ValueError("`rules` can be given only with `type: rules`, and that type needs them")
        return self


class MtlsConfig(Strict):
    """Client certificates that are refused although an authority vouches for them."""

    denied: list[Annotated[str, Field(min_length=1, max_length=TEXT_MAX)]] = Field(
        default=[],
        max_length=DENIED_MAX,
        description="Rejected certificates: sha256:FINGERPRINT, or serial:NUMBER, also with issuer:NAME.",
    )
    denied_file: FilePath | None = Field(
        default=None,
        description="A file of rejected certificates, one per line; changes also apply to open connections.",
    )
