"""The sections `tracing` and `client_metrics`: what is sent to OpenTelemetry collectors."""

from __future__ import annotations

from pydantic import Field, field_validator

from rivven.config.oidc import split_url
from rivven.config.secrets import SecretReference
from rivven.config.value_types import Address, FilePath, Strict


def _require_https_or_loopback(url: str | None) -> str | None:
    if url is not None:
        parts = split_url(url)
        if parts.scheme != "https" and not Address(parts.hostname or "", 0).loopback:
            raise ValueError(
                "the endpoint must be https unless it is on this machine, because traces contain the names"
                " of users"
            )
    return url


class TracingConfig(Strict):
    """The OpenTelemetry collector that gets trace spans, and how many requests are traced."""

    endpoint: str | None = Field(
        default=None,
        description="The OTLP/HTTP collector's URL, usually ending in /v1/traces; https unless on this "
        "machine. If unset, nothing is traced.",
    )
    sample_ratio: float = Field(
        default=0.01, gt=0, le=1, description="The share of requests that are traced."
    )

    _check_endpoint = field_validator("endpoint")(_require_https_or_loopback)


class ClientMetricsConfig(Strict):
    """The OpenTelemetry collector that gets the metrics which clients push (KIP-714)."""

    endpoint: str | None = Field(
        default=None,
        description="The OTLP/HTTP collector's URL, usually ending in /v1/metrics; https unless on this "
        "machine. If unset, clients push no metrics.",
    )
    ca_path: FilePath | None = Field(
        default=None, description="CAs trusted for the collector; the system's by default."
    )
    authorization: SecretReference | None = Field(
        default=None, description="The value of the Authorization header, as file:PATH or env:NAME."
    )

    _check_endpoint = field_validator("endpoint")(_require_https_or_loopback)
