"""The sections `admin`, `schema_registry` and `rest`: the HTTP listeners for what Kafka has no API for."""

from __future__ import annotations

import re
from typing import Annotated, Literal

from pydantic import Field, field_validator, model_validator

from rivven.config.listeners import WILDCARD_HOSTS
from rivven.config.oidc import Text, split_url
from rivven.config.proxies import TrustedProxies
from rivven.config.quotas import NETWORKS_MAX, Cidr
from rivven.config.secrets import SecretReference
from rivven.config.tls import TlsConfig
from rivven.config.value_types import Address, BindAddress, Strict, parse_bind
from rivven.text import is_address

NAMES_MAX = 32  # compared with the Host header of every request
"""Limit (Configuration): host names of the Admin API. Refusal: exit code 3; the error names file and key.
Setting: admin.names."""

_LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")
_HOST_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
_SUB_PATH = re.compile(r"(/[\w~-][\w.~-]*)*")
_ORIGIN = re.compile(r"(?P<scheme>https?)://(?P<host>[a-z0-9.-]+|\[[0-9a-f:]+\])(:[1-9][0-9]{0,4})?")
_ROUTE_ROOTS = ("console", "dry-run", "registry", "v1")

NODE_PLACEHOLDER = "{node}"


class SsoConfig(Strict):
    """Single sign-on for the console, which acts as an OpenID Connect client of an identity provider."""

    issuer: Text = Field(description="One of the issuers of auth.oidc.")
    client_id: Text = Field(description="The console's OIDC client id.")
    client_secret: SecretReference | None = Field(
        default=None, description="The client secret, as file:PATH or env:NAME; none for a public client."
    )
    redirect_url: Text = Field(
        description="The console's address as registered at the provider: https://HOST:PORT/console/, or "
        "with the sub-path of a proxy before /console/."
    )
    scopes: list[Annotated[str, Field(pattern=r"^[!#-\[\]-~]{1,128}$")]] = Field(
        default=["profile", "email"], max_length=NAMES_MAX, description="OIDC scopes besides openid."
    )
    label: Text = Field(default="single sign-on", description="The provider's name on the login page.")

    @field_validator("redirect_url")
    @classmethod
    def _is_the_console(cls, url: str) -> str:
        parts = split_url(url)
        sub_path = parts.path.removesuffix("/console/")
        if url != f"https://{parts.netloc}{sub_path}/console/" or not _SUB_PATH.fullmatch(sub_path):
            raise ValueError(
                "the redirect URL must have the form https://HOST:PORT/console/, or"
                " https://HOST:PORT/PATH/console/ behind a proxy"
            )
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
    trusted_proxies: TrustedProxies = Field(
        default=[],
        description="Networks of the HTTP proxies whose forwarded_header is trusted, here and on the "
        "ports of schema_registry.bind and rest.bind.",
    )
    forwarded_header: Literal["x-forwarded-for", "forwarded"] = Field(
        default="x-forwarded-for",
        description="The header to which the proxies add their client's address. The other one is ignored.",
    )
    tls_ends_at_proxy: bool = Field(
        default=False,
        description="Whether the HTTP ports have no TLS because the proxies terminate it. They then refuse "
        "every peer outside trusted_proxies.",
    )
    public_url: Text | None = Field(
        default=None,
        description="The Admin API's URL at a proxy or load balancer, such as https://ops.example.com/rivven.",
    )
    advertised_url: Text | None = Field(
        default=None,
        description="The URL of this particular node, for commands that query every node; {node} stands for "
        "its id. By default the first listener's advertised host with the port of bind.",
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
        return _accepted_host_names(self.address, self.names)

    def url_of_node(self, node_id: int) -> str | None:
        """Returns `advertised_url` with the node's id filled in."""
        return self.advertised_url and self.advertised_url.replace(NODE_PLACEHOLDER, str(node_id))

    def urls_at_proxies(self, node_id: int) -> list[str]:
        """Returns those of `public_url` and the node's `advertised_url` that are set, in that order."""
        return [url for url in (self.public_url, self.url_of_node(node_id)) if url]

    @field_validator("public_url")
    @classmethod
    def _is_public_url(cls, url: str | None) -> str | None:
        if url is not None:
            _check_base_url(url)
        return url

    @field_validator("advertised_url")
    @classmethod
    def _is_advertised_url(cls, url: str | None) -> str | None:
        if url is not None:
            _check_base_url(url.replace(NODE_PLACEHOLDER, "1"))
        return url

    @model_validator(mode="after")
    def _check_proxy_settings(self) -> AdminConfig:
        if self.tls_ends_at_proxy and not self.trusted_proxies:
            raise ValueError("tls_ends_at_proxy needs trusted_proxies, the only peers that may then connect")
        if self.tls_ends_at_proxy and self.tls is not None:
            raise ValueError("tls has no effect with tls_ends_at_proxy: remove one of them")
        if self.forwarded_header == "forwarded" and not self.trusted_proxies:
            raise ValueError("forwarded_header has no effect without trusted_proxies")
        return self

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
        return frozenset() if self.bind is None else _accepted_host_names(parse_bind(self.bind), self.names)

    @field_validator("names")
    @classmethod
    def _are_host_names(cls, names: list[str]) -> list[str]:
        return _host_names(names)


class RestConfig(Strict):
    """Producing and reading records over HTTP: under /rest of the Admin API, and on an optional port."""

    enabled: bool | None = Field(
        default=None, description="Whether the routes are served; by default only on a loopback address."
    )
    bind: BindAddress | None = Field(
        default=None, description="A listener for these routes alone, with the Admin API's TLS settings."
    )
    names: list[str] = Field(
        default=[],
        max_length=NAMES_MAX,
        description="Host names this listener accepts, besides the host of bind and the Admin API's names.",
    )
    allowed_origins: list[Text] = Field(
        default=[],
        max_length=NAMES_MAX,
        description="Origins, such as https://shop.example.com, whose pages may call this listener with a "
        "Bearer token.",
    )

    def serves_at(self, address: Address) -> bool:
        """Whether to serve the routes there. By default only on loopback, so that no upgrade exposes them."""
        return address.loopback if self.enabled is None else self.enabled

    @property
    def served_bind(self) -> str | None:
        """`bind`, unless the routes are off."""
        return None if self.enabled is False else self.bind

    @property
    def own_names(self) -> frozenset[str]:
        bind = self.served_bind
        return frozenset() if bind is None else _accepted_host_names(parse_bind(bind), self.names)

    @field_validator("names")
    @classmethod
    def _are_host_names(cls, names: list[str]) -> list[str]:
        return _host_names(names)

    @field_validator("allowed_origins")
    @classmethod
    def _are_origins(cls, origins: list[str]) -> list[str]:
        return [_origin(each) for each in origins]

    @model_validator(mode="after")
    def _check_bind(self) -> RestConfig:
        if self.bind is None and (self.names or self.allowed_origins):
            raise ValueError("names and allowed_origins have no effect without bind")
        if self.served_bind is not None and not self.serves_at(parse_bind(self.served_bind)):
            raise ValueError("bind is not a loopback address, so it needs `enabled: true`")
        return self


def _origin(text: str) -> str:
    """Returns an origin as a browser spells it. Raises ValueError for anything else, such as a pattern."""
    found = _ORIGIN.fullmatch(text.lower())
    if found is None:
        raise ValueError(
            "an origin must have the form https://HOST or https://HOST:PORT, without a path or *"
        )
    _host_names([found["host"]])
    return found[0].removesuffix(":443" if found["scheme"] == "https" else ":80")


def _check_base_url(url: str) -> None:
    """Raises ValueError unless the paths of the Admin API's routes can be appended to the URL."""
    parts = split_url(url)
    _host_names([parts.hostname or ""])
    if "?" in url or "#" in url or not _SUB_PATH.fullmatch(parts.path.removesuffix("/")):
        raise ValueError("the URL may have only a host, a port, and a path of letters, digits and ._~-")
    for segment in parts.path.split("/"):
        if segment in _ROUTE_ROOTS:
            raise ValueError(f"the path must not hold /{segment}, which is served below this URL")


def _accepted_host_names(address: Address, names: list[str]) -> frozenset[str]:
    found = set(names) | ({address.host.lower()} - WILDCARD_HOSTS)
    return frozenset(found | set(_LOOPBACK_NAMES) if address.loopback else found)


def _host_names(names: list[str]) -> list[str]:
    lowered = [name.lower().removeprefix("[").removesuffix("]") for name in names]
    for name in lowered:
        if not _HOST_NAME.fullmatch(name) and not is_address(name):
            raise ValueError(f"{name!r} is not a host name or address (without port)")
    return lowered
