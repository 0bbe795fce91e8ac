"""The sections `rate_limiting`, `validation` and `security`: rates, record limits and allowed networks.

Kafka's client quotas are not here: they are data of the cluster and change while it runs.
"""

from __future__ import annotations

import ipaddress
import re
from typing import Annotated

from pydantic import AfterValidator, Field, field_validator

from rivven.config.settings import INT_MAX
from rivven.config.value_types import Strict

NETWORKS_MAX = 1_000  # each is compared with the address of a new connection
"""Limit (Configuration): networks of a listener. Refusal: exit code 3; the error names file and key.
Setting: listeners[].allowed_cidrs."""

PATTERN_CHARACTERS_MAX = 500  # a topic's name is matched against it on the loop
"""Limit (Configuration): pattern for names of topics, in characters. Refusal: exit code 3; the error names
file and key. Setting: validation.topic_name.pattern."""


def _is_network(text: str) -> str:
    try:
        ipaddress.ip_network(text)
    except ValueError as error:
        raise ValueError(f"{text!r} is not a network such as 10.0.0.0/8: {error}") from None
    return text


Cidr = Annotated[str, AfterValidator(_is_network)]


def ipv4_form(text: str) -> str | None:
    """Returns the IPv4 spelling of an IPv4-mapped network such as ``::ffff:10.0.0.9``, otherwise None.

    Peers are compared by their IPv4 address, so the mapped spelling matches nobody.
    """
    network = ipaddress.ip_network(text)
    if isinstance(network, ipaddress.IPv4Network) or network.network_address.ipv4_mapped is None:
        return None
    return f"{network.network_address.ipv4_mapped}/{network.prefixlen - 96}"


class RateConfig(Strict):
    """A rate of requests."""

    requests_per_second: int = Field(ge=1, le=INT_MAX, description="Requests per second, on average.")
    burst: int = Field(default=1, ge=1, le=INT_MAX, description="Requests allowed in a burst.")


class RateLimitingConfig(Strict):
    """Rates of requests. A Kafka client above one is throttled, and an HTTP caller gets 429."""

    enabled: bool = Field(default=True, description="Whether rate limits are enforced.")
    # `global` is a Python keyword.
    everybody: RateConfig | None = Field(default=None, alias="global", description="All clients together.")
    per_client: RateConfig | None = Field(default=None, description="Each principal.")
    per_topic: RateConfig | None = Field(default=None, description="Produce and Fetch of each topic.")


class TopicNameConfig(Strict):
    """The rules for the names of new topics."""

    pattern: str | None = Field(
        default=None,
        max_length=PATTERN_CHARACTERS_MAX,
        description="A regex that new topic names must fully match.",
    )
    max_length: int | None = Field(default=None, ge=1, le=249, description="Maximum topic name length.")

    @field_validator("pattern")
    @classmethod
    def _is_expression(cls, text: str | None) -> str | None:
        try:
            re.compile(text or "")
        except re.error as error:
            raise ValueError(f"the value is not a regular expression: {error}") from None
        return text


class KeyConfig(Strict):
    """The limits on the keys of records."""

    max_size: int | None = Field(default=None, ge=0, le=INT_MAX, description="Maximum record key bytes.")
    required: bool = Field(default=False, description="Whether every record must have a key.")


class HeadersConfig(Strict):
    """The limits on the headers of records."""

    max_count: int | None = Field(default=None, ge=0, le=INT_MAX, description="Maximum headers per record.")
    max_key_size: int | None = Field(default=None, ge=0, le=INT_MAX, description="Maximum header name bytes.")
    max_value_size: int | None = Field(
        default=None, ge=0, le=INT_MAX, description="Maximum header value bytes."
    )


class ValidationConfig(Strict):
    """What topics and records must look like. Limits on records make the broker open every batch."""

    topic_name: TopicNameConfig = Field(default=TopicNameConfig(), description="Names of new topics.")
    key: KeyConfig = Field(default=KeyConfig(), description="Keys of records.")
    headers: HeadersConfig = Field(default=HeadersConfig(), description="Headers of records.")


class IpAllowlistConfig(Strict):
    """Networks whose addresses may connect to the Kafka listeners and the Admin API."""

    enabled: bool = Field(default=False, description="Whether the allowlist is enforced.")
    cidrs: list[Cidr] = Field(default=[], max_length=NETWORKS_MAX, description="Allowed IPs or networks.")


class SecurityConfig(Strict):
    """The network restrictions that apply to all listeners."""

    ip_allowlist: IpAllowlistConfig = Field(
        default=IpAllowlistConfig(), description="Networks whose addresses may connect."
    )
