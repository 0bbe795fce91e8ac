"""The section `auth`: who can log in and how."""

from __future__ import annotations

from typing import Any

from pydantic import Field, field_validator

from rivven.config.mtls import MtlsConfig, MtlsMapping
from rivven.config.oidc import OidcConfig
from rivven.config.password_provider import PasswordProviderConfig
from rivven.config.value_types import FilePath, Strict

DECOY_SHAPES_MAX = 16  # each costs a hash at every login
"""Limit (Configuration): variants of fake SCRAM challenges for unknown users. Refusal: exit code 3; the error
names file and key. Setting: auth.scram.decoy_shapes."""

ITERATIONS_MIN, ITERATIONS_MAX = 4096, 1_000_000  # Clients refuse other counts.


class DecoyShape(Strict):
    """The parameters of the fake SCRAM challenge that hides that a user is unknown."""

    iterations: int = Field(ge=ITERATIONS_MIN, le=ITERATIONS_MAX, description="The decoy's hash rounds.")
    salt_bytes: int = Field(ge=8, le=128, description="The decoy's salt length.")


class ScramConfig(Strict):
    """Salted password authentication (RFC 5802, RFC 7677)."""

    iterations: int = Field(
        default=600_000,
        ge=ITERATIONS_MIN,
        le=ITERATIONS_MAX,
        description="Hash rounds when the broker hashes a user-chosen password. Clients compute them at "
        "every connection: 600,000 rounds take about 0.6 s. Generated passwords get 8,192.",
    )
    min_iterations: int = Field(
        default=ITERATIONS_MIN,
        ge=ITERATIONS_MIN,
        le=ITERATIONS_MAX,
        description="The minimum number of hash rounds that AlterUserScramCredentials may store.",
    )
    decoy_shapes: list[DecoyShape] = Field(
        default=[
            DecoyShape(iterations=8192, salt_bytes=32),
            DecoyShape(iterations=600_000, salt_bytes=32),
            DecoyShape(iterations=4096, salt_bytes=26),
            DecoyShape(iterations=8192, salt_bytes=26),
            DecoyShape(iterations=4096, salt_bytes=64),
        ],
        min_length=1,
        max_length=DECOY_SHAPES_MAX,
        description="Parameters of fake SCRAM challenges for unknown users, chosen by a keyed hash of the "
        "name. The defaults match Rivven, Kafka's tools and librdkafka; add any others your credentials "
        "use.",
    )


class AuthConfig(Strict):
    """The section `auth`: how clients log in."""

    mechanism: list[str] = Field(
        default=["SCRAM-SHA-256", "SCRAM-SHA-512"],
        min_length=1,
        max_length=8,
        description="SASL mechanisms of listeners that do not set their own; one name or a list.",
    )
    mechanism_settings: dict[str, dict[str, Any]] = Field(
        default={}, repr=False, description="Settings of installed SASL mechanisms, by their names."
    )
    users_file: FilePath | None = Field(
        default=None,
        description="YAML file of users (password_hash or password_file, roles, groups, enabled); reloaded "
        "when it changes.",
    )
    removal_grace_secs: float = Field(
        default=300,
        ge=1,
        le=604_800,
        description="How long the tokens and memberships of a user or role that has left its file or the "
        "password provider stay suspended, before they are permanently revoked. If the provider gives its "
        "entries ids, as LDAP does, this applies only to disabled users.",
    )
    scram: ScramConfig = Field(default=ScramConfig(), description="SCRAM-SHA-256 and SCRAM-SHA-512.")
    oidc: OidcConfig = Field(default=OidcConfig(), description="Tokens of identity providers.")
    password_provider: PasswordProviderConfig | None = Field(
        default=None, description="The plug-in that checks the passwords of users who are not local."
    )
    mtls_mapping: MtlsMapping = Field(
        default=MtlsMapping(), description="The principal that a client certificate names."
    )
    mtls: MtlsConfig = Field(default=MtlsConfig(), description="Client certificates.")

    @field_validator("mechanism_settings")
    @classmethod
    def _uppercase_keys(cls, sections: dict[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
        by_name = {name.upper(): section for name, section in sections.items()}
        if len(by_name) != len(sections):
            raise ValueError("the section names a mechanism twice")
        return by_name

    @field_validator("mechanism", mode="before")
    @classmethod
    def _wrap_in_list(cls, value: object) -> object:
        return [value] if isinstance(value, str) else value

    @field_validator("mechanism")
    @classmethod
    def _uppercase_names(cls, names: list[str]) -> list[str]:
        return list(dict.fromkeys(name.upper() for name in names))
