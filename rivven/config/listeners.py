"""The sections about listeners: where clients connect, with which protocol, mechanisms and certificate."""

from __future__ import annotations

import re
from typing import Literal

from pydantic import Field, field_validator, model_validator

from rivven.config.proxies import TrustedProxies
from rivven.config.quotas import NETWORKS_MAX, Cidr
from rivven.config.tls import TlsConfig
from rivven.config.value_types import (
    BOTH_FAMILIES,
    Address,
    BindAddress,
    HostPort,
    Strict,
    parse_address,
    parse_bind,
)
from rivven.text import is_address

MECHANISMS_MAX = 8  # offered in one SaslHandshake answer
"""Limit (Configuration): mechanisms of a listener. Refusal: exit code 3; the error names file and key.
Setting: listeners[].sasl."""

WILDCARD_HOSTS = frozenset({"0.0.0.0", "::", BOTH_FAMILIES})  # noqa: S104 - compared with, never bound here

NAMESPACE_LABEL = "{namespace}."
"""A placeholder at the start of an advertised host. Clients of `acme/prod` get ``prod--acme.`` there."""

_PART = r"(?=[a-z0-9-]{1,30}(/|$))[a-z0-9]+(-[a-z0-9]+)*"
_NAMESPACE = re.compile(f"{_PART}/{_PART}")
_LISTENER_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,63}")


class ListenerConfig(Strict):
    """One address clients connect to."""

    name: str = Field(description="The listener's unique name in logs, metrics and responses.")
    bind: BindAddress = Field(
        description="Address and port to listen on; port 0 lets the system choose. Every bind takes"
        " `:PORT` for all addresses of IPv4 and IPv6."
    )
    advertised: HostPort | None = Field(
        default=None,
        description="Address advertised to clients; needed when bind covers all addresses. If it begins "
        "with `{namespace}.`, the server name of TLS (SNI) selects a tenant's namespace.",
    )
    namespace: str | None = Field(
        default=None, description="The only namespace that clients reach here, as tenant/namespace."
    )
    protocol: Literal["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"] = Field(
        description="Kafka's security protocol of this listener; `tls` stands for sasl_ssl."
    )
    sasl: list[str] = Field(
        default=[],
        max_length=MECHANISMS_MAX,
        description="SASL mechanisms offered; those of auth.mechanism by default.",
    )
    tls: TlsConfig | None = Field(default=None, description="Overrides server.tls for this listener.")
    allowed_cidrs: list[Cidr] = Field(
        default=[],
        max_length=NETWORKS_MAX,
        description="Networks whose addresses may connect here; empty allows all.",
    )
    trusted_proxies: TrustedProxies = Field(
        default=[],
        description="Networks of proxies. These peers must name their client in a PROXY header (version 1 "
        "or 2), and no others may.",
    )
    tls_ends_at_proxy: bool = Field(
        default=False,
        description="Clients use TLS up to the trusted proxies, so sasl_plaintext counts as encrypted. All "
        "other peers are refused.",
    )

    @property
    def address(self) -> Address:
        """The host and port of `bind`."""
        return parse_bind(self.bind)

    @property
    def advertised_address(self) -> Address:
        """The address given to clients. Its port is 0 if `bind` has port 0 and `advertised` is not set."""
        return parse_bind((self.advertised or self.bind).removeprefix(NAMESPACE_LABEL))

    @property
    def by_server_name(self) -> bool:
        """Whether each namespace has a host name of its own, below that of `advertised_address`."""
        return (self.advertised or "").startswith(NAMESPACE_LABEL)

    @property
    def uses_tls(self) -> bool:
        return self.protocol in ("ssl", "sasl_ssl")

    @property
    def clients_use_tls(self) -> bool:
        """Whether clients connect with TLS, be it to this listener or to its proxies."""
        return self.uses_tls or self.tls_ends_at_proxy

    @property
    def uses_sasl(self) -> bool:
        return self.protocol in ("sasl_plaintext", "sasl_ssl")

    @field_validator("name")
    @classmethod
    def _check_name(cls, name: str) -> str:
        if not _LISTENER_NAME.fullmatch(name):
            raise ValueError(
                "a listener's name must start with a letter and hold at most 64 letters, digits, - and _"
            )
        return name

    @field_validator("protocol", mode="before")
    @classmethod
    def _tls_requires_a_login(cls, protocol: object) -> object:
        return "sasl_ssl" if protocol == "tls" else protocol

    @field_validator("namespace")
    @classmethod
    def _check_namespace(cls, name: str | None) -> str | None:
        if name is not None and not _NAMESPACE.fullmatch(name):
            raise ValueError("the value must name a tenant and one of its namespaces, as acme/prod")
        return name

    @field_validator("sasl")
    @classmethod
    def _uppercase_mechanisms(cls, names: list[str]) -> list[str]:
        return list(dict.fromkeys(name.upper() for name in names))

    @model_validator(mode="after")
    def _check_consistency(self) -> ListenerConfig:
        if self.advertised is None and self.address.host in WILDCARD_HOSTS:
            raise ValueError(
                "the listener binds to all addresses: advertised must name the one clients can reach"
            )
        if parse_address(self.advertised or "x:1").host in WILDCARD_HOSTS:
            raise ValueError(f"no client can connect to the advertised address {self.advertised}")
        if "{" in self.advertised_address.host:
            raise ValueError(
                "advertised: only the host name's first label may be {namespace}, as {namespace}.example.com"
            )
        if self.by_server_name and (not self.uses_tls or is_address(self.advertised_address.host)):
            raise ValueError("advertised: {namespace} needs TLS and a host name, because SNI carries it")
        if self.sasl and not self.uses_sasl:
            raise ValueError(f"sasl has no meaning with protocol {self.protocol}: use sasl_ssl")
        if self.tls is not None and not self.uses_tls:
            raise ValueError(f"tls has no meaning with protocol {self.protocol}: use ssl or sasl_ssl")
        if self.tls_ends_at_proxy and not self.trusted_proxies:
            raise ValueError("tls_ends_at_proxy needs trusted_proxies, the only peers that may then connect")
        if self.tls_ends_at_proxy and self.uses_tls:
            raise ValueError(
                f"tls_ends_at_proxy has no meaning with protocol {self.protocol}: use sasl_plaintext, "
                "which is what the proxy sends on"
            )
        return self
