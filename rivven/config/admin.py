"""The sections `admin` and `schema_registry`: the HTTP listeners for what Kafka has no API for."""

from __future__ import annotations

import re
from typing import Annotated

from pydantic import Field, field_validator

from rivven.config.listeners import WILDCARD_HOSTS
from rivven.config.oidc import Text, split_url
from rivven.config.quotas import NETWORKS_MAX, Cidr
from rivven.config.secrets import SecretReference
from rivven.config.tls import TlsConfig
from rivven.config.values import Address, BindAddress, Strict, parse_bind
from rivven.text import is_address

NAMES_MAX = 32  # compared with the Host header of every request
"""Limit (Configuration): host names of the Admin API. Refusal: exit code 3; the error names file and key.
Setting: admin.names."""

_LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")
_HOST_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")


class SsoConfig(Strict):
    """Single sign-on for the console, which acts as an OpenID Connect client of an identity provider."""

    issuer: Text = Field(description="One of the issuers of auth.oidc.")
    client_id: Text = Field(description="The console's OIDC client id.")
    client_secret: SecretReference | None = Field(
        default=None, description="The client secret, as file:PATH or env:NAME; none for a public client."
    )
    redirect_url: Text = Field(
        description="The console's address as registered at the provider: https://HOST:PORT/console/."
    )
    scopes: list[Annotated[str, Field(pattern=r"^[!#-\[\]-~]{1,128}$")]] = Field(
        default=["profile", "email"], max_length=NAMES_MAX, description="OIDC scopes besides openid."
    )
    label: Text = Field(default="single sign-on", description="The provider's name on the login page.")

    @field_validator("redirect_url")
    @classmethod
    def _is_the_console(cls, url: str) -> str:
        if url != f"https://{split_url(url).netloc}/console/":
            raise ValueError("the redirect URL must have the form https://HOST:PORT/console/")
        return url


class AdminConfig(Strict):
    """The settings of the Admin API.

    It is served if this section is present, and with `rivven server --dev`.
    """

    enabled: bool = Field(default=True, description="Whether the Admin API is served.")
    bind: BindAddress = Field(default="127.0.0.1:9094", description="The Admin API's address and port.")
    console: bool | None = Field(
        default=None,
        description="Whether /console is served; by default only on a loopback address.",
    )
    sso: SsoConfig | None = Field(default=None, description="Single sign-on to the console by redirect.")
    names: list[str] = Field(
        default=[],
        max_length=NAMES_MAX,
        description=(
            "Host names callers may use, besides the host of bind, the advertised hosts of the listeners "
            "and, on a loopback address, localhost."
        ),
    )
    tls: TlsConfig | None = Field(default=None, description="Overrides server.tls for the Admin API.")
    allowed_cidrs: list[Cidr] = Field(
        default=[],
        max_length=NETWORKS_MAX,
        description="Networks whose addresses may connect here; empty allows all.",
    )

    @property
    def address(self) -> Address:
        """The host and port of `bind`."""
        return parse_bind(self.bind)

    @property
    def serves_console(self) -> bool:
        """Whether to serve the console. By default only on loopback, so that no upgrade exposes messages."""
        return self.address.loopback if self.console is None else self.console

    @property
    def own_names(self) -> frozenset[str]:
        """The host names that `bind` and `names` give, lower case."""
        return _names_of(self.address, self.names)

    @field_validator("names")
    @classmethod
    def _are_host_names(cls, names: list[str]) -> list[str]:
        return _host_names(names)


class SchemaRegistryConfig(Strict):
    """A separate port for the schema registry, which is also always under /registry of the Admin API."""

    bind: BindAddress | None = Field(
        default=None, description="An extra listener for the registry, with the Admin API's TLS settings."
    )
    names: list[str] = Field(
        default=[],
        max_length=NAMES_MAX,
        description="Host names the registry accepts, besides the host of bind and the Admin API's names.",
    )

    @property
    def own_names(self) -> frozenset[str]:
        return frozenset() if self.bind is None else _names_of(parse_bind(self.bind), self.names)

    @field_validator("names")
    @classmethod
    def _are_host_names(cls, names: list[str]) -> list[str]:
        return _host_names(names)


def _names_of(address: Address, names: list[str]) -> frozenset[str]:
    found = set(names) | ({address.host.lower()} - WILDCARD_HOSTS)
    return frozenset(found | set(_LOOPBACK_NAMES) if address.loopback else found)


def _host_names(names: list[str]) -> list[str]:
    lowered = [name.lower().removeprefix("[").removesuffix("]") for name in names]
    for name in lowered:
        if not _HOST_NAME.fullmatch(name) and not is_address(name):
            raise ValueError(f"{name!r} is not a host name or address (without port)")
    return lowered
