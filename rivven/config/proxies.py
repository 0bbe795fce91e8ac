"""The value of the key `trusted_proxies`, which the Kafka listeners and the HTTP ports share."""

from __future__ import annotations

import ipaddress
from typing import Annotated

from pydantic import AfterValidator, Field

from rivven.config.quotas import NETWORKS_MAX, Cidr, ipv4_form


def _is_not_everybody(network: str) -> str:
    if ipaddress.ip_network(network).prefixlen == 0:
        raise ValueError(
            f"{network} would let every client claim any address: name only the networks of your proxies"
        )
    return network


def _is_not_mapped(network: str) -> str:
    if (plain := ipv4_form(network)) is not None:
        raise ValueError(f"{network} would match no peer: write it as {plain}")
    return network


_ProxyNetwork = Annotated[Cidr, AfterValidator(_is_not_everybody), AfterValidator(_is_not_mapped)]

TrustedProxies = Annotated[list[_ProxyNetwork], Field(max_length=NETWORKS_MAX)]
"""The addresses or networks of the proxies that may say who their client is."""
